//! Joins a cluster through seeds: when the application calls `join`, or automatically in
//! [`bootstrap`].
//!
//! A host name may resolve to every member of a large cluster, and each contact transfers the whole
//! state. We therefore start with a few addresses, and skip the members listed in their responses.
//! Nodes that start together may have formed separate clusters, so to merge those we keep
//! contacting the remaining addresses until several consecutive responses come from known members.

mod bootstrap;
mod checks;
pub(super) mod failure;
mod progress;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, FuturesUnordered, StreamExt, TryStreamExt};
use memberlist_protocol::{Finding, Member, NodeId, Peer};
use memberlist_transport::lock;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::command::Command;
use crate::driver::own_address::check_address;
use crate::error::{Attempt, Closed, JoinError, SeedError, SeedResult};
use crate::handle::Inner;
use crate::seeds::address::{JoinAddress, split_lists};
use crate::seeds::resolve::Resolver;
use crate::seeds::target::Target;

/// How many addresses are contacted concurrently per host name.
const CONTACTS_AT_ONCE: usize = 3;
/// How long to wait for a response before trying [`CONTACTS_AT_ONCE`] more addresses, so that
/// unresponsive ones delay a join only briefly.
const MAX_SILENCE: Duration = Duration::from_millis(500);

/// A parsed seed. If it names a service, the SRV records are already resolved to targets.
struct Seed {
    name: Option<NodeId>,
    host: String,
    /// At least one, in priority order. Later groups are fallbacks.
    groups: Vec<Vec<Target>>,
}

impl Seed {
    /// Returns the position and addresses of the first group that resolves, starting at `start`.
    ///
    /// If that group fails, all later ones are looked up at once, because each could take as long.
    async fn resolve_from(
        &self,
        start: usize,
        resolver: &Resolver,
    ) -> Result<(usize, Vec<SocketAddr>), SeedError> {
        let message = match resolver.addresses(&self.groups[start]).await {
            Ok(addrs) => return Ok((start, addrs)),
            Err(message) => message,
        };

        let later = self.groups[start + 1..].iter().map(|group| resolver.addresses(group));
        let mut later = later.collect::<FuturesOrdered<_>>().enumerate();
        while let Some((skipped, result)) = later.next().await {
            if let Ok(addrs) = result {
                return Ok((start + 1 + skipped, addrs));
            }
        }

        // If an SRV group has a single target, name that host in the error.
        let host = match &*self.groups[start] {
            [target] => target.host.clone(),
            _ => self.host.clone(),
        };
        Err(SeedError::Resolve { host, message })
    }
}

async fn read_seed(resolver: &Resolver, seed: &str, default_port: u16) -> Result<Seed, SeedError> {
    let (address, name) = parse_seed(seed, default_port)?;
    let host = address.host().to_owned();
    match resolver.targets(&address).await {
        Ok(groups) => Ok(Seed { name, host, groups }),
        Err(message) => Err(SeedError::Resolve { host, message }),
    }
}

struct Contact {
    attempt: Attempt,
    /// Whether we already knew the member that responded.
    was_known: bool,
}

