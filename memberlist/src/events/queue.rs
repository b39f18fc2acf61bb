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

/// The fixed cost charged for each queued application state, on top of its length.
pub(super) const USER_STATE_OVERHEAD_BYTES: usize = 128;

/// An empty queue shrinks back to this capacity.
const KEPT_NOTICES: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// Beyond this many events, a snapshot replaces them.
    pub(crate) events: usize,
    /// Limits for notifications that a snapshot can't replace, which are dropped and counted on
    /// overflow. `None` if the subscriber only wants events.
    pub(crate) others: Option<OtherLimits>,
}

/// Limits for notices other than events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OtherLimits {
    pub(crate) pings: usize,
    pub(crate) user_state_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) state: Mutex<QueueState>,
    pub(super) waker: AtomicWaker,
    capacity: Capacity,
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    /// The initial snapshot, until it is read.
    first: Option<Arc<[Member]>>,
    waiting: VecDeque<(Stamp, Notice)>,
    /// Totals for `waiting`, by kind.
    pub(super) events: usize,
    pings: usize,
    user_state_bytes: usize,
    pub(super) needs_snapshot: bool,
    /// How many events were lost to overflow since the last snapshot.
    pub(super) missed: u64,
    /// Stands for [`Event::BroadcastsMissed`], which no snapshot can replace.
    has_missed_broadcasts: bool,
    /// The node has stopped.
    pub(super) closed: bool,
    /// The subscription was dropped.
    pub(super) abandoned: bool,
}

pub(super) enum Pushed {
    /// Queued, covered by a snapshot, or not of interest to this subscriber.
    Taken,
    Dropped,
    /// The subscription was dropped.
    Abandoned,
}

impl Queue {
    /// Creates a queue that starts with a snapshot of `members`.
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
            (Notice::Event(Event::BroadcastsMissed), _) => state.has_missed_broadcasts = true,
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
    /// Queues an event, unless a pending snapshot will cover it. On overflow, replaces all queued
    /// events with a snapshot.
    fn push_event(&mut self, event: &Notice, capacity: usize) {
        if self.needs_snapshot && self.missed > 0 {
            self.missed += 1;
        } else if self.events >= capacity {
            // A subscriber that hasn't read its initial snapshot has missed nothing, and just gets
            // a newer one.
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

    /// Returns `false` if the notification was dropped.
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
        if std::mem::take(&mut self.has_missed_broadcasts) {
            return Some(Notice::Event(Event::BroadcastsMissed));
        }
        let (since, notice) = self.waiting.pop_front()?;
        if self.waiting.is_empty() {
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

    pub(super) fn drop_events(&mut self) {
        self.waiting.retain(|(_, notice)| !matches!(notice, Notice::Event(_)));
        self.events = 0;
    }

    pub(super) fn has_ended(&self) -> bool {
        let has_more = self.first.is_some() || self.needs_snapshot || self.has_missed_broadcasts;
        self.closed && !has_more && self.waiting.is_empty()
    }
}

fn waiting_bytes(user_state: &Bytes) -> usize {
    user_state.len() + USER_STATE_OVERHEAD_BYTES
}
