//! A limit for the number of events per period.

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
