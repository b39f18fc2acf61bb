//! Tries the names from the search list on the name servers, following glibc's `res_search`.
//!
//! Each name goes to the servers in order, until one returns records or denies that there are any.
//! A denial or SERVFAIL moves on to the next name. Any other failure, such as a timeout, skips the
//! remaining suffixes, because the name might exist under this one while a later suffix leads to
//! another cluster. The name as given is always tried.
//!
//! All responses go into one [table], which decides what to ask next and which records win. The
//! queries can therefore overlap without changing the result. We wait less than glibc in these
//! cases:
//!
//! - A query is *overdue* after [`Search::max_silence`]. Until it ends, the next server is asked
//!   too, and its records can win. The first server's queries keep running, because it may just be
//!   slow, and the next one is often a public fallback that doesn't know internal names.
//! - Some networks drop AAAA queries, so we move on to the next name as soon as the A query fails.
//!   The AAAA query keeps running, and still wins if it succeeds within a [grace period](grace)
//!   after a later name is found.
//! - Just before the lookup would time out, records only wait for their own server's A or SRV
//!   queries, and only if those aren't overdue.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use self::table::{Leader, Outcome, Query, Rival, Table};
use super::search_list::SearchList;
use super::servers::{MAX_QUERIES, NameServer};

mod retry;
mod table;
#[cfg(test)]
mod tests;

pub(super) const SERVICES: &[RecordType] = &[RecordType::SRV];
/// Both types always come from the same name.
pub(super) const ADDRESSES: &[RecordType] = &[RecordType::A, RecordType::AAAA];
/// A lookup runs one attempt at a time for each target, server and record type. Any further one
/// needs a spare, which all of a node's lookups share. An attempt holds up to three sockets, so an
/// outage could otherwise exhaust the file descriptors.
pub(super) const SPARES: usize = 16;
const MIN_GRACE: Duration = Duration::from_millis(500);
/// NXDOMAIN should rule out records of any type, but some servers send it for a name with only AAAA
/// records.
const NXDOMAIN_GRACE: Duration = Duration::from_millis(50);

/// Returns how long to wait for further responses, given how long the first one took.
pub(super) fn grace(first_response: Duration) -> Duration {
    first_response.max(MIN_GRACE)
}

pub(super) struct Search {
    servers: Vec<Box<dyn NameServer>>,
    list: SearchList,
    started: Instant,
    /// The timeout for the whole lookup, which the caller enforces.
    pub(super) timeout: Duration,
    slots: Semaphore,
    spares: Arc<Semaphore>,
}

impl Search {
    pub(super) fn new(
        servers: Vec<Box<dyn NameServer>>,
        list: SearchList,
        timeout: Duration,
        spares: Arc<Semaphore>,
    ) -> Self {
        // A target needs two slots to start, so the last one would otherwise stay unused.
        let slots = Semaphore::new(MAX_QUERIES + 1);
        Self { servers, list, started: Instant::now(), timeout, slots, spares }
    }

    /// Yields the records of the first name that has any, or else the most important error.
    ///
    /// A and AAAA records are separate items, so the caller decides how long to wait for both.
    /// Concurrent calls share [`MAX_QUERIES`] slots. Each takes two, and releases one once it only
    /// waits for one IP version.
    pub(super) fn records(
        &self,
        name: &Name,
        kinds: &'static [RecordType],
    ) -> BoxStream<'_, Outcome> {
        let table = Table::new(self.list.expand(name), self.servers.len(), kinds);
        let results = async move {
            // Taking the slots one by one could deadlock. We never close the semaphore.
            let slots = self.slots.acquire_many(2).await.ok()?;
            let mut walk =
                Walk { search: self, table, running: Vec::new(), slots, held_since: None };

            Some(match walk.first_records().await {
                Ok(Leader { query, records, .. }) => {
                    let kind = kinds.iter().copied().find(|&kind| kind != query.kind);
                    let other = kind.map(|kind| walk.other_version(Query { kind, ..query }));
                    let other = stream::iter(other).filter_map(|records| records);
                    stream::iter([records]).chain(other).map(Ok).left_stream()
                }
                Err(error) => stream::iter([Err(error)]).right_stream(),
            })
        };
        results.map(stream::iter).flatten_stream().flatten().boxed()
    }

    /// Leaves half of the spares for retries, because only those can end the wait after an outage.
    fn spare_for_next_name(&self) -> Option<SemaphorePermit<'_>> {
        if self.spares.available_permits() <= SPARES / 2 {
            return None;
        }
        self.spares.try_acquire().ok()
    }

    /// Returns how long a dead server delays a lookup: 1 s with two servers and the default
    /// timeout.
    fn max_silence(&self) -> Duration {
        self.timeout / 5 / u32::try_from(self.servers.len()).unwrap_or(u32::MAX).max(2)
    }
}

struct Running<'a> {
    query: Query,
    outcome: BoxFuture<'a, Outcome>,
    overdue_at: Duration,
    /// `None` for the one regular query that each server and record type may have.
    spare: Option<SemaphorePermit<'a>>,
}

