//! Queries one name and record type, with retries and failover between servers.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, timeout};

use super::{Plan, Search};
use crate::seeds::dns::servers::{ATTEMPTS, is_unknown, response_code};

/// How many queries may retry while an earlier attempt is pending. Each attempt holds up to three
/// sockets, so hundreds of unanswered SRV targets could otherwise exhaust the file descriptors.
pub(super) const MAX_OVERLAPS: usize = 8;

pub(super) type Query<'a> = BoxFuture<'a, Result<Vec<RData>, Miss>>;

/// A failed query.
pub(super) struct Miss {
    pub(super) error: NetError,
    pub(super) allows_next_suffix: bool,
}

impl Search {
    /// Asks the servers in order for the plan's first name, until one returns records or denies
    /// that there are any. If a server is slow to do so, `backups` gets the plan without it.
    pub(super) fn query(
        &self,
        plan: Plan,
        kind: RecordType,
        backups: UnboundedSender<Plan>,
    ) -> Query<'_> {
        Box::pin(async move {
            let started = Instant::now();
            let mut failure = None;
            let mut allows_next_suffix = false;
            for &server in &plan.servers {
                // Even after a silent server, the next one gets enough time to deny the name.
                let left = self.name_timeout().saturating_sub(started.elapsed());
                let limit = left.max(self.max_silence());
                let mut response = pin!(self.ask(server, &plan.first.name, kind, limit));
                let response = match timeout(self.max_silence(), &mut response).await {
                    Ok(response) => response,
                    Err(_) => {
                        // A query can outlive its search, which then needs no backup.
                        let _ = backups.send(plan.without(server));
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

/// Prefers the first failure, because a denial may only come from a wrong suffix or a fallback
/// server.
pub(super) fn most_important(earlier: Option<NetError>, later: NetError) -> NetError {
    earlier.filter(|error| !is_unknown(error)).unwrap_or(later)
}
