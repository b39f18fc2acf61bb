//! The state of accepting streams, with a backoff after errors.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// The backoff after an error that does not concern one connection, such as exhausted file descriptors. Each further error
/// doubles it, up to [`LONGEST_BACKOFF`]. Go's `net/http` does the same.
const FIRST_BACKOFF: Duration = Duration::from_millis(5);
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

/// The minimum time between two warnings about such errors.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The state of accepting between calls, so that a cancelled call changes nothing.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    pub(crate) next_listener: usize,
    /// The length of the last backoff; zero after a success.
    pub(crate) backoff: Duration,
    sleeping: Option<Pin<Box<Sleep>>>,
    warned: Option<Instant>,
    pub(crate) waker: Option<Waker>,
}

impl Acceptor {
    /// Returns `Ready` unless a backoff runs.
    pub(crate) fn poll_backoff(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(sleeping) = &mut self.sleeping {
            std::task::ready!(sleeping.as_mut().poll(cx));
            self.sleeping = None;
        }
        Poll::Ready(())
    }

    pub(crate) fn start_backoff(&mut self) {
        self.backoff = (self.backoff * 2).clamp(FIRST_BACKOFF, LONGEST_BACKOFF);
        self.sleeping = Some(Box::pin(sleep(self.backoff)));
    }

    pub(crate) fn warn(&mut self, error: &io::Error) {
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::warn!(target: "memberlist", %error,
                "cannot accept streams; retrying after a backoff");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_backoff_doubles_up_to_a_second() {
        let mut acceptor = Acceptor::default();
        let mut delays = Vec::new();
        for _ in 0..10 {
            acceptor.start_backoff();
            delays.push(acceptor.backoff.as_millis());
            std::future::poll_fn(|cx| acceptor.poll_backoff(cx)).await;
        }
        assert_eq!(delays, [5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
    }
}
