//! Detects CPU starvation and backs off to avoid making it worse.
//!
//! On an overloaded host, packets queue up until probes fail, which creates yet more packets and
//! connections. The protocol therefore adapts to how late its timers fire:
//! - Gossip pauses after each late timer, batching more updates into fewer packets.
//! - Probes get more time, since the ack may already be queued on this host.
//!
//! A refutation's first packets are never delayed. A single long stall isn't overload, and has
//! little effect.

use std::time::{Duration, Instant};

/// The maximum lateness that one timer contributes.
const MAX_LATENESS: Duration = Duration::from_millis(100);
/// The weight of the last timer in the average lateness is one in this number.
const SMOOTHING: u32 = 4;
/// The average is valid for this time without a timer.
const VALID_FOR: Duration = Duration::from_secs(1);
/// How long gossip waits, as a multiple of the average lateness.
const DELAY_PER_LATENESS: u32 = 9;
/// The average lateness from which on the host counts as overloaded.
const OVERLOADED: Duration = Duration::from_millis(5);

/// The lateness of the last timers.
#[derive(Debug, Default)]
pub(crate) struct Load {
    lateness: Duration,
    noted_at: Option<Instant>,
}

impl Load {
    /// Records when a timer was due, and that it has fired now.
    pub(crate) fn note(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due).min(MAX_LATENESS);
        let before = self.lateness(now);
        self.lateness = (before * (SMOOTHING - 1) + late) / SMOOTHING;
        self.noted_at = Some(now);
    }

    fn lateness(&self, now: Instant) -> Duration {
        let is_valid = |at: Instant| now.saturating_duration_since(at) < VALID_FOR;
        if self.noted_at.is_some_and(is_valid) { self.lateness } else { Duration::ZERO }
    }

    /// Returns whether this host is overloaded.
    pub(crate) fn is_high(&self, now: Instant) -> bool {
        self.lateness(now) >= OVERLOADED
    }

    /// Returns how long gossip waits after a timer, and by how much a probe is extended. Without an
    /// overload, this is zero.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        if self.is_high(now) { self.lateness * DELAY_PER_LATENESS } else { Duration::ZERO }
    }

    /// Ends the delay, because an urgent update must be sent.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lateness_is_an_overload_and_one_stall_is_not_for_long() {
        let t0 = Instant::now();
        let ms = |n| t0 + Duration::from_millis(n);
        let mut load = Load::default();
        (0..20).for_each(|n| load.note(ms(n * 10), ms(n * 10 + 2)));
        assert_eq!((load.is_high(ms(200)), load.delay(ms(200))), (false, Duration::ZERO));

        load.note(ms(200), ms(5200));
        assert_eq!(load.delay(ms(5200)), Duration::from_millis(225));
        (0..12).for_each(|n| load.note(ms(5200 + n * 10), ms(5200 + n * 10)));
        assert!(!load.is_high(ms(5320)));

        (0..20).for_each(|n| load.note(ms(6000 + n * 40), ms(6030 + n * 40)));
        let delay = load.delay(ms(6800));
        assert!(
            delay > Duration::from_millis(250) && delay <= Duration::from_millis(270),
            "{delay:?}"
        );
        assert!(!load.is_high(ms(8000)), "old timers say nothing about the present");
        load.clear();
        assert!(!load.is_high(ms(6800)));
    }
}
