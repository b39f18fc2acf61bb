//! Peers whose keys differ from this node's.
//!
//! A restarted host has stale keys for a few round trips, which is harmless. The log and `health`
//! only report a mismatch if a key transfer doesn't resolve it in time.
//!
//! The delay is half of `protocol.stream_timeout`, and applies only with a join key or a keyring
//! file. A rejected join is always reported immediately.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_transport::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::layers::{LayerError, Layers};

/// The limit for queued mismatches, for remembered ones, and for delayed warnings.
const MAX_PEERS: usize = 16;
/// The minimum time between two comparisons with one peer.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long a mismatch counts for `health` and `explain`.
const MAX_AGE: Duration = Duration::from_secs(120);

/// The evidence for different keys.
#[derive(PartialEq)]
pub(crate) enum Mismatch {
    /// No key opens a packet from this address. Any host may have sent it.
    Packet(SocketAddr),
    /// The peer could not open a stream of this node, or has reported that it lacks the primary
    /// key.
    Rejected(Peer),
    /// No evidence: this seed is no member, and may have missed a rotation.
    AbsentSeed(Peer),
}

/// A member or seed that has recently had a mismatch.
struct Recent {
    addr: SocketAddr,
    first_at: Instant,
    last_at: Instant,
}

/// A warning about data that no key has opened.
struct Warning {
    from: SocketAddr,
    what: &'static str,
    due_at: Instant,
}

/// A short queue of mismatches, and the members and seeds that have recently had one.
#[derive(Default)]
pub(crate) struct Mismatches {
    /// The time after which a mismatch is reported.
    repair_time: Duration,
    queued: Mutex<VecDeque<Mismatch>>,
    added: Notify,
    recent: Mutex<VecDeque<Recent>>,
    warnings: Mutex<VecDeque<Warning>>,
    warning_added: Notify,
}

impl Mismatches {
    pub(super) fn new(repair_time: Duration) -> Self {
        Self { repair_time, ..Self::default() }
    }

    /// Queues a mismatch if there is room. A lasting mismatch occurs again.
    pub(crate) fn push(&self, mismatch: Mismatch) {
        let mut queued = lock(&self.queued);
        if queued.len() < MAX_PEERS && !queued.contains(&mismatch) {
            queued.push_back(mismatch);
            self.added.notify_one();
        }
    }

    pub(crate) async fn next(&self) -> Mismatch {
        loop {
            if let Some(mismatch) = lock(&self.queued).pop_front() {
                return mismatch;
            }
            self.added.notified().await;
        }
    }

    /// Stores the mismatch of a member or seed. Returns `false` if it has just had one.
    pub(crate) fn remember(&self, addr: SocketAddr) -> bool {
        let now = Instant::now();
        let mut recent = lock(&self.recent);
        let first_at = match recent.iter().find(|it| it.addr == addr) {
            Some(earlier) if now - earlier.last_at < RETRY_AFTER => return false,
            Some(earlier) if now - earlier.last_at < MAX_AGE => earlier.first_at,
            _ => now,
        };

        recent.retain(|it| it.addr != addr && now - it.last_at < MAX_AGE);
        if recent.len() == MAX_PEERS {
            // The newest entry gives way. Otherwise none would last at a node that differs from
            // many members.
            recent.pop_front();
        }
        recent.push_front(Recent { addr, first_at, last_at: now });
        true
    }

    /// Returns the addresses with a recent mismatch that was not resolved in time, the latest
    /// first.
    pub(crate) fn lasting(&self) -> Vec<SocketAddr> {
        let is_lasting = |it: &&Recent| {
            it.first_at.elapsed() >= self.repair_time && it.last_at.elapsed() < MAX_AGE
        };
        lock(&self.recent).iter().filter(is_lasting).map(|it| it.addr).collect()
    }

    /// Drops the mismatches with these addresses, after a transfer of a key. A lasting mismatch
    /// occurs again.
    pub(super) fn resolve(&self, is_resolved: impl Fn(SocketAddr) -> bool) {
        lock(&self.queued).retain(|it| !matches!(it, Mismatch::Packet(from) if is_resolved(*from)));
        lock(&self.recent).retain(|it| !is_resolved(it.addr));
        lock(&self.warnings).retain(|it| !is_resolved(it.from));
    }

    /// Warns of data that no key has opened, unless the mismatch is resolved in time.
    pub(crate) fn warn(&self, layers: &Layers, from: SocketAddr, what: &'static str) {
        if self.repair_time.is_zero() {
            return layers.warn(from, what, &LayerError::WrongKey);
        }

        let mut warnings = lock(&self.warnings);
        let is_new = warnings.iter().all(|it| it.from.ip() != from.ip());
        // The rate limit of the log would suppress further warnings anyway.
        if is_new && warnings.len() < MAX_PEERS {
            warnings.push_back(Warning { from, what, due_at: Instant::now() + self.repair_time });
            self.warning_added.notify_one();
        }
    }

    /// Logs the delayed warnings, until the future is dropped.
    pub(super) async fn warn_of_lasting(&self, layers: &Layers) {
        loop {
            let next = lock(&self.warnings).front().map(|it| it.due_at);
            match next {
                Some(due_at) => sleep_until(due_at).await,
                None => self.warning_added.notified().await,
            }

            let mut warnings = lock(&self.warnings);
            let due = warnings.partition_point(|it| it.due_at <= Instant::now());
            for warning in warnings.drain(..due) {
                layers.warn(warning.from, warning.what, &LayerError::WrongKey);
            }
        }
    }
}
