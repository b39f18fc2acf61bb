//! Tries the names from the search list on the name servers, following glibc's `res_search`.
//!
//! Each name goes to the servers in order, until one returns records or denies that there are any.
//! A denial or SERVFAIL moves on to the next name. Any other failure, such as a timeout, skips the
//! remaining suffixes, because the name might exist under this one while a later suffix leads to
//! another cluster. The name as given is always tried.
//!
//! We wait less than glibc in two cases:
//!
//! - If a server stays silent, a backup search continues without it, and the first search to find
//!   records wins. The original search keeps running, because the server may just be slow, and the
//!   next one is often a public fallback that doesn't know internal names.
//! - Some networks drop AAAA queries, so we move on to the next name as soon as the A query fails.
//!   The AAAA query keeps running, and still wins if it succeeds within a [grace period](grace)
//!   after a later name.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join, select};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout};

use self::query::{MAX_OVERLAPS, Miss, Query, most_important};
use super::search_list::{Candidate, SearchList};
use super::servers::{MAX_QUERIES, NameServer, response_code};

mod query;
#[cfg(test)]
mod tests;

const MIN_GRACE: Duration = Duration::from_millis(500);
/// NXDOMAIN should rule out records of any type, but some servers send it for a name with only AAAA
/// records.
const NXDOMAIN_GRACE: Duration = Duration::from_millis(50);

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

/// Where queries request a backup search. Only the first request counts.
struct Backups {
    immediate: UnboundedSender<Plan>,
    /// AAAA queries wait until every A query has failed, so that a fallback server can't overrule
    /// an IPv4 address from an earlier server.
    last_resort: UnboundedSender<Plan>,
    postponed: UnboundedReceiver<Plan>,
}

impl Backups {
    fn new(immediate: UnboundedSender<Plan>) -> Self {
        let (last_resort, postponed) = unbounded_channel();
        Self { immediate, last_resort, postponed }
    }

    /// Waits until the AAAA queries have ended or one requests a backup, which then starts.
    async fn allow_last_resort(mut self) {
        drop(self.last_resort);
        if let Some(plan) = self.postponed.recv().await {
            // This fails if another backup has already ended.
            let _ = self.immediate.send(plan);
        }
    }
}

type Searching<'a> = BoxFuture<'a, Result<Found<'a>, NetError>>;

struct Found<'a> {
    records: Vec<RData>,
    arrived: Instant,
    /// The query for the other IP version, if it's still running.
    pending: Option<Query<'a>>,
}

impl<'a> Found<'a> {
    fn new(records: Vec<RData>, pending: Option<Query<'a>>) -> Self {
        Self { records, arrived: Instant::now(), pending }
    }

    /// Adds the other IP version's records if they arrive in time, and otherwise gives up on them.
    async fn complete(&mut self, wait: Duration) {
        let Some(query) = self.pending.take() else { return };
        if let Ok(Ok(records)) = timeout(wait, query).await {
            self.records.extend(records);
        }
    }
}

