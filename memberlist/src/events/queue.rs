//! A subscriber's event queue. On overflow, its contents are replaced by a snapshot and a count of
//! missed events.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use memberlist_protocol::Member;
use memberlist_transport::lock;

use super::{Event, Notice};
use crate::metrics::sample::Counters;
use crate::metrics::{Meter, Stamp};

/// The memory that a queued application state needs in addition to its content, in bytes.
pub(super) const USER_STATE_OVERHEAD_BYTES: usize = 128;

/// The capacity that an empty queue keeps.
const KEPT_NOTICES: usize = 8;

/// The limits of a subscriber's queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The number of events. If there are more, a snapshot replaces them.
    pub(crate) events: usize,
    /// The limits of other notifications, which no snapshot can replace. Those that arrive while
    /// the queue is full are dropped and counted. `None` if the subscriber does not receive them.
    pub(crate) others: Option<OtherLimits>,
}

/// The limits of notifications that are no events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OtherLimits {
    pub(crate) pings: usize,
    pub(crate) user_state_bytes: usize,
}

/// One subscriber's queue.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) state: Mutex<QueueState>,
    /// The task that waits for the next notification.
    pub(super) waker: AtomicWaker,
    capacity: Capacity,
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    /// The members at the time of the subscription, until they are returned as the first event.
    first: Option<Arc<[Member]>>,
    waiting: VecDeque<(Stamp, Notice)>,
    /// The number or size of each kind in `waiting`.
    pub(super) events: usize,
    pings: usize,
    user_state_bytes: usize,
    /// Whether the subscriber gets a snapshot next.
    pub(super) needs_snapshot: bool,
    /// The number of events that the next snapshot replaces because the queue was full.
    pub(super) missed: u64,
    /// Whether the node has ended.
    pub(super) closed: bool,
    /// Whether the subscription was dropped.
    pub(super) abandoned: bool,
}

/// The result of queueing a notification for one subscriber.
pub(super) enum Pushed {
    /// The notification is queued, a snapshot will replace it, or the subscriber does not receive
    /// its kind.
    Taken,
    /// The queue was full.
    Dropped,
    /// The subscriber was dropped.
    Abandoned,
}

impl Queue {
    /// Creates a queue that begins with a snapshot of these members.
    pub(super) fn new(members: Arc<[Member]>, capacity: Capacity, closed: bool) -> Self {
        let state = QueueState { first: Some(members), closed, ..QueueState::default() };
        Self { state: Mutex::new(state), waker: AtomicWaker::new(), capacity }
    }

    pub(super) fn push(&self, notice: &Notice, dropped: &Counters) -> Pushed {
        let mut state = lock(&self.state);
        if state.abandoned {
            return Pushed::Abandoned;
        }
        match (notice, self.capacity.others) {
            (Notice::Event(_), _) => state.push_event(notice, self.capacity.events),
            (_, None) => return Pushed::Taken,
            (_, Some(capacity)) => {
                if !state.push_other(notice, capacity, dropped) {
                    return Pushed::Dropped;
                }
            }
        }
        drop(state);
        self.waker.wake();
        Pushed::Taken
    }
}

impl QueueState {
    /// Queues an event. If the queue is full, a snapshot replaces all queued events. If a snapshot
    /// is due, the event is not queued, since the snapshot contains its effect.
    fn push_event(&mut self, event: &Notice, capacity: usize) {
        if self.needs_snapshot && self.missed > 0 {
            self.missed += 1;
        } else if self.events >= capacity {
            // A subscriber that has not requested its first snapshot has missed nothing: it gets a
            // newer one.
            if self.first.take().is_none() {
                self.missed += self.events as u64 + 1;
            }
            self.drop_events();
            self.needs_snapshot = true;
        } else if !self.needs_snapshot {
            self.events += 1;
            self.waiting.push_back((Stamp::now(), event.clone()));
        }
    }

    /// Queues a notification that is no event. Returns whether there was room.
    fn push_other(&mut self, other: &Notice, capacity: OtherLimits, dropped: &Counters) -> bool {
        match other {
            Notice::UserState { state, .. } => {
                let bytes = self.user_state_bytes + waiting_bytes(state);
                if bytes > capacity.user_state_bytes {
                    dropped.user_states.add_one();
                    return false;
                }
                self.user_state_bytes = bytes;
            }
            Notice::PingCompleted { .. } if self.pings >= capacity.pings => {
                dropped.ping_results.add_one();
                return false;
            }
            Notice::PingCompleted { .. } => self.pings += 1,
            Notice::Fence(_) => {}
            Notice::Event(_) => return false,
        }
        self.waiting.push_back((Stamp::now(), other.clone()));
        true
    }

    pub(super) fn pop(&mut self, meter: &Meter) -> Option<Notice> {
        if let Some(members) = self.first.take() {
            return Some(Notice::Event(Event::Snapshot { members, missed: 0 }));
        }
        let (since, notice) = self.waiting.pop_front()?;
        if self.waiting.is_empty() {
            // Frees the memory of a burst.
            self.waiting.shrink_to(KEPT_NOTICES);
        }
        match &notice {
            Notice::Event(_) => {
                self.events -= 1;
                meter.event_taken(since);
            }
            Notice::PingCompleted { .. } => self.pings -= 1,
            Notice::Fence(_) => {}
            Notice::UserState { state, .. } => self.user_state_bytes -= waiting_bytes(state),
        }
        Some(notice)
    }

    /// Drops the events, which a snapshot replaces.
    pub(super) fn drop_events(&mut self) {
        self.waiting.retain(|(_, notice)| !matches!(notice, Notice::Event(_)));
        self.events = 0;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.closed && self.first.is_none() && !self.needs_snapshot && self.waiting.is_empty()
    }
}

fn waiting_bytes(user_state: &Bytes) -> usize {
    user_state.len() + USER_STATE_OVERHEAD_BYTES
}
