//! Peers whose keys differ from this node's.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_transport::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The limit for queued mismatches, and for remembered ones.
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
    /// The peer could not open a stream of this node, or has reported that it lacks the primary key.
    Rejected(Peer),
    /// No evidence: this seed is no member, and may have missed a rotation.
    AbsentSeed(Peer),
}

/// A short queue of mismatches, and the members and seeds that have recently had one.
#[derive(Default)]
pub(crate) struct Mismatches {
    queued: Mutex<VecDeque<Mismatch>>,
    added: Notify,
    recent: Mutex<VecDeque<(SocketAddr, Instant)>>,
}

impl Mismatches {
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
    pub(crate) fn remember(&self, peer: SocketAddr) -> bool {
        let mut recent = lock(&self.recent);
        if recent.iter().any(|(addr, at)| *addr == peer && at.elapsed() < RETRY_AFTER) {
            return false;
        }
        recent.retain(|(addr, _)| *addr != peer);
        recent.push_front((peer, Instant::now()));
        recent.truncate(MAX_PEERS);
        true
    }

    /// Returns the addresses with a recent mismatch, the latest first.
    pub(crate) fn recent(&self) -> Vec<SocketAddr> {
        lock(&self.recent)
            .iter()
            .filter(|(_, at)| at.elapsed() < MAX_AGE)
            .map(|(addr, _)| *addr)
            .collect()
    }
}