/// A name without records so far, and its AAAA query if that's still running.
type Unresolved<'a> = (Miss, Option<Query<'a>>);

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
    /// both. Concurrent calls share [`MAX_QUERIES`] slots, one per IP version.
    pub(super) fn records(
        &self,
        name: &Name,
        wanted: Wanted,
    ) -> BoxStream<'_, Result<Vec<RData>, NetError>> {
        let plan = Plan::new(self.list.expand(name), (0..self.servers.len()).collect(), wanted);
        let results = async move {
            let mut slots = self.slots.acquire_many(2).await.ok();
            let (first, pending) = match self.search(plan?).await {
                Ok(Found { records, pending, .. }) => (Ok(records), pending),
                Err(error) => (Err(error), None),
            };

            let slot = slots.as_mut().and_then(|slots| slots.split(1));
            let second = pending.map(|query| async move {
                let _slot = slot;
                query.await.map_err(|miss| miss.error)
            });
            Some(stream::iter([first]).chain(stream::iter(second).then(|query| query)))
        };
        results.map(stream::iter).flatten_stream().flatten().boxed()
    }

    /// Tries the names, and starts a backup search without the first server that stays silent.
    fn search(&self, plan: Plan) -> Searching<'_> {
        Box::pin(async move {
            let (backups, mut requested) = unbounded_channel();
            let original = self.try_names(plan, Backups::new(backups));
            let backup = async move { self.search(requested.recv().await?).await.ok() };

            match select(original, pin!(backup)).await {
                Either::Left((Ok(found), _)) | Either::Right((Some(found), _)) => Ok(found),
                Either::Left((Err(error), backup)) => backup.await.ok_or(error),
                Either::Right((None, original)) => original.await,
            }
        })
    }

    fn try_names(&self, plan: Plan, backups: Backups) -> Searching<'_> {
        Box::pin(async move {
            let started = Instant::now();
            let (miss, v6) = match self.try_first_name(&plan, &backups).await {
                Ok(found) => return Ok(found),
                Err(unresolved) => unresolved,
            };

            let is_nxdomain = response_code(&miss.error) == Some(ResponseCode::NXDomain);
            let later = async {
                let Some(plan) = plan.after(&miss) else {
                    backups.allow_last_resort().await;
                    return Err(miss.error);
                };
                self.try_names(plan, backups).await.map_err(|it| most_important(miss.error, it))
            };
            let Some(v6) = v6 else { return later.await };

            let v6 = v6.map(|it| it.map(|it| Found::new(it, None)).map_err(|miss| miss.error));
            match select(v6, pin!(later)).await {
                Either::Left((Ok(found), _)) => Ok(found),
                Either::Left((Err(error), later)) => {
                    later.await.map_err(|it| most_important(it, error))
                }
                Either::Right((Err(error), v6)) => v6.await.map_err(|it| most_important(error, it)),
                Either::Right((Ok(mut found), v6)) => {
                    // Both names wait for their other query at the same time.
                    let grace = grace(found.arrived - started);
                    let own_wait = self.time_left(&found, grace);
                    let v6_wait =
                        self.time_left(&found, if is_nxdomain { NXDOMAIN_GRACE } else { grace });
                    let (v6, ()) = join(timeout(v6_wait, v6), found.complete(own_wait)).await;
                    Ok(v6.ok().and_then(Result::ok).unwrap_or(found))
                }
            }
        })
    }

    /// Waits until the plan's first name has records, or its A query fails.
    async fn try_first_name(
        &self,
        plan: &Plan,
        backups: &Backups,
    ) -> Result<Found<'_>, Unresolved<'_>> {
        if let Wanted::Only(kind) = plan.wanted {
            let response = self.query(plan.clone(), kind, backups.immediate.clone()).await;
            return response.map(|records| Found::new(records, None)).map_err(|miss| (miss, None));
        }

        let v4 = self.query(plan.clone(), RecordType::A, backups.immediate.clone());
        // A backup that repeated the A query could overrule this server's denial.
        let v6_plan = Plan { wanted: Wanted::Only(RecordType::AAAA), ..plan.clone() };
        let v6 = self.query(v6_plan, RecordType::AAAA, backups.last_resort.clone());
        match select(v4, v6).await {
            Either::Left((Ok(records), other)) | Either::Right((Ok(records), other)) => {
                Ok(Found::new(records, Some(other)))
            }
            Either::Left((Err(miss), v6)) => Err((miss, Some(v6))),
            Either::Right((Err(v6_miss), v4)) => match v4.await {
                Ok(records) => Ok(Found::new(records, None)),
                Err(miss) => {
                    Err((Miss { error: most_important(miss.error, v6_miss.error), ..miss }, None))
                }
            },
        }
    }

    /// Returns what's left of a grace period that began when these records arrived. It ends before
    /// the lookup times out, because they would otherwise be lost.
    fn time_left(&self, found: &Found<'_>, grace: Duration) -> Duration {
        let until_timeout = (self.timeout / 10 * 9).saturating_sub(self.started.elapsed());
        grace.saturating_sub(found.arrived.elapsed()).min(until_timeout)
    }
}
