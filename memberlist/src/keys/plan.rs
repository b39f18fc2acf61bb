//! Schedules when a node [spreads](super::spread) its key history.

use std::sync::Mutex;
use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_transport::lock;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(600);
/// The delay after a sign that this node or a member was absent.
const DELAY_AFTER_RETURN: Duration = Duration::from_secs(10);
/// The number of members to which a node forwards an update about its own keys.
const FANOUT: u8 = 3;

/// When the next exchange starts, and with which peer.
pub(crate) struct Plan {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    at: Instant,
    delay: Duration,
    peer: Option<Peer>,
    forwards: u8,
    has_exchanged: bool,
    rng: StdRng,
}

impl Plan {
    pub(super) fn new(rng: StdRng) -> Self {
        let delay = MAX_DELAY;
        let at = Instant::now() + delay;
        let state = State { at, delay, peer: None, forwards: 0, has_exchanged: false, rng };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }

    pub(crate) fn note_push_pull(&self, peer: &Peer) {
        lock(&self.state).peer = Some(peer.clone());
        self.hasten(Duration::ZERO);
    }

    /// Call this when a member joins, or this node refutes its own failure.
    pub(crate) fn note_return(&self) {
        self.hasten(DELAY_AFTER_RETURN);
    }

    /// Returns a random one of these peers.
    pub(super) fn choose<'a, P>(&self, peers: &'a [P]) -> Option<&'a P> {
        peers.choose(&mut lock(&self.state).rng)
    }

    /// Returns a random part of this time.
    pub(crate) fn part_of(&self, time: Duration) -> Duration {
        time.mul_f64(lock(&self.state).rng.random())
    }

    /// Records that the history of another node has arrived.
    pub(super) fn note_exchange(&self) {
        lock(&self.state).has_exchanged = true;
    }

    /// Plans the forwarding of an update about this node's keys.
    pub(super) fn note_update(&self) {
        lock(&self.state).forwards = FANOUT;
        self.hasten(MIN_DELAY);
    }

    pub(crate) fn has_exchanged(&self) -> bool {
        lock(&self.state).has_exchanged
    }

    /// Returns whether an update waits for further receivers, and counts one of them.
    pub(super) fn take_forward(&self) -> bool {
        let mut state = lock(&self.state);
        let has_forward = state.forwards > 0;
        state.forwards = state.forwards.saturating_sub(1);
        has_forward
    }

    fn hasten(&self, delay: Duration) {
        let mut state = lock(&self.state);
        state.delay = state.delay.min(delay);
        let at = Instant::now() + delay;
        if at < state.at {
            state.at = at;
            self.changed.notify_one();
        }
    }

    /// Waits for the time of the next exchange, and returns the peer of the last push/pull, if
    /// there was one.
    pub(super) async fn next(&self) -> Option<Peer> {
        loop {
            let at = lock(&self.state).at;
            if timeout_at(at, self.changed.notified()).await.is_err() {
                break;
            }
        }
        let mut state = lock(&self.state);
        state.delay = (state.delay * 2).clamp(MIN_DELAY, MAX_DELAY);
        state.at = Instant::now() + state.delay;
        state.peer.take()
    }
}
