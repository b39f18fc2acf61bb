//! Joins the seeds whenever the node is alone, and checks them periodically while it has members.
//!
//! The node may start before the other members, or before its seeds' host names resolve, so it
//! retries:
//!
//! - One attempt runs at a time. The backoff between two attempts grows from [`FIRST_BACKOFF`] to
//!   [`Config::seed_retry_interval`](crate::Config::seed_retry_interval).
//! - The first attempt is always made. Later attempts are made only while the node has no other
//!   members, and has not left.
//! - The tasks end with the node, and do not keep the node alive.
//!
//! A second task resolves the seeds for the checks. The state machine decides which of their
//! addresses to contact.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use memberlist_protocol::{NodeState, Peer, SeedSchedule, Shown};
use memberlist_transport::{Backoff, lock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::Instrument;

use crate::error::{JoinError, SeedError, SeedResult};
use crate::events::hub::Hub;
use crate::events::join_failure::JoinFailure;
use crate::handle::Inner;
use crate::handle::join::tasks::SeedTasks;
use crate::handle::join::{Seed, failure, read_seed};
use crate::keys::Seeds;
use crate::log::macros::{debug, info, warn};
use crate::log::node_span;
use crate::seeds::resolve::Resolver;

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// How long seeds can be unreachable before we warn and report it in `health`.
const MAX_QUIET_TIME: Duration = Duration::from_secs(30);
/// How often a running attempt checks for rejections. The delay gives another seed time to admit
/// us.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const HANDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Periodically resolves the seeds, and lets the state machine decide which to contact.
async fn check_periodically(node: Weak<Inner>, seeds: Vec<String>, mut schedule: SeedSchedule) {
    loop {
        sleep(schedule.next_delay()).await;
        let Some(inner) = node.upgrade().filter(|inner| !inner.alive.is_closed()) else {
            return;
        };
        let resolver = Arc::clone(&inner.resolver);
        let shared = Arc::clone(&inner.shared);
        let commands = &shared.commands;
        let port = inner.config.default_port;
        let own_addr = inner.transport.advertise_addr();
        let members = shared.hub.live_count();
        // A slow lookup must not keep the node alive.
        drop(inner);

        let Ok(is_isolated) = commands.call(|machine, now| machine.is_isolated(now)).await else {
            return;
        };
        // `join_while_alone` handles this case.
        if members <= 1 {
            continue;
        }

        // Only a few members check the seeds in each interval. An isolated node always does,
        // because the others may all be gone.
        let has_turn = schedule.takes_turn(members);
        if !has_turn && !is_isolated {
            continue;
        }

        let (resolved, _) = resolve_all(&resolver, &shared.hub, &seeds, port).await;
        let peers: Vec<_> =
            resolved.into_iter().flat_map(|seed| in_one_version(seed, own_addr)).collect();
        shared.keys.check_seeds(&peers).await;
        commands.check_seeds(peers).await;
    }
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

/// Returns each seed's addresses, and the seeds that didn't resolve.
async fn resolve_all(
    resolver: &Resolver,
    hub: &Hub,
    seeds: &[String],
    port: u16,
) -> (Vec<Vec<Peer>>, Vec<String>) {
    let results =
        futures_util::future::join_all(seeds.iter().map(|seed| resolve(resolver, hub, seed, port)))
            .await;
    let mut peers = Vec::new();
    let mut unresolved = Vec::new();
    for (seed, result) in seeds.iter().zip(results) {
        match result {
            Ok(resolved) => peers.push(resolved),
            Err(error) => {
                debug!(error = %Shown(&error), "could not check a seed");
                unresolved.push(seed.clone());
            }
        }
    }
    (peers, unresolved)
}

/// For an SRV seed, this uses only the first priority group that resolves.
fn resolve<'a>(
    resolver: &'a Resolver,
    hub: &'a Hub,
    seed: &'a str,
    default_port: u16,
) -> BoxFuture<'a, Result<Vec<Peer>, SeedError>> {
    Box::pin(async move {
        let Seed { name, host, groups } = read_seed(resolver, seed, default_port).await?;
        let failed = |message| SeedError::Resolve { host, message };
        let mut addrs = Ok(Vec::new());
        for (position, group) in groups.into_iter().enumerate() {
            addrs = resolver.addresses(&group).await;
            if let Ok(addrs) = &addrs {
                hub.note_seed_lookup(seed, position, addrs);
                break;
            }
        }
        Ok(addrs
            .map_err(failed)?
            .into_iter()
            .map(|addr| Peer { addr, name: name.clone() })
            .collect())
    })
}

