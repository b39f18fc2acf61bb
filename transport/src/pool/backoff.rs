//! The backoff after failed dials to one address.

use std::time::Duration;

use tokio::time::Instant;

use crate::Backoff;

/// The maximum backoff after a failed dial, during which packets fail.
pub const MAX_DIAL_BACKOFF: Duration = Duration::from_secs(5);

/// A failed dial. Until its delay has passed, packets to the address fail with its error.
#[derive(Debug)]
pub struct DialBackoff<E> {
    error: E,
    delays: Backoff,
    until: Instant,
}

impl<E> DialBackoff<E> {
    /// Starts a backoff of `first`, or of twice the previous delay, up to 5 s.
    pub fn after(previous: Option<&Self>, first: Duration, error: E) -> Self {
        let mut delays = previous.map_or(Backoff::new(first, MAX_DIAL_BACKOFF), |it| it.delays);
        let until = Instant::now() + delays.next_delay();
        Self { error, delays, until }
    }

    /// Returns the error until the delay has passed.
    pub fn error(&self) -> Option<&E> {
        (Instant::now() < self.until).then_some(&self.error)
    }

    /// Returns whether a further failure should still double the delay.
    pub fn is_recent(&self) -> bool {
        Instant::now() < self.until + MAX_DIAL_BACKOFF
    }
}
