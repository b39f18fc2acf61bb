//! Limits the rate of log lines that peers or the system could cause without end.

use std::num::NonZeroU64;
use std::sync::Mutex;
use std::time::Duration;

use memberlist_transport::lock;
use tokio::time::Instant;

/// The interval of a rate limit.
const SPACING: Duration = Duration::from_secs(10);

/// Allows a number of log lines in each interval, by default one, and counts the suppressed ones.
#[derive(Debug)]
pub(crate) struct RateLimit {
    most: u64,
    since: Option<Instant>,
    written: u64,
    suppressed: u64,
}

impl Default for RateLimit {
    fn default() -> Self {
        Self::of(1)
    }
}

impl RateLimit {
    /// Creates a limit of `most` lines in each interval.
    pub(crate) fn of(most: u64) -> Self {
        Self { most, since: None, written: 0, suppressed: 0 }
    }

    /// Returns the number of suppressed lines since the last one, or `None` if this line must be suppressed. Log lines
    /// omit a number that is `None`, so that they mention no suppressed lines if there are none.
    pub(crate) fn allow(&mut self) -> Option<Option<NonZeroU64>> {
        let now = Instant::now();
        if self.since.is_none_or(|since| now.duration_since(since) >= SPACING) {
            (self.since, self.written) = (Some(now), 0);
        }
        if self.written >= self.most {
            self.suppressed += 1;
            return None;
        }
        self.written += 1;
        Some(NonZeroU64::new(std::mem::take(&mut self.suppressed)))
    }
}

/// A rate limit that several tasks share.
#[derive(Debug, Default)]
pub(crate) struct SharedLimit(Mutex<RateLimit>);

impl SharedLimit {
    /// Creates a limit of `most` lines in each interval.
    #[cfg(feature = "encryption")]
    pub(crate) fn of(most: u64) -> Self {
        Self(Mutex::new(RateLimit::of(most)))
    }

    pub(crate) fn allow(&self) -> Option<Option<NonZeroU64>> {
        lock(&self.0).allow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lines_above_the_limit_are_suppressed_and_counted() {
        let mut limit = RateLimit::default();
        let suppressed = |lines| Some(NonZeroU64::new(lines));
        assert_eq!(limit.allow(), suppressed(0));
        assert_eq!((limit.allow(), limit.allow()), (None, None));
        tokio::time::advance(SPACING).await;
        assert_eq!(limit.allow(), suppressed(2));
        let mut limit = RateLimit::of(3);
        assert_eq!(
            [(); 5].map(|()| limit.allow()),
            [suppressed(0), suppressed(0), suppressed(0), None, None]
        );
        tokio::time::advance(SPACING).await;
        assert_eq!([limit.allow(), limit.allow()], [suppressed(2), suppressed(0)]);
    }
}