async fn join_while_alone(
    node: Weak<Inner>,
    seeds: Vec<String>,
    longest: Duration,
    mut rng: StdRng,
) {
    let mut backoff = Backoff::new(FIRST_BACKOFF.min(longest), longest);
    // Make the first attempt even if the node is no longer alone, because the application may be
    // waiting for the results.
    let mut is_first = true;
    let mut attempts = None;
    loop {
        // Drop this before sleeping, so that we don't keep the node alive.
        let Some(node) = node.upgrade().filter(|node| !node.alive.is_closed()) else { return };

        let tries = is_alone(&node) || is_first;
        is_first = false;
        if tries {
            let attempts = attempts.get_or_insert_with(|| Attempts::new(longest));
            tokio::select! {
                biased;
                () = attempts.try_seeds(&node, &seeds) => {}
                () = abandoned(&node) => return,
            }
        } else {
            // If we lose our members later, start again with a short backoff.
            backoff.reset();
        }

        // Only back off while alone. Otherwise the delay is just a polling interval.
        let delay = if is_alone(&node) {
            backoff.next_delay()
        } else {
            attempts = None;
            backoff.peek()
        };
        drop(node);
        // Add jitter, so that nodes that start together don't retry together.
        sleep(delay.mul_f64(rng.random_range(0.75..1.25))).await;
    }
}

/// Waits until the application has dropped its last handle, so that an attempt stuck on an
/// unresponsive seed doesn't keep the port in use.
async fn abandoned(inner: &Arc<Inner>) {
    while Arc::strong_count(inner) > 1 {
        sleep(HANDLE_CHECK_INTERVAL).await;
    }
}

fn is_alone(node: &Inner) -> bool {
    let hub = &node.shared.hub;
    let own = hub.member(&node.shared.context.own);
    own.is_some_and(|own| own.state != NodeState::Left) && hub.live_count() <= 1
}

/// Warning state for the attempts since this node last had other members.
struct Attempts {
    /// Don't report unreachable seeds before this time. They're normal while a cluster starts or a
    /// seed restarts.
    quiet_until: Instant,
    has_warned: bool,
}

impl Attempts {
    fn new(retry_interval: Duration) -> Self {
        Self { quiet_until: Instant::now() + retry_interval.min(MAX_QUIET_TIME), has_warned: false }
    }

    async fn try_seeds(&mut self, node: &Inner, seeds: &[String]) {
        lock(&node.seed_tasks).attempts.clear();
        let joined = tokio::select! {
            biased;
            joined = node.join_all(seeds.to_vec(), true) => joined,
            never = self.report_early_rejection(node) => match never {},
        };
        if let Err(error) = &joined {
            debug!(error = %Shown(error), "could not join any seed; this node retries");
        }
        // Any other error means that the node was shut down.
        let (Ok(results) | Err(JoinError::NoneReached(results))) = joined else { return };

        // A join also succeeds if we only reached ourselves, as a cluster's first node does.
        let joined = results.iter().filter(|seed| seed.is_joined()).count();
        if is_alone(node) {
            self.report_failure(node, seeds, &results);
        } else if joined > 0 {
            info!(
                seeds = joined,
                members = node.shared.hub.live_count(),
                "joined the cluster through the seeds"
            );
        }

        lock(&node.seed_tasks).results = Some(results);
        node.seed_results_changed.notify_waiters();
    }