impl Inner {
    pub(super) fn join(
        &self,
        seeds: &[String],
    ) -> BoxFuture<'_, Result<Vec<SeedResult>, JoinError>> {
        let seeds = split_lists(seeds);
        Box::pin(async move {
            self.check_open()?;
            // Our address may have just changed, and the join must announce the current one.
            check_address(&*self.transport, &self.shared.commands).await?;

            if seeds.is_empty() {
                return Err(JoinError::NoSeeds);
            }

            let joins = seeds.into_iter().map(|seed| self.join_seed(seed, false));
            // Don't wait for a slow name lookup after shutdown.
            let results: Vec<SeedResult> = tokio::select! {
                biased;
                results = joins.collect::<FuturesOrdered<_>>().try_collect() => results?,
                () = self.alive.closed() => return Err(Closed.into()),
            };

            self.note_rejection(&results);
            if results.iter().any(SeedResult::is_joined) {
                Ok(results)
            } else {
                Err(JoinError::NoneReached(results))
            }
        })
    }

    /// Reports a rejection in `health`, unless another seed admitted us.
    fn note_rejection(&self, results: &[SeedResult]) {
        let attempts = || results.iter().flat_map(|seed| &seed.attempts);
        let rejection =
            if attempts().any(reached_a_member) { None } else { self.rejection(attempts()) };
        self.shared.hub.note_join_failure(|failure| failure.rejection = rejection);
    }

    fn rejection<'a>(&self, attempts: impl IntoIterator<Item = &'a Attempt>) -> Option<Finding> {
        let was_member = self.shared.hub.first_peer_at().is_some();
        let mut causes = attempts.into_iter().filter_map(|it| failure::obstacle(it, was_member));
        let rejection = causes.find(|error| error.is_rejection())?;
        Some(Finding::JoinRejected(rejection.to_string().into()))
    }

    /// An `automatic` join never undoes a leave.
    async fn join_seed(&self, seed: String, automatic: bool) -> Result<SeedResult, Closed> {
        let mut attempts = Vec::new();
        let read = match read_seed(&self.resolver, &seed, self.config.default_port).await {
            Ok(read) => read,
            Err(error) => return Ok(SeedResult { seed, attempts, error: Some(error) }),
        };

        let mut error = None;
        let mut next = 0;
        // Later groups are only fallbacks.
        while next < read.groups.len() && !attempts.iter().any(reached_a_member) {
            let (position, addrs) = match read.resolve_from(next, &self.resolver).await {
                Ok(resolved) => resolved,
                Err(failed) => {
                    error = Some(failed);
                    break;
                }
            };
            if automatic {
                self.shared.hub.note_seed_lookup(&seed, position, &addrs);
                lock(&self.seed_tasks).resolved_at.get_or_insert_with(Instant::now);
            }
            attempts.extend(self.join_any(addrs, read.name.as_ref(), automatic).await?);
            next = position + 1;
        }

        // Contacts finish in random order, so sort them for a stable result.
        attempts.sort_by_key(|attempt| attempt.addr);
        // A failed lookup only matters if no other group resolved.
        let error = if attempts.is_empty() { error } else { None };
        Ok(SeedResult { seed, attempts, error })
    }

    /// Joins through one host name's addresses, in the given order.
    ///
    /// Once a member responds, known members' addresses are skipped. A dual-stack member or one
    /// behind NAT may advertise an address that the name doesn't resolve to, so the join also ends
    /// after [`CONTACTS_AT_ONCE`] consecutive responses from known members.
    async fn join_any(
        &self,
        addrs: Vec<SocketAddr>,
        name: Option<&NodeId>,
        automatic: bool,
    ) -> Result<Vec<Attempt>, Closed> {
        let mut waiting = addrs.into_iter();
        let mut running = FuturesUnordered::new();
        let mut attempts = Vec::new();
        let max = self.config.join_concurrency;
        let mut limit = CONTACTS_AT_ONCE.min(max);
        let mut joined = false;
        let mut known_in_a_row = 0;
        loop {
            // A named seed identifies a single node, so one response is enough.
            let complete = joined && (known_in_a_row >= CONTACTS_AT_ONCE || name.is_some());
            while running.len() < limit && !complete {
                let known = self.shared.hub.members();
                let is_member = |addr| known.iter().any(|m| m.state.is_live() && m.addr() == addr);
                // `find` discards the addresses that it skips.
                let is_wanted = |addr: &SocketAddr| !joined || !is_member(*addr);
                let Some(addr) = waiting.find(is_wanted) else { break };
                running.push(self.contact(addr, name.cloned(), known, automatic));
            }

            let ended = tokio::select! {
                // After a process stall, both branches may be ready. Prefer the response.
                biased;
                ended = running.next() => ended,
                () = sleep(MAX_SILENCE) => {
                    limit = (running.len() + CONTACTS_AT_ONCE).min(max);
                    continue;
                }
            };

            // Nothing is running, so we're done or out of addresses.
            let Some(Contact { attempt, was_known }) = ended.transpose()? else {
                return Ok(attempts);
            };
            if reached_a_member(&attempt) {
                joined = true;
                known_in_a_row = if was_known { known_in_a_row + 1 } else { 0 };
            }
            attempts.push(attempt);
        }
    }

    async fn contact(
        &self,
        addr: SocketAddr,
        name: Option<NodeId>,
        known: Arc<[Member]>,
        automatic: bool,
    ) -> Result<Contact, Closed> {
        // The semaphore is never closed.
        let _permit = self.join_permits.acquire().await.map_err(|_| Closed)?;
        // Dropping `_alive` cancels the join.
        let (_alive, cancelled) = oneshot::channel();
        let peer = Peer { addr, name };
        // Hold this until the attempt is recorded, so that a readiness check sees one of the two.
        let is_other = addr != self.transport.advertise_addr();
        let response =
            if is_other { self.shared.join_responses.watch(addr) } else { Arc::default() };
        let answer = self
            .shared
            .commands
            .ask(|reply| Command::Join { peer, automatic, cancelled, reply })
            .await?;

        let by = answer.as_ref().ok().and_then(|answered| answered.by.as_ref());
        if let Some(member) = by {
            self.shared.hub.with_left_seeds(|left| left.note_answer(addr, member));
        }

        let is_own = by == Some(&self.shared.context.own);
        let was_known =
            by.is_some_and(|by| known.iter().any(|m| m.state.is_live() && m.id() == by));
        let result = answer.map(|answered| answered.records);
        let attempt = Attempt { addr, result, is_own, has_response: response.load(Relaxed) };
        if automatic {
            let attempts = &mut lock(&self.seed_tasks).attempts;
            attempts.retain(|former| former.addr != addr);
            attempts.push(attempt.clone());
        }
        Ok(Contact { attempt, was_known })
    }
}

pub(crate) fn parse_seed(
    seed: &str,
    default_port: u16,
) -> Result<(JoinAddress, Option<NodeId>), SeedError> {
    let address = JoinAddress::parse(seed, default_port)?;
    let name = address.name().map(NodeId::new).transpose()?;
    Ok((address, name))
}

fn reached_a_member(attempt: &Attempt) -> bool {
    attempt.result.is_ok() && !attempt.is_own
}
