//! Rate limiting and backoff.

use std::time::{Duration, Instant};

/// Counts events in consecutive periods.
#[derive(Debug)]
pub(crate) struct Rate {
    time: Duration,
    since: Instant,
    count: u32,
}

impl Rate {
    pub(crate) fn new(time: Duration, now: Instant) -> Self {
        Self { time, since: now, count: 0 }
    }

    /// Counts an event. Returns whether the period has had at most `most` events.
    pub(crate) fn allows(&mut self, most: u32, now: Instant) -> bool {
        if now.saturating_duration_since(self.since) >= self.time {
            self.since = now;
            self.count = 0;
        }
        self.count = self.count.saturating_add(1);
        self.count <= most
    }

    /// Counts further events in the current period.
    pub(crate) fn add(&mut self, events: usize) {
        self.count = self.count.saturating_add(u32::try_from(events).unwrap_or(u32::MAX));
    }
}

/// Spreads work over time. The cost of a piece of work is the time in which the budget earns it.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    spent_until: Option<Instant>,
}

impl Budget {
    pub(crate) fn spend(&mut self, cost: Duration, now: Instant) {
        self.spent_until = Some(self.spent_until.map_or(now, |until| until.max(now)) + cost);
    }

    /// Returns the earliest time for further work, if the cost `burst` may be spent in advance.
    pub(crate) fn available_at(&self, burst: Duration, now: Instant) -> Instant {
        let paid_at = self.spent_until.and_then(|until| until.checked_sub(burst));
        paid_at.map_or(now, |at| at.max(now))
    }
}

/// A backoff that doubles up to this number of times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Doubling(pub(crate) u32);

impl Doubling {
    /// Returns the delay after this number of doublings.
    pub(crate) fn delay(self, first: Duration, doublings: u32) -> Duration {
        first.saturating_mul(1 << doublings.min(self.0))
    }
}