    /// Reports a rejection without waiting for unresponsive seeds to time out.
    async fn report_early_rejection(&mut self, node: &Inner) -> Infallible {
        while !self.has_warned {
            sleep(REJECTION_CHECK_INTERVAL).await;
            let tasks = lock(&node.seed_tasks);
            let urgent =
                failure::rejection(tasks.attempts.iter().filter(|it| !failure::has_left(it)));
            let is_urgent = urgent.is_some();
            let rejection = urgent.or_else(|| failure::rejection(&tasks.attempts));
            drop(tasks);

            if rejection.is_some() {
                node.shared.hub.note_join_failure(|failure| failure.rejection = rejection);
            }
            // Seeds leave in every rollout, so only warn about that if all the others fail too.
            if is_urgent {
                self.warn(&node.shared.hub);
            }
        }
        std::future::pending().await
    }

    fn report_failure(&mut self, node: &Inner, seeds: &[String], results: &[SeedResult]) {
        let hub = &node.shared.hub;
        let is_lasting = Instant::now() >= self.quiet_until;
        let mut finding = failure::invalid_seeds(seeds, node.config.default_port);
        if finding.is_none() && is_lasting {
            let own_addr = node.transport.advertise_addr();
            finding =
                hub.with_left_seeds(|left| failure::unreachable_seeds(results, own_addr, left));
        }

        hub.note_join_failure(|failure| failure.of_seeds = finding);
        // Warn only once during the quick initial retries.
        if is_lasting || !self.has_warned {
            self.warn(hub);
        }
    }

    fn warn(&mut self, hub: &Hub) {
        if let Some(error) = hub.join_failure() {
            warn!(%error, "could not join any seed; this node is alone and retries");
            self.has_warned = true;
        }
    }
}

impl Seeds for Inner {
    fn resolve(&self) -> BoxFuture<'_, (Vec<Peer>, Vec<String>)> {
        Box::pin(async move {
            let seeds = lock(&self.seed_tasks).current.clone();
            let port = self.config.default_port;
            let (resolved, unresolved) =
                resolve_all(&self.resolver, &self.shared.hub, &seeds, port).await;
            (resolved.concat(), unresolved)
        })
    }
}

impl Inner {
    /// Replaces the seeds, and restarts the tasks that use them.
    pub(crate) fn use_seeds(self: &Arc<Self>, seeds: Vec<String>) {
        let mut running = lock(&self.seed_tasks);
        let SeedTasks { current, results, attempts, tasks, rng, runtime } = &mut *running;
        current.clone_from(&seeds);
        // Dropping the old set aborts its tasks.
        *tasks = JoinSet::new();
        // Without seeds there will be no attempt, so don't make `seed_results` wait for one.
        *results = if seeds.is_empty() { Some(Vec::new()) } else { None };
        attempts.clear();
        self.shared.hub.note_join_failure(|failure| *failure = JoinFailure::default());
        self.shared.hub.with_left_seeds(|left| left.keep_only(&seeds));
        self.seed_results_changed.notify_waiters();
        if seeds.is_empty() {
            return;
        }

        let span = node_span(&self.shared.context.own);
        if !self.config.seed_check_interval.is_zero() {
            let schedule = SeedSchedule::new(self.config.seed_check_interval, rng.random());
            let task = check_periodically(Arc::downgrade(self), seeds.clone(), schedule);
            let task = self.shared.supervisor.watch("seed checks", task.boxed());
            tasks.spawn_on(task.instrument(span.clone()), runtime);
        }

        let rng = StdRng::seed_from_u64(rng.random());
        let task =
            join_while_alone(Arc::downgrade(self), seeds, self.config.seed_retry_interval, rng);
        let task = self.shared.supervisor.watch("joining the seeds", task.boxed());
        tasks.spawn_on(task.instrument(span), runtime);
    }
}
