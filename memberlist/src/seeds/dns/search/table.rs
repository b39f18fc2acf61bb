//! The responses for one seed name so far, and what glibc's rules make of them.
//!
//! There is no I/O or clock here. The caller passes in the overdue queries. Their servers are
//! skipped for that record type, from that name on.

use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};

use crate::seeds::dns::search_list::Candidate;
use crate::seeds::dns::servers::{is_unknown, response_code};

pub(super) type Outcome = Result<Vec<RData>, NetError>;
type Cell<'a> = (Query, Option<&'a Outcome>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Query {
    /// A position in the expanded search list.
    pub(super) name: usize,
    pub(super) server: usize,
    pub(super) kind: RecordType,
}

impl Query {
    pub(super) fn has_server_and_type_of(self, other: Self) -> bool {
        (self.server, self.kind) == (other.server, other.kind)
    }

    /// An overdue query for a later name doesn't count, because it may be left over from an outage.
    pub(super) fn is_skipped(self, overdue: &[Self]) -> bool {
        overdue.iter().any(|it| it.has_server_and_type_of(self) && it.name <= self.name)
    }
}

/// What could still replace some records, from the shortest wait to the longest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rival {
    AaaaAfterNxdomain,
    Aaaa,
    AOrSrv,
    /// An A or SRV query that isn't overdue, on the server that has the records.
    OwnAndTimely,
}

/// The best records so far.
pub(super) struct Leader {
    pub(super) query: Query,
    pub(super) records: Vec<RData>,
    pub(super) rival: Option<Rival>,
}

pub(super) struct Table {
    names: Vec<Candidate>,
    servers: usize,
    /// Only the first type, A or SRV, decides whether the search moves on to the next name.
    kinds: &'static [RecordType],
    /// The finished queries for each name.
    outcomes: Vec<Vec<(Query, Outcome)>>,
}

impl Table {
    pub(super) fn new(names: Vec<Candidate>, servers: usize, kinds: &'static [RecordType]) -> Self {
        Self { outcomes: vec![Vec::new(); names.len()], names, servers, kinds }
    }

    pub(super) fn name(&self, query: Query) -> &Name {
        &self.names[query.name].name
    }

    pub(super) fn outcome(&self, query: Query) -> Option<&Outcome> {
        let finished = self.outcomes[query.name].iter().find(|(other, _)| *other == query);
        finished.map(|(_, outcome)| outcome)
    }

    /// Returns whether this server or an earlier one says that there are no such records.
    pub(super) fn is_denied(&self, query: Query) -> bool {
        let row = self.row(query.name, query.kind).take(query.server + 1);
        row.filter_map(|(_, outcome)| outcome?.as_ref().err()).any(is_unknown)
    }

    pub(super) fn insert(&mut self, query: Query, outcome: Outcome) {
        self.outcomes[query.name].push((query, outcome));
    }

    /// Returns the unfinished queries that the result depends on, in search list order.
    /// `is_slow` tells whether to continue with the next server without waiting for a query.
    pub(super) fn open(&self, is_slow: impl Fn(Query) -> bool) -> Vec<Query> {
        let mut open = Vec::new();
        let mut has_list_ended = false;
        for (name, candidate) in self.names.iter().enumerate() {
            if has_list_ended && !candidate.is_as_given {
                continue;
            }
            open.extend(self.kinds.iter().flat_map(|&kind| self.open_for(name, kind, &is_slow)));

            if self.found(name).any(|(query, _)| self.overruler(query).is_none()) {
                break;
            }
            if !self.allows_next_suffix(name) {
                let deciding = self.open_for(name, self.kinds[0], &is_slow);
                if !deciding.into_iter().all(&is_slow) {
                    break;
                }
                has_list_ended |= !candidate.is_as_given;
            }
        }
        open
    }

    /// A server gets a name once all servers before it have failed or are slow.
    fn open_for(
        &self,
        name: usize,
        kind: RecordType,
        is_slow: impl Fn(Query) -> bool,
    ) -> Vec<Query> {
        let mut open = Vec::new();
        for (query, outcome) in self.row(name, kind) {
            match outcome {
                Some(Err(error)) if is_unknown(error) => break,
                Some(Err(_)) => continue,
                Some(Ok(_)) => {}
                None => open.push(query),
            }
            if !is_slow(query) {
                break;
            }
        }
        open
    }

