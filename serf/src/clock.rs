//! Lamport clocks: they order messages without synchronised time.

/// A Lamport clock. The time starts at 1, since 0 means "never".
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LamportClock(u64);

impl Default for LamportClock {
    fn default() -> Self {
        Self(1)
    }
}

impl LamportClock {
    /// Returns the time for the next message.
    pub(crate) fn now(self) -> u64 {
        self.0
    }

    /// Returns the time for a message, and moves on.
    pub(crate) fn tick(&mut self) -> u64 {
        let time = self.0;
        self.0 = self.0.saturating_add(1);
        time
    }

    /// Moves on, if necessary, until the clock is ahead of a received time.
    pub(crate) fn witness(&mut self, time: u64) {
        self.0 = self.0.max(time.saturating_add(1));
    }
}