/// Runs the queries that a table asks for. All times count from the start of the lookup.
struct Walk<'a> {
    search: &'a Search,
    table: Table,
    running: Vec<Running<'a>>,
    slots: SemaphorePermit<'a>,
    /// When records first had to wait for nothing but AAAA queries.
    held_since: Option<Duration>,
}

impl Walk<'_> {
    async fn first_records(&mut self) -> Result<Leader, NetError> {
        // A server that needs almost `max_silence` for every name could use up the timeout, so all
        // servers are asked from this time on. The records still wait for the earlier servers.
        let half_time = self.search.started.elapsed() + self.search.timeout / 2;
        loop {
            let now = self.search.started.elapsed();
            let overdue = self.running.iter().filter(|it| it.overdue_at <= now);
            let overdue: Vec<_> = overdue.map(|it| it.query).collect();
            let open = self.table.open(|query| now >= half_time || query.is_skipped(&overdue));
            let mut end = Duration::MAX;
            if let Some(leader) = self.table.leader(&open, &overdue) {
                end = self.end_of_wait(leader.rival, now);
                if end <= now {
                    return Ok(leader);
                }
            }

            if open.is_empty() {
                return Err(self.table.error());
            }
            self.send(open, now);

            let changes = self.running.iter().map(|it| it.overdue_at).chain([half_time]);
            let wake_at = changes.filter(|&at| at > now).fold(end, Duration::min);
            self.receive(wake_at - now).await;
        }
    }

    /// Gets the other IP version from the server that had the records, or from the next one if it
    /// fails. Silence isn't enough here, because the next server may know another cluster by this
    /// name, and the node would join both.
    async fn other_version(mut self, mut query: Query) -> Option<Vec<RData>> {
        self.running.retain(|it| (it.query.name, it.query.kind) == (query.name, query.kind));
        // This shares the earlier names' grace period, so that the caller doesn't wait twice.
        let end = self.held_since.map_or(Duration::MAX, |since| since + grace(since));
        while query.server < self.search.servers.len() && !self.table.is_denied(query) {
            let now = self.search.started.elapsed();
            match self.table.outcome(query) {
                Some(Ok(records)) => return Some(records.clone()),
                Some(Err(NetError::Timeout)) => break,
                Some(Err(_)) => query.server += 1,
                None if end <= now => break,
                None => {
                    self.send(vec![query], now);
                    self.receive(end - now).await;
                }
            }
        }
        None
    }

    fn end_of_wait(&mut self, rival: Option<Rival>, now: Duration) -> Duration {
        let end = match rival {
            None => now,
            Some(Rival::AaaaAfterNxdomain) => *self.held_since.get_or_insert(now) + NXDOMAIN_GRACE,
            Some(Rival::Aaaa) => {
                let since = *self.held_since.get_or_insert(now);
                since + grace(since)
            }
            Some(Rival::AOrSrv) => Duration::MAX,
            // This server may still have the name under an earlier suffix, for another cluster.
            Some(Rival::OwnAndTimely) => return Duration::MAX,
        };
        // The records would be lost if the lookup timed out meanwhile.
        end.min(self.search.timeout / 10 * 9)
    }

    /// Starts the open queries, as far as the spares allow, and releases a slot once only one IP
    /// version is left.
    fn send(&mut self, open: Vec<Query>, now: Duration) {
        let search = self.search;
        for query in open {
            if self.running.iter().any(|it| it.query == query) {
                continue;
            }
            let is_regular =
                |it: &Running| it.spare.is_none() && it.query.has_server_and_type_of(query);
            let mut spare = None;
            if let Some(regular) = self.running.iter().position(is_regular) {
                spare = search.spare_for_next_name();
                if spare.is_none() {
                    // The earlier name goes first, even if the later one has already started.
                    if self.running[regular].query.name < query.name {
                        continue;
                    }
                    self.running.remove(regular);
                }
            }

            let name = self.table.name(query).clone();
            let outcome = search.ask(query.server, name, query.kind).boxed();
            let overdue_at = now + search.max_silence();
            self.running.push(Running { query, outcome, overdue_at, spare });
        }

        let is_one_version = self.running.windows(2).all(|it| it[0].query.kind == it[1].query.kind);
        if is_one_version && self.slots.num_permits() == 2 {
            drop(self.slots.split(1));
        }
    }

    /// Records the next outcome, if one arrives in time.
    ///
    /// `select_all` panics if nothing is running, so call this only after `send` with at least one
    /// query. That query has then started, or waits for one that is running.
    async fn receive(&mut self, wait: Duration) {
        let outcomes = select_all(self.running.iter_mut().map(|it| &mut it.outcome));
        if let Ok((outcome, position, _)) = timeout(wait, outcomes).await {
            let query = self.running.remove(position).query;
            self.table.insert(query, outcome);
        }
    }
}
