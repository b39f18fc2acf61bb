//! Rate limiting and backoff.

use std::time::{Duration, Instant};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A fixed-window rate limiter.
#[derive(Debug, Default)]
pub(crate) struct Rate {
    ends_at: Option<Instant>,
    count: u32,
}

impl Rate {
    /// Counts an event, and returns whether this window is still within `most`.
    pub(crate) fn allows(&mut self, most: u32, window: Duration, now: Instant) -> bool {
        if self.ends_at.is_none_or(|end| end <= now) {
            *self = Self { ends_at: Some(now + window), count: 0 };
        }
        self.add(1);
        self.count <= most
    }

    /// Adds to the current window's count without checking the limit.
    pub(crate) fn add(&mut self, events: usize) {
        self.count = self.count.saturating_add(u32::try_from(events).unwrap_or(u32::MAX));
    }
}

/// A leaky bucket that measures each cost as the time it takes to pay off.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    spent_until: Option<Instant>,
}

impl Budget {
    pub(crate) fn spend(&mut self, cost: Duration, now: Instant) {
        self.spent_until = Some(self.spent_until.map_or(now, |until| until.max(now)) + cost);
    }

    /// Returns when more work may start, allowing a debt of up to `burst`.
    pub(crate) fn available_at(&self, burst: Duration, now: Instant) -> Instant {
        let paid_at = self.spent_until.and_then(|until| until.checked_sub(burst));
        paid_at.map_or(now, |at| at.max(now))
    }
}

/// Exponential backoff that doubles at most this many times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Doubling(pub(crate) u32);

impl Doubling {
    pub(crate) fn delay(self, first: Duration, doublings: u32) -> Duration {
        first.saturating_mul(1 << doublings.min(self.0))
    }
}
