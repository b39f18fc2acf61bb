//! Keeps simultaneous senders from overflowing the broadcast queues.
//!
//! Every node forwards every broadcast, so each queue needs room for all senders. A long queue
//! applies backpressure, but that comes too late if many members start at once with empty queues.
//!
//! A sender therefore accepts its own broadcasts in *windows*, each limited to its share of the
//! queue and ending one gossip interval after its first round. The next window grows if few
//! broadcasts arrived in the meantime, so a lone sender soon gets the whole budget.

use std::time::{Duration, Instant};

/// The smallest share of the queue. In a large cluster, a smaller one would delay every short
/// burst.
const MIN_SHARE: usize = 64;

/// The counts of the current window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    /// The number of this node's own broadcasts.
    accepted: usize,
    /// The number of new broadcasts of other members, since the first own one.
    received: usize,
    /// The number of broadcasts that the window has beyond the share.
    extra: usize,
    /// `None` until the first round.
    pub(super) ends_at: Option<Instant>,
}

impl Window {
    /// Returns this window, or the next one if this one has ended.
    pub(super) fn at(self, interval: Duration, now: Instant) -> Self {
        match self.ends_at {
            // After a pause, other members may have become senders.
            Some(end) if end + interval <= now => Self::default(),
            Some(end) if end <= now => {
                let extra = (2 * self.accepted).saturating_sub(self.received);
                Self { extra, ..Self::default() }
            }
            _ => self,
        }
    }

    /// Returns whether the window is full, for a queue of `capacity` broadcasts in a cluster of
    /// this size.
    pub(super) fn is_full(&self, capacity: usize, members: usize) -> bool {
        let share = (capacity / members.max(1)).max(MIN_SHARE);
        self.accepted >= share.saturating_add(self.extra)
    }

    pub(super) fn note_accepted(&mut self, interval: Duration, now: Instant) {
        *self = self.at(interval, now);
        self.accepted += 1;
    }

    pub(super) fn note_received(&mut self) {
        if self.accepted > 0 {
            self.received = self.received.saturating_add(1);
        }
    }

    /// Records a round with broadcasts of this node.
    pub(super) fn note_round(&mut self, interval: Duration, now: Instant) {
        self.ends_at.get_or_insert(now + interval);
    }
}
