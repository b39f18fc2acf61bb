//! Connects the memberlist node to the pool.
//!
//! [`Hooks`] is the node's `Delegate`. It passes incoming messages and push/pull state to the pool,
//! and supplies gossip, local state and ack payloads.
//!
//! The pool is behind a mutex, which is never held during I/O. Events are published under this
//! lock, so all subscribers receive them in the same order.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use memberlist::protocol::Node;
use memberlist::transport::lock;
use memberlist::{Delegate, UserMessage};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::{Notify, broadcast};

use crate::config::Config;
use crate::event::Event;
use crate::pool::state::Sender;
use crate::pool::{Action, Pool};

/// How many events a subscriber can fall behind before it misses some.
const WAITING_EVENTS: usize = 2048;

pub(crate) struct Shared {
    pool: Mutex<Pool>,
    /// Wakes the driver when the pool has actions for it.
    pub(crate) work: Notify,
    /// Notified whenever gossip is taken from the queue, for tasks waiting on a message to go out.
    pub(crate) sent: Notify,
    /// `None` once the member has stopped.
    events: Mutex<Option<broadcast::Sender<Event>>>,
    /// Collects the events for a first subscriber that is yet to come.
    unclaimed: Mutex<Option<broadcast::Receiver<Event>>>,
    retransmit_mult: u32,
    /// The longest message that gossip carries. It starts at what the transport assures, and grows
    /// with the packets that we are offered, as it does over QUIC.
    packet_bytes: AtomicUsize,
    /// The protocol's limit for `packet_bytes`.
    max_packet_bytes: usize,
}

/// Uses tokio's clock, so that tests can pause it.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Shared {
    pub(crate) fn new(pool: Pool, config: &Config, transport_limit: usize) -> Self {
        let retransmit_mult = config.memberlist.protocol.retransmit_mult;
        let events = Mutex::new(Some(broadcast::channel(WAITING_EVENTS).0));
        let (work, sent) = (Notify::new(), Notify::new());
        let packet_bytes = config.packet_bytes(transport_limit).into();
        let max_packet_bytes = config.packet_bytes(usize::MAX);
        let pool = Mutex::new(pool);
        let unclaimed = Mutex::default();
        Self {
            pool,
            work,
            sent,
            events,
            unclaimed,
            retransmit_mult,
            packet_bytes,
            max_packet_bytes,
        }
    }

    /// Keeps the user events from now on for the first subscriber. After a restart, the snapshot
    /// soon counts those that we catch up on as seen, so nobody would ever get them otherwise.
    pub(crate) fn keep_for_first_subscriber(&self) {
        *lock(&self.unclaimed) = self.subscribers().as_ref().map(broadcast::Sender::subscribe);
    }

    pub(crate) fn packet_bytes(&self) -> usize {
        self.packet_bytes.load(Relaxed)
    }

    fn merge_state(&self, state: &[u8], sender: Sender) {
        self.with(|pool| {
            pool.merge_state(state, sender, now());
            pool.note_pull(self.packet_bytes());
        });
        self.sent.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }

    /// Runs `act` on the pool, then publishes any events and wakes the driver if it has work.
    pub(crate) fn with<R>(&self, act: impl FnOnce(&mut Pool) -> R) -> R {
        let mut pool = self.lock();
        let result = act(&mut pool);
        // Publish under the pool lock to keep events in order. Sending only fails if nobody has
        // subscribed.
        let events = pool.take_events();
        if !events.is_empty() {
            let subscribers = self.subscribers();
            for event in events {
                if let Some(subscribers) = &*subscribers {
                    let _ = subscribers.send(event);
                }
            }
        }
        if pool.has_actions() {
            self.work.notify_one();
        }
        result
    }

    fn subscribers(&self) -> MutexGuard<'_, Option<broadcast::Sender<Event>>> {
        lock(&self.events)
    }

    /// Returns a `Joined` event for each live member and any kept user events, and a receiver for
    /// later events.
    pub(crate) fn subscribe(&self) -> (VecDeque<Event>, broadcast::Receiver<Event>) {
        // Hold the lock throughout, so that no event falls between the list and the subscription.
        let pool = self.lock();
        let live = pool.members().filter(|member| member.status.is_live());
        let mut first: VecDeque<_> = live.map(|member| Event::Joined(member.clone())).collect();
        if let Some(mut kept) = lock(&self.unclaimed).take() {
            loop {
                match kept.try_recv() {
                    Ok(event @ Event::User(_)) => first.push_back(event),
                    Ok(_) => {}
                    Err(TryRecvError::Lagged(missed)) => first.push_back(Event::Missed(missed)),
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
        }
        match &*self.subscribers() {
            Some(subscribers) => (first, subscribers.subscribe()),
            // The member has stopped, so return a closed channel.
            None => (VecDeque::new(), broadcast::channel(1).1),
        }
    }

    /// Stops the driver. Subscriptions end once they have delivered their buffered events.
    pub(crate) fn stop(&self) {
        *self.subscribers() = None;
        self.work.notify_one();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.subscribers().is_none()
    }

    pub(crate) fn take_actions(&self) -> Vec<Action> {
        self.lock().take_actions()
    }
}

pub(crate) struct Hooks(pub(crate) Arc<Shared>);

impl Delegate for Hooks {
    fn speaks_serf(&self) -> bool {
        true
    }

    fn ack_payload(&self) -> Bytes {
        self.0.lock().ack_payload()
    }

    fn has_broadcasts(&self) -> bool {
        self.0.lock().has_broadcasts()
    }

    fn broadcasts(&self, overhead: usize, limit: usize) -> Vec<Bytes> {
        let room = limit.saturating_sub(overhead).min(self.0.max_packet_bytes);
        self.0.packet_bytes.fetch_max(room, Relaxed);

        let messages = self.0.with(|pool| {
            let digits = pool.members().count().checked_ilog10().map_or(1, |log| log + 1);
            pool.broadcasts(overhead, limit, self.0.retransmit_mult * digits)
        });
        self.0.sent.notify_waiters();
        messages
    }

    fn local_state(&self, _: bool) -> Bytes {
        let mut pool = self.0.lock();
        pool.note_push();
        pool.local_state()
    }

    fn merge_remote_state(&self, state: Bytes, join: bool) {
        let sender = if join { Sender::Joiner } else { Sender::Member };
        self.0.merge_state(&state, sender);
    }

    fn merge_seed_state(&self, state: Bytes) {
        self.0.merge_state(&state, Sender::Seed);
    }

    fn notify_message(&self, message: UserMessage) {
        self.0.with(|pool| pool.receive(&message.payload, now()));
    }

    fn notify_event(&self, event: &memberlist::Event) {
        use memberlist::Event::{Conflict, Joined, Left, Snapshot, Updated};
        self.0.with(|pool| match event {
            Snapshot { members, .. } => {
                for member in members.iter() {
                    pool.update_member(&member.node, member.state, now());
                }
            }
            Joined(member) | Left(member) | Updated(member) => {
                pool.update_member(&member.node, member.state, now());
            }
            Conflict { existing, .. } => pool.conflict(existing.id.as_str()),
            _ => {}
        });
    }

    fn notify_ping_complete(&self, node: &Arc<Node>, rtt: Duration, payload: &Bytes) {
        self.0.with(|pool| pool.ping_completed(node.id.as_str(), rtt, payload));
    }
}
