//! Tries the names from the search list on the name servers, following glibc's `res_search`.
//!
//! Each name goes to the servers in order, until one returns records or denies that there are any.
//! A denial or SERVFAIL moves on to the next name. Any other failure, such as a timeout, skips the
//! remaining suffixes, because the name might exist under this one while a later suffix leads to
//! another cluster. The name as given is always tried.
//!
//! We wait less than glibc in two cases:
//!
//! - If a server stays silent or keeps failing, a backup search continues without it, and the first
//!   search to find records wins. The original search keeps running, because the server may just be
//!   slow, and the next one is often a public fallback that doesn't know internal names. Backups
//!   have their own backups, so `n` slow servers can cause up to `2^n - 1` concurrent searches.
//! - Some networks drop AAAA queries, so we move on to the next name as soon as the A query fails.
//!   The AAAA query keeps running, and still wins if it succeeds within a [grace period](grace)
//!   after this search finds a later name. It only gets a backup once every A query has failed, so
//!   that its silence can't let a fallback server overrule an IPv4 address from that search.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join, select};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use self::late::{Late, LateQuery};
use self::query::{MAX_OVERLAPS, Miss, Query, most_important};
use super::search_list::{Candidate, SearchList};
use super::servers::{MAX_QUERIES, NameServer, response_code};

mod late;
mod query;
#[cfg(test)]
mod tests;

const MIN_GRACE: Duration = Duration::from_millis(500);
/// How many backups one search runs at once, not counting their own backups. One isn't enough,
/// because a slow first server can start a backup that then hangs on a dead second one.
const MAX_BACKUPS: usize = 2;

/// Returns how long to wait for further responses, given how long the first one took.
pub(super) fn grace(first_response: Duration) -> Duration {
    first_response.max(MIN_GRACE)
}

#[derive(Clone, Copy)]
pub(super) enum Wanted {
    Only(RecordType),
    /// Both A and AAAA records, which always come from the same name.
    Addresses,
}

/// The names and servers that a search has yet to try.
#[derive(Clone)]
struct Plan {
    first: Candidate,
    later: Vec<Candidate>,
    servers: Vec<usize>,
    wanted: Wanted,
}

impl Plan {
    fn new(names: Vec<Candidate>, servers: Vec<usize>, wanted: Wanted) -> Option<Self> {
        let mut names = names.into_iter();
        Some(Self { first: names.next()?, later: names.collect(), servers, wanted })
    }

    /// Returns what's left to try once the first name has failed.
    fn after(mut self, miss: &Miss) -> Option<Self> {
        if !miss.allows_next_suffix && !self.first.is_as_given {
            self.later.retain(|name| name.is_as_given);
        }
        Self::new(self.later, self.servers, self.wanted)
    }

    fn without(&self, server: usize) -> Self {
        let mut plan = self.clone();
        plan.servers.retain(|other| *other != server);
        plan
    }
}

/// Yields at most one of the requested plans for each slow server.
fn useful_plans(requests: UnboundedReceiver<Plan>) -> impl Stream<Item = Plan> {
    stream::unfold((requests, Vec::new()), |(mut requests, mut seen)| async move {
        loop {
            let plan = requests.recv().await?;
            // The first backup already reaches the other servers, so a further one is only needed
            // to reach later names.
            let is_needed = seen.is_empty() || !plan.later.is_empty();
            if is_needed && !seen.contains(&plan.servers) {
                seen.push(plan.servers.clone());
                return Some((plan, (requests, seen)));
            }
        }
    })
}

struct Found<'a> {
    records: Vec<RData>,
    /// The query for the other IP version, if it's still running.
    pending: Option<Query<'a>>,
    /// The queries for earlier names, which may still replace these records.
    earlier: Late<'a>,
}

