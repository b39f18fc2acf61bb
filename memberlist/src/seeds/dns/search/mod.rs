//! Tries the names from the search list on the name servers, following glibc's `res_search`.
//!
//! Each name goes to the servers in order, until one returns records or denies that there are any.
//! A denial or SERVFAIL moves on to the next name. Any other failure, such as a timeout, skips the
//! remaining suffixes, because the name might exist under this one while a later suffix leads to
//! another cluster. The name as given is always tried.
//!
//! We wait less than glibc in two cases:
//!
//! - If a server stays silent, a second search continues without it, and the first search to find
//!   records wins. The original search keeps running, because the server may just be slow, and the
//!   next one is often a public fallback that doesn't know internal names.
//! - Some networks drop AAAA queries, so once the A query has failed, the AAAA query only gets a
//!   [grace period](grace) before we move on. A later response still counts if nothing else does.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::search_list::{Candidate, SearchList};
use super::servers::{ATTEMPTS, NameServer, is_unknown, response_code};

#[cfg(test)]
mod tests;

const MIN_GRACE: Duration = Duration::from_millis(500);
/// NXDOMAIN should rule out records of any type, but some servers send it for a name with only AAAA
/// records.
const NXDOMAIN_GRACE: Duration = Duration::from_millis(50);
/// How many queries may retry while an earlier attempt is pending. Each attempt holds up to three
/// sockets, so hundreds of unanswered SRV targets could otherwise exhaust the file descriptors.
const MAX_OVERLAPS: usize = 8;

/// Returns how long to wait for further responses, given how long the first one took.
pub(super) fn grace(first_response: Duration) -> Duration {
    first_response.max(MIN_GRACE)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    Services,
    /// Both A and AAAA records, which always come from the same name.
    Addresses,
}

/// A query for one name and record type, across all servers.
type Query<'a> = BoxFuture<'a, Result<Vec<RData>, Miss>>;

struct Found<'a> {
    records: Vec<RData>,
    /// The query for the other IP version, if it's still running.
    pending: Option<Query<'a>>,
}

/// A failed query.
struct Miss {
    error: NetError,
    allows_next_suffix: bool,
}

/// A server that hasn't responded for a while, and the name that it was asked for.
struct Stall {
    name: usize,
    server: usize,
}

pub(super) struct Search {
    servers: Vec<Box<dyn NameServer>>,
    list: SearchList,
    /// The timeout for the whole lookup, which the caller enforces.
    pub(super) timeout: Duration,
    overlaps: Semaphore,
}

impl Search {
    pub(super) fn new(
        servers: Vec<Box<dyn NameServer>>,
        list: SearchList,
        timeout: Duration,
    ) -> Self {
        Self { servers, list, timeout, overlaps: Semaphore::new(MAX_OVERLAPS) }
    }

