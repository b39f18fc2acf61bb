//! Local health awareness: the health score of this node (Lifeguard §IV-A; Go `awareness`).
//!
//! Missed acks and nacks raise the score, and so does each refutation. Successful probes lower it.
//! A degraded node (score above 0) multiplies its probe interval by `score + 1`, so that other
//! members get more time. The score is always below `awareness_max_multiplier`.
//!
//! In Go, a slow ack lowers the score too. Here the score stays at the value whose interval fits
//! the round trip, since otherwise every few probes would fail on a slow network.

use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Awareness {
    score: u32,
    max: u32,
}

impl Awareness {
    /// `multiplier` is an exclusive upper bound on the score, and must be at least 1.
    pub(crate) fn new(multiplier: u32) -> Self {
        Self { score: 0, max: multiplier.saturating_sub(1) }
    }

    pub(crate) fn score(&self) -> u32 {
        self.score
    }

    /// Returns whether the score changed.
    pub(crate) fn apply(&mut self, delta: i32) -> bool {
        let before = self.score;
        self.score = before.saturating_add_signed(delta).min(self.max);
        self.score != before
    }

    pub(crate) fn scale(&self, base: Duration) -> Duration {
        base * (self.score + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_stays_within_its_limits() {
        let mut awareness = Awareness::new(8);
        assert!(!awareness.apply(-1));
        assert!(awareness.apply(3));
        assert_eq!(awareness.scale(Duration::from_secs(1)), Duration::from_secs(4));
        assert!(awareness.apply(100));
        assert_eq!(awareness.score(), 7);
        assert!(!awareness.apply(1));
        assert!(awareness.apply(-100));
        assert_eq!(awareness.score(), 0);

        let mut fixed = Awareness::new(1);
        assert!(!fixed.apply(5));
        assert_eq!(fixed.scale(Duration::from_secs(1)), Duration::from_secs(1));
    }
}
