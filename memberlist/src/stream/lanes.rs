//! The streams over which this node sends reliable messages, and requests to members of releases up to 0.1.2.
//!
//! At most [`LANES`] messages to one peer are on their way, and further ones wait here. So a slow application at the
//! peer leaves streams for the protocol, and a burst causes few handshakes.
//!
//! After its receipt, a stream waits for the next message. Each stream carries one message at a time, on a connection of its
//! own. So a large message delays neither other messages nor probes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use memberlist_protocol::{ExchangeError, Peer};
use memberlist_transport::{ReadWrite, Transport, descriptors, lock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;

/// Half of the streams that a QUIC connection allows by default.
pub(crate) const LANES: usize = 32;
/// How long the sender keeps an unused stream.
pub(crate) const MAX_IDLE: Duration = Duration::from_secs(10);
/// How long a stream is reused. This is less than the default `stream_timeout` of the transports, and limits the use of an
/// expired certificate.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(60);
/// The number of unused streams to all peers together. The process's limit of [`descriptors`] may allow fewer.
const MAX_KEPT: usize = 256;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A stream for one reliable message or request at a time.
pub(crate) struct Lane<S> {
    pub(crate) channel: Channel<S>,
    opened_at: Instant,
    used_at: Instant,
    /// This node's address at the start. After a change, the connection may be lost without an error.
    own_addr: SocketAddr,
}

impl<S> Lane<S> {
    pub(crate) fn new(channel: Channel<S>, own_addr: SocketAddr) -> Box<Self> {
        let now = Instant::now();
        Box::new(Self { channel, opened_at: now, used_at: now, own_addr })
    }

    fn is_expired(&self, now: Instant) -> bool {
        now >= (self.used_at + MAX_IDLE).min(self.opened_at + MAX_AGE)
    }
}

struct PeerLanes<S> {
    turns: Arc<Semaphore>,
    /// The stream that was used last is at the end.
    #[allow(clippy::vec_box, reason = "a stream moves in and out for each message")]
    kept: Vec<Box<Lane<S>>>,
}

struct State<S> {
    /// The order decides when the streams close, so it must be the same in each run of a test.
    peers: BTreeMap<Peer, PeerLanes<S>>,
    kept: usize,
    /// The task that runs while there are peers.
    sweeper: JoinSet<()>,
}

/// The lanes to all peers.
pub(crate) struct Lanes<S>(Arc<Mutex<State<S>>>);

impl<S: ReadWrite + 'static> Lanes<S> {
    pub(crate) fn new() -> Self {
        let state = State { peers: BTreeMap::new(), kept: 0, sweeper: JoinSet::new() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Waits until a message to this peer may start. Returns `None` after [`release`](Self::release).
    pub(crate) async fn wait_for_turn(&self, peer: &Peer) -> Option<OwnedSemaphorePermit> {
        let turns = {
            let mut state = lock(&self.0);
            if state.peers.is_empty() {
                state.sweeper = JoinSet::new();
                state.sweeper.spawn(sweep(Arc::downgrade(&self.0)));
            }
            let new = || PeerLanes { turns: Arc::new(Semaphore::new(LANES)), kept: Vec::new() };
            Arc::clone(&state.peers.entry(peer.clone()).or_insert_with(new).turns)
        };
        turns.acquire_owned().await.ok()
    }

    /// Starts all waiting messages to a peer that does not answer. Otherwise their timeouts would add up.
    pub(crate) fn release(&self, peer: &Peer) {
        if let Some(lanes) = lock(&self.0).peers.get_mut(peer) {
            std::mem::replace(&mut lanes.turns, Arc::new(Semaphore::new(LANES))).close();
        }
    }

    /// Returns an unused stream to this peer if `may_reuse` allows that, or else a new one.
    pub(crate) async fn take_or_open(
        &self,
        transport: &impl Transport<Stream = S>,
        context: &StreamContext,
        peer: &Peer,
        may_reuse: bool,
    ) -> Result<Box<Lane<S>>, ExchangeError> {
        if let Some(lane) = may_reuse.then(|| self.take(peer, transport.advertise_addr())).flatten()
        {
            return Ok(lane);
        }
        // The box keeps the memory of a handshake out of each message's future.
        let channel = Box::pin(context.open(transport, peer)).await?;
        Ok(Lane::new(channel, transport.advertise_addr()))
    }

    /// Returns an open stream to this peer, if one is unused.
    pub(crate) fn take(&self, peer: &Peer, own_addr: SocketAddr) -> Option<Box<Lane<S>>> {
        loop {
            let mut state = lock(&self.0);
            let mut lane = state.peers.get_mut(peer)?.kept.pop()?;
            state.kept -= 1;
            drop(state);
            let is_current = lane.own_addr == own_addr && !lane.is_expired(Instant::now());
            if is_current && lane.channel.prepare_reuse() {
                return Some(lane);
            }
        }
    }

    /// Keeps a stream for the next message, if there is room.
    pub(crate) fn keep(&self, peer: &Peer, mut lane: Box<Lane<S>>) {
        if !lane.channel.reserve_descriptor() {
            return;
        }
        lane.used_at = Instant::now();
        let state = &mut *lock(&self.0);
        let lanes = state.peers.get_mut(peer).filter(|lanes| lanes.kept.len() < LANES);
        if let Some(lanes) = lanes.filter(|_| state.kept < MAX_KEPT) {
            lanes.kept.push(lane);
            state.kept += 1;
        }
    }

    /// Closes all unused streams.
    pub(crate) fn clear(&self) {
        *lock(&self.0) = State { peers: BTreeMap::new(), kept: 0, sweeper: JoinSet::new() };
    }
}

/// Closes expired streams, and removes unused peers until none is left. Closes all unused streams when the process runs
/// out of file descriptors.
async fn sweep<S>(state: Weak<Mutex<State<S>>>) {
    loop {
        let is_short = timeout(SWEEP_INTERVAL, descriptors::shortage()).await.is_ok();
        let Some(state) = state.upgrade() else { return };
        let mut state = lock(&state);
        let now = Instant::now();
        state.peers.retain(|_, lanes| {
            lanes.kept.retain(|lane| !is_short && !lane.is_expired(now));
            !lanes.kept.is_empty() || Arc::strong_count(&lanes.turns) > 1
        });
        state.kept = state.peers.values().map(|lanes| lanes.kept.len()).sum();
        if state.peers.is_empty() {
            return;
        }
    }
}
