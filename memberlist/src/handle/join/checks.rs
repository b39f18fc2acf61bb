//! Resolves the seeds for the periodic checks, and for key management.
//!
//! The state machine decides which of their addresses to contact.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use memberlist_protocol::{Peer, SeedSchedule, Shown};
use memberlist_transport::lock;
use tokio::time::{Instant, sleep, sleep_until};

use super::{MAX_SILENCE, read_seed};
use crate::error::{Closed, SeedError};
use crate::events::hub::Hub;
use crate::exchange::shared::Shared;
use crate::handle::Inner;
use crate::keys::Seeds;
use crate::log::macros::debug;
use crate::seeds::address::is_own_alias;
use crate::seeds::resolve::Resolver;

/// Checks the seeds until the node ends. A seed whose lookup is slow gets a later check of its own.
pub(super) async fn check_periodically(
    node: Weak<Inner>,
    seeds: Vec<String>,
    mut schedule: SeedSchedule,
) {
    // The node itself is only borrowed briefly, because a slow lookup must not keep it alive.
    let Some(inner) = node.upgrade() else { return };
    let resolver = &*Arc::clone(&inner.resolver);
    let shared = &*Arc::clone(&inner.shared);
    let port = inner.config.default_port;
    drop(inner);

    let mut idle: BTreeSet<&str> = seeds.iter().map(String::as_str).collect();
    let mut lookups = FuturesUnordered::new();
    let mut next_turn = Instant::now() + schedule.next_delay();
    loop {
        tokio::select! {
            biased;
            Some(first) = lookups.next() => {
                // Seeds that resolve at about the same time share one check's limit of contacts.
                let others = lookups.by_ref().take_until(sleep(MAX_SILENCE));
                let mut ended = vec![first];
                ended.extend(others.collect::<Vec<_>>().await);

                let Some(own_addr) = node.upgrade().map(|it| it.transport.advertise_addr()) else {
                    return;
                };
                let mut peers = Vec::new();
                for (seed, resolved) in ended {
                    idle.insert(seed);
                    peers.extend(in_one_version(resolved, own_addr));
                }
                shared.keys.check_seeds(&peers).await;
                shared.commands.check_seeds(peers).await;
            }
            () = sleep_until(next_turn) => {
                let Ok(is_due) = is_check_due(shared, &mut schedule).await else { return };
                while is_due && let Some(seed) = idle.pop_first() {
                    let lookup = resolve(resolver, &shared.hub, seed, port);
                    lookups.push(lookup.map(move |peers| (seed, peers.unwrap_or_default())));
                }
                next_turn = Instant::now() + schedule.next_delay();
            }
        }
    }
}

async fn is_check_due(shared: &Shared, schedule: &mut SeedSchedule) -> Result<bool, Closed> {
    let members = shared.hub.live_count();
    let is_isolated = shared.commands.call(|machine, now| machine.is_isolated(now)).await?;
    // A lone node retries its seeds anyway. Otherwise only a few members check them in each
    // interval, but an isolated node always does, because the others may all be gone.
    Ok(members > 1 && (schedule.takes_turn(members) || is_isolated))
}

/// Keeps only the addresses in our IP version, unless the seed has none.
///
/// A member advertises a single address, so its other one would look like a separate cluster and
/// trigger a join at every check.
fn in_one_version(mut seed: Vec<Peer>, own_addr: SocketAddr) -> Vec<Peer> {
    let has_own_version = |peer: &Peer| peer.addr.is_ipv4() == own_addr.is_ipv4();
    if seed.iter().any(has_own_version) {
        seed.retain(has_own_version);
    }
    seed
}

/// For an SRV seed, this uses only the first priority group that resolves.
fn resolve<'a>(
    resolver: &'a Resolver,
    hub: &'a Hub,
    seed: &'a str,
    default_port: u16,
) -> BoxFuture<'a, Option<Vec<Peer>>> {
    let lookup = async move {
        let read = read_seed(resolver, seed, default_port).await?;
        let (position, addrs) = read.resolve_from(0, resolver).await?;
        hub.note_seed_lookup(seed, position, &addrs);
        Ok(addrs.into_iter().map(|addr| Peer { addr, name: read.name.clone() }).collect())
    };
    let log = |error: &SeedError| debug!(error = %Shown(error), "could not check a seed");
    Box::pin(async move { lookup.await.inspect_err(log).ok() })
}

impl Seeds for Inner {
    fn resolve(&self) -> BoxFuture<'_, (Vec<Peer>, Vec<String>)> {
        Box::pin(async move {
            let seeds = lock(&self.seed_tasks).current.clone();
            let port = self.config.default_port;
            let lookup = |seed| resolve(&self.resolver, &self.shared.hub, seed, port);
            let results = join_all(seeds.iter().map(String::as_str).map(lookup)).await;

            let mut peers = Vec::new();
            let mut unresolved = Vec::new();
            for (seed, result) in seeds.iter().zip(results) {
                match result {
                    Some(resolved) => peers.extend(resolved),
                    None => unresolved.push(seed.clone()),
                }
            }
            peers.retain(|peer| !is_own_alias(peer.addr, self.transport.advertise_addr()));
            (peers, unresolved)
        })
    }
}
