//! Exponential backoff for errors that the OS or a peer could repeat indefinitely.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Retry delays, which by default double from 5 ms up to 1 s, as in Go.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_millis(5), Duration::from_secs(1))
    }
}

impl Backoff {
    /// Creates a backoff that doubles from `first` up to `longest`.
    pub fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, next: first }
    }

    /// Returns the next delay without advancing the backoff.
    pub fn peek(&self) -> Duration {
        self.next
    }

    /// Returns the delay before the next retry, and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let doubled = self.next.saturating_mul(2).min(self.longest);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Resets to the shortest delay after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

/// Pauses the polling of a socket after an error, so that a lasting one doesn't cause a busy loop.
#[derive(Debug, Default)]
pub struct ErrorBackoff {
    delays: Backoff,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ErrorBackoff {
    /// Starts a pause, which is longer than the previous one.
    pub fn start(&mut self) {
        self.pause = Some(Box::pin(sleep(self.delays.next_delay())));
    }

    /// Waits until the current pause, if any, is over.
    pub fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Returns to the shortest pause, after a success.
    pub fn reset(&mut self) {
        self.delays.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_until_an_attempt_succeeds() {
        let mut backoff = Backoff::default();
        let delays: Vec<_> = (0..10).map(|_| backoff.next_delay().as_millis()).collect();
        assert_eq!(delays, [5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_millis(5));
    }
}