/// The result for one name.
enum Step<'a> {
    /// The records, and the query for the other IP version if it's still running.
    Found(Vec<RData>, Option<Query<'a>>),
    Missed(Miss, Option<LateQuery<'a>>),
}

pub(super) struct Search {
    servers: Vec<Box<dyn NameServer>>,
    list: SearchList,
    started: Instant,
    /// The timeout for the whole lookup, which the caller enforces.
    pub(super) timeout: Duration,
    slots: Semaphore,
    overlaps: Semaphore,
}

impl Search {
    pub(super) fn new(
        servers: Vec<Box<dyn NameServer>>,
        list: SearchList,
        timeout: Duration,
    ) -> Self {
        let slots = Semaphore::new(MAX_QUERIES);
        let overlaps = Semaphore::new(MAX_OVERLAPS);
        Self { servers, list, started: Instant::now(), timeout, slots, overlaps }
    }

    /// Yields the records of the first name that has any, or else the most important error.
    ///
    /// A and AAAA records are usually separate items, so the caller decides how long to wait for
    /// both. Concurrent calls share [`MAX_QUERIES`] slots. Each takes two, and releases one once
    /// it only waits for one IP version.
    pub(super) fn records(
        &self,
        name: &Name,
        wanted: Wanted,
    ) -> BoxStream<'_, Result<Vec<RData>, NetError>> {
        let plan = Plan::new(self.list.expand(name), (0..self.servers.len()).collect(), wanted);
        let results = async move {
            // Taking the slots one by one could deadlock. Neither `?` can return early, because we
            // never close the semaphore, and the plan always contains the name as given.
            let mut slot = self.slots.acquire_many(2).await.ok()?;
            let found = match self.search(plan?, slot.split(1)).await {
                Ok(found) => found,
                Err(error) => return Some(stream::iter([Err(error)]).left_stream()),
            };

            let (records, pending) = self.settle(found).await;
            let other_version = pending.map(|query| async move {
                let _slot = slot;
                query.await.map_err(|miss| miss.error)
            });
            let other_version = stream::iter(other_version).then(|query| query);
            Some(stream::iter([Ok(records)]).chain(other_version).right_stream())
        };
        results.map(stream::iter).flatten_stream().flatten().boxed()
    }

    /// Gives earlier names their grace period. The other IP version gets its own at the same time,
    /// so that the caller doesn't wait again.
    async fn settle<'a>(&self, found: Found<'a>) -> (Vec<RData>, Option<Query<'a>>) {
        let Found { mut records, pending, earlier } = found;
        if earlier.queries.is_empty() {
            return (records, pending);
        }

        // The records would be lost if the lookup timed out meanwhile.
        let elapsed = self.started.elapsed();
        let grace = grace(elapsed).min((self.timeout / 10 * 9).saturating_sub(elapsed));
        let other_version = async { timeout(grace, pending?).await.ok()?.ok() };
        let (earlier, other_version) = join(earlier.earliest_records(grace), other_version).await;
        records.extend(other_version.unwrap_or_default());
        (earlier.unwrap_or(records), None)
    }

    /// Tries the names, with a backup search if a server stays silent or keeps failing.
    fn search<'a>(
        &'a self,
        plan: Plan,
        slot: Option<SemaphorePermit<'a>>,
    ) -> BoxFuture<'a, Result<Found<'a>, NetError>> {
        Box::pin(async move {
            let (backups, requests) = unbounded_channel();
            self.with_backups(self.try_names(plan, backups, slot), useful_plans(requests)).await
        })
    }

    /// Starts a further search for each plan, and returns the first records that any search finds.
    async fn with_backups<'a>(
        &'a self,
        original: impl Future<Output = Result<Found<'a>, NetError>>,
        plans: impl Stream<Item = Plan>,
    ) -> Result<Found<'a>, NetError> {
        let backups = plans.map(|plan| self.search(plan, None)).buffer_unordered(MAX_BACKUPS);
        let mut found = pin!(backups.flat_map(stream::iter));
        match select(pin!(original), found.next()).await {
            Either::Left((Ok(found), _)) | Either::Right((Some(found), _)) => Ok(found),
            Either::Left((Err(error), backup)) => backup.await.ok_or(error),
            Either::Right((None, original)) => original.await,
        }
    }

    /// Tries the names in order, and releases `slot` once only one IP version is left.
    async fn try_names<'a>(
        &'a self,
        mut plan: Plan,
        backups: UnboundedSender<Plan>,
        mut slot: Option<SemaphorePermit<'a>>,
    ) -> Result<Found<'a>, NetError> {
        let mut late = Late::default();
        let mut error = None;
        let error = loop {
            let step = tokio::select! {
                biased;
                Some(records) = late.next_records() => Step::Found(records, None),
                step = self.try_first_name(&plan, &backups, &mut slot) => step,
            };
            let miss = match step {
                Step::Found(records, pending) => {
                    return Ok(Found { records, pending, earlier: late });
                }
                Step::Missed(miss, query) => {
                    late.queries.extend(query);
                    miss
                }
            };

            let rest = plan.after(&miss);
            let so_far = most_important(error, miss.error);
            let Some(rest) = rest else { break so_far };
            plan = rest;
            error = Some(so_far);
        };
        drop(slot);

        let backup_plan = late.backup_plan();
        let original = async {
            match late.next_records().await {
                Some(records) => Ok(Found { records, pending: None, earlier: late }),
                None => Err(match late.error {
                    Some(late) => most_important(Some(error), late),
                    None => error,
                }),
            }
        };
        self.with_backups(original, backup_plan.into_stream().flat_map(stream::iter)).await
    }

    /// Waits until the plan's first name has records, or its A query fails.
    async fn try_first_name(
        &self,
        plan: &Plan,
        backups: &UnboundedSender<Plan>,
        slot: &mut Option<SemaphorePermit<'_>>,
    ) -> Step<'_> {
        if let Wanted::Only(kind) = plan.wanted {
            return match self.query(plan.clone(), kind, backups.clone()).await {
                Ok(records) => Step::Found(records, None),
                Err(miss) => Step::Missed(miss, None),
            };
        }

        // A backup for the AAAA query mustn't repeat the A query, or it could overrule a denial.
        let v6_plan = Plan { wanted: Wanted::Only(RecordType::AAAA), ..plan.clone() };
        let (v6_backups, backup) = unbounded_channel();
        let v4 = self.query(plan.clone(), RecordType::A, backups.clone());
        let v6 = self.query(v6_plan, RecordType::AAAA, v6_backups);
        match select(v4, v6).await {
            Either::Left((Ok(records), other)) | Either::Right((Ok(records), other)) => {
                Step::Found(records, Some(other))
            }
            Either::Left((Err(miss), query)) => {
                let is_after_nxdomain = response_code(&miss.error) == Some(ResponseCode::NXDomain);
                let late = LateQuery { query, is_after_nxdomain, backup: Some(backup) };
                Step::Missed(miss, Some(late))
            }
            Either::Right((Err(v6_miss), v4)) => {
                *slot = None;
                match v4.await {
                    Ok(records) => Step::Found(records, None),
                    Err(miss) => {
                        let error = most_important(Some(miss.error), v6_miss.error);
                        Step::Missed(Miss { error, ..miss }, None)
                    }
                }
            }
        }
    }
}
