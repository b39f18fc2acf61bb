//! Accepts streams, backing off after errors.

use std::io;
use std::task::Waker;

use memberlist_transport::{ErrorBackoff, RateLimit};

/// Accept state that lives outside the future, so that cancelling `accept_stream` loses nothing.
#[derive(Debug, Default)]
pub(crate) struct Acceptor {
    pub(crate) next_listener: usize,
    /// Applies after errors that aren't specific to one connection, such as running out of file
    /// descriptors.
    pub(crate) backoff: ErrorBackoff,
    warnings: RateLimit,
    pub(crate) waker: Option<Waker>,
}

impl Acceptor {
    pub(crate) fn start_backoff(&mut self, error: &io::Error) {
        self.backoff.start();
        if let Some(more) = self.warnings.allow() {
            tracing::warn!(target: "memberlist", %error, more,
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
            let began = tokio::time::Instant::now();
            acceptor.start_backoff(&io::ErrorKind::OutOfMemory.into());
            std::future::poll_fn(|cx| acceptor.backoff.poll_pause(cx)).await;
            delays.push(began.elapsed().as_millis());
        }
        assert_eq!(delays, [5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
    }
}