    /// Prefers earlier names, and then earlier servers. [Overruled](Self::overruler) records
    /// are the last resort.
    pub(super) fn leader(&self, open: &[Query], overdue: &[Query]) -> Option<Leader> {
        let rank = |query: Query| (self.overruler(query).is_some(), query.name, query.server);
        let found = (0..self.names.len()).flat_map(|name| self.found(name));
        let (query, records) = found.min_by_key(|&(query, _)| rank(query))?;

        // An open query counts as not overruled, so overruled records wait for every name.
        let ahead = open.iter().filter(|it| (false, it.name, it.server) < rank(query));
        let overruler = self.overruler(query);
        let may_overrule = |it: &Query| Some(it.server) == overruler && it.kind == self.kinds[0];
        let rival_for = |finder| {
            // The server that has the records is never skipped, or its slow response for one suffix
            // would lose to a quick one for the next.
            let awaited = ahead
                .clone()
                .filter(|it| it.server == finder || !it.is_skipped(overdue) || may_overrule(it));
            awaited.map(|&it| self.rival(it, it.server == finder && !it.is_skipped(overdue))).max()
        };

        // If several servers have the name, one that has finished the earlier names is enough.
        let finders = self.outcomes[query.name].iter().filter(|(_, outcome)| outcome.is_ok());
        let rival = finders.map(|(it, _)| rival_for(it.server)).min()?;
        Some(Leader { query, records: records.to_vec(), rival })
    }

    /// Yields each type's records from the first server that has any, unless an earlier one has
    /// denied that.
    fn found(&self, name: usize) -> impl Iterator<Item = (Query, &[RData])> {
        self.kinds.iter().filter_map(move |&kind| {
            let (query, outcome) = self.relevant(name, kind).last()?;
            Some((query, outcome?.as_deref().ok()?))
        })
    }

    /// Prefers the first failure, because a denial may only come from a wrong suffix or a fallback
    /// server.
    pub(super) fn error(&self) -> NetError {
        let for_name = |name| self.kinds.iter().flat_map(move |&kind| self.relevant(name, kind));
        let outcomes = (0..self.names.len()).flat_map(for_name);
        let errors = outcomes.filter_map(|(_, outcome)| outcome?.as_ref().err());
        errors.min_by_key(|error| is_unknown(error)).cloned().unwrap_or(NetError::NoConnections)
    }

    /// Yields each server's query, and its outcome if it has finished.
    fn row(&self, name: usize, kind: RecordType) -> impl Iterator<Item = Cell<'_>> {
        let queries = (0..self.servers).map(move |server| Query { name, server, kind });
        queries.map(|query| (query, self.outcome(query)))
    }

    /// Cuts off a row after the first server with records or a denial.
    fn relevant(&self, name: usize, kind: RecordType) -> impl Iterator<Item = Cell<'_>> {
        let is_final = |outcome: &Outcome| outcome.as_ref().err().is_none_or(is_unknown);
        let last = self.row(name, kind).position(|(_, outcome)| outcome.is_some_and(is_final));
        self.row(name, kind).take(last.map_or(self.servers, |last| last + 1))
    }

    /// Returns whether any server has sent this code for the name's A or SRV query.
    fn has_response(&self, name: usize, code: ResponseCode) -> bool {
        let outcomes = self.row(name, self.kinds[0]);
        let mut errors = outcomes.filter_map(|(_, outcome)| outcome?.as_ref().err());
        errors.any(|error| response_code(error) == Some(code))
    }

    fn allows_next_suffix(&self, name: usize) -> bool {
        let codes = [ResponseCode::NXDomain, ResponseCode::NoError, ResponseCode::ServFail];
        codes.into_iter().any(|code| self.has_response(name, code))
    }

    /// Returns an earlier server that has settled the A query for the name of these AAAA records.
    /// Its own records come first, even for a later name, or a fallback server would choose the
    /// suffix whenever that server drops AAAA queries.
    fn overruler(&self, found: Query) -> Option<usize> {
        let (query, _) = self.relevant(found.name, self.kinds[0]).last()?;
        (query.server < found.server).then_some(query.server)
    }

    fn rival(&self, query: Query, is_own_and_timely: bool) -> Rival {
        if query.kind == self.kinds[0] {
            if is_own_and_timely { Rival::OwnAndTimely } else { Rival::AOrSrv }
        } else if self.has_response(query.name, ResponseCode::NXDomain) {
            Rival::AaaaAfterNxdomain
        } else {
            Rival::Aaaa
        }
    }
}