    /// Yields the records of the first name that has any, or else the most important error.
    ///
    /// A and AAAA records are separate items, so the caller decides how long to wait for both.
    pub(super) fn records(
        &self,
        name: &Name,
        wanted: Wanted,
    ) -> BoxStream<'_, Result<Vec<RData>, NetError>> {
        let servers = (0..self.servers.len()).collect();
        let results = self.search(self.list.expand(name), servers, wanted).map(|result| {
            let (first, pending) = match result {
                Ok(Found { records, pending }) => (Ok(records), pending),
                Err(error) => (Err(error), None),
            };
            let second = stream::iter(pending).then(|query| query);
            stream::iter([first]).chain(second.map(|result| result.map_err(|miss| miss.error)))
        });
        results.flatten_stream().boxed()
    }

    /// Tries the names, and starts a second search without the first server that stalls.
    fn search(
        &self,
        names: Vec<Candidate>,
        servers: Vec<usize>,
        wanted: Wanted,
    ) -> BoxFuture<'_, Result<Found<'_>, NetError>> {
        Box::pin(async move {
            let (stalls, mut stalled) = mpsc::unbounded_channel();
            let original = self.try_names(&names, &servers, wanted, stalls);
            let backup = async {
                let Stall { name, server } = stalled.recv().await?;
                let others = servers.iter().copied().filter(|other| *other != server).collect();
                self.search(names[name..].to_vec(), others, wanted).await.ok()
            };

            match select(pin!(original), pin!(backup)).await {
                Either::Left((Ok(found), _)) | Either::Right((Some(found), _)) => Ok(found),
                Either::Left((Err(error), backup)) => backup.await.ok_or(error),
                Either::Right((None, original)) => original.await,
            }
        })
    }

    async fn try_names(
        &self,
        names: &[Candidate],
        servers: &[usize],
        wanted: Wanted,
        stalls: mpsc::UnboundedSender<Stall>,
    ) -> Result<Found<'_>, NetError> {
        let mut error = None;
        let mut late = Vec::new();
        let mut skips_suffixes = false;
        for (position, Candidate { name, is_as_given }) in names.iter().enumerate() {
            if skips_suffixes && !is_as_given {
                continue;
            }

            let stalls = stalls.downgrade();
            let report = move |server| {
                // A query can outlive its search, which then needs no backup.
                let _ = stalls.upgrade().map(|it| it.send(Stall { name: position, server }));
            };
            let result = match wanted {
                Wanted::Services => {
                    let query = self.query(name, RecordType::SRV, servers, report);
                    query.await.map(|records| Found { records, pending: None })
                }
                Wanted::Addresses => {
                    let v4 = self.query(name, RecordType::A, servers, report);
                    // A backup search would repeat the A query, and could overrule this server's
                    // denial with another cluster's address.
                    let v6 = self.query(name, RecordType::AAAA, servers, |_| {});
                    either_version(v4, v6, &mut late).await
                }
            };
            let miss = match result {
                Ok(found) => return Ok(found),
                Err(miss) => miss,
            };
            skips_suffixes |= !miss.allows_next_suffix && !is_as_given;
            error = Some(most_important(error, miss.error));
        }

        for query in late {
            match query.await {
                Ok(records) => return Ok(Found { records, pending: None }),
                Err(miss) => error = Some(most_important(error, miss.error)),
            }
        }
        Err(error.unwrap_or(NetError::NoConnections))
    }

    /// Asks the servers in order, until one returns records or denies that there are any.
    fn query<'a>(
        &'a self,
        name: &Name,
        kind: RecordType,
        servers: &[usize],
        report_stall: impl Fn(usize) + Send + 'a,
    ) -> Query<'a> {
        let name = name.clone();
        let servers = servers.to_vec();
        Box::pin(async move {
            let started = Instant::now();
            let mut failure = None;
            let mut allows_next_suffix = false;
            for server in servers {
                // Even after a silent server, the next one gets enough time to deny the name.
                let left = self.name_timeout().saturating_sub(started.elapsed());
                let limit = left.max(self.max_silence());
                let mut response = pin!(self.ask(server, &name, kind, limit));
                let response = match timeout(self.max_silence(), &mut response).await {
                    Ok(response) => response,
                    Err(_) => {
                        report_stall(server);
                        response.await
                    }
                };
                let error = match response {
                    Ok(records) => return Ok(records),
                    Err(error) => error,
                };

                let is_denial = is_unknown(&error);
                allows_next_suffix |=
                    is_denial || response_code(&error) == Some(ResponseCode::ServFail);
                failure = Some(most_important(failure, error));
                if is_denial {
                    break;
                }
            }
            Err(Miss { error: failure.unwrap_or(NetError::NoConnections), allows_next_suffix })
        })
    }

    /// Asks one server, and retries after a failure or a quarter of the lookup's time. Earlier
    /// attempts keep running within [`MAX_OVERLAPS`], because the server may just be slow.
    async fn ask(
        &self,
        server: usize,
        name: &Name,
        kind: RecordType,
        limit: Duration,
    ) -> Result<Vec<RData>, NetError> {
        let started = Instant::now();
        let mut attempts = (0..ATTEMPTS).map(|n| self.servers[server].query(name.clone(), kind, n));
        let mut running = FuturesUnordered::new();
        let mut overlap = None;
        let mut failure = NetError::Timeout;
        loop {
            let left = limit.saturating_sub(started.elapsed());
            if left.is_zero() {
                return Err(failure);
            }

            if !running.is_empty() && overlap.is_none() {
                overlap = self.overlaps.try_acquire().ok();
            }
            if let Some(attempt) = attempts.next() {
                if overlap.is_none() {
                    running.clear();
                }
                running.push(attempt);
            }

            match timeout(left.min(self.timeout / 4), running.next()).await {
                Ok(Some(Err(NetError::Timeout))) | Err(_) => {}
                Ok(Some(Err(error))) if !is_unknown(&error) => failure = error,
                Ok(Some(response)) => return response,
                Ok(None) => return Err(failure),
            }
        }
    }

    /// Returns how long the servers may take for one name, plus `max_silence` for each that comes
    /// after the deadline. This still leaves some of the lookup's time for the name as given.
    fn name_timeout(&self) -> Duration {
        self.timeout / 4 * 3
    }

    /// Returns how long a dead server delays a lookup: 1 s with two servers and the default
    /// timeout.
    fn max_silence(&self) -> Duration {
        self.timeout / 5 / self.server_count().max(2)
    }

    fn server_count(&self) -> u32 {
        u32::try_from(self.servers.len()).unwrap_or(u32::MAX)
    }
}

/// Waits until either query has records. If neither does, the A query decides how to continue, and
/// an AAAA query that outlasts its grace period is added to `late`.
async fn either_version<'a>(
    v4: Query<'a>,
    v6: Query<'a>,
    late: &mut Vec<Query<'a>>,
) -> Result<Found<'a>, Miss> {
    let started = Instant::now();
    let (v4_miss, v6_miss) = match select(v4, v6).await {
        Either::Left((Ok(records), other)) | Either::Right((Ok(records), other)) => {
            return Ok(Found { records, pending: Some(other) });
        }
        Either::Right((Err(v6_miss), v4)) => match v4.await {
            Ok(records) => return Ok(Found { records, pending: None }),
            Err(v4_miss) => (v4_miss, v6_miss),
        },
        Either::Left((Err(v4_miss), mut v6)) => {
            let wait = match response_code(&v4_miss.error) {
                Some(ResponseCode::NXDomain) => NXDOMAIN_GRACE,
                Some(_) => grace(started.elapsed()),
                None => MIN_GRACE,
            };
            match timeout(wait, &mut v6).await {
                Ok(Ok(records)) => return Ok(Found { records, pending: None }),
                Ok(Err(v6_miss)) => (v4_miss, v6_miss),
                Err(_) => {
                    late.push(v6);
                    return Err(v4_miss);
                }
            }
        }
    };
    Err(Miss { error: most_important(Some(v4_miss.error), v6_miss.error), ..v4_miss })
}

/// Prefers the first failure, because a denial may only come from a wrong suffix or a fallback
/// server.
fn most_important(earlier: Option<NetError>, later: NetError) -> NetError {
    earlier.filter(|error| !is_unknown(error)).unwrap_or(later)
}
