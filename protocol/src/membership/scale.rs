//! Formulas that depend on the size of the cluster. `n` is the number of stored members, dead and
//! left ones included, as in Go.
//!
//! All logarithms use the portable implementations here, so that a seed replays the same run on
//! every machine.

use std::time::Duration;

use crate::config::Config;

pub(super) fn log10(x: f64) -> f64 {
    libm::log10(x)
}

pub(super) fn ln(x: f64) -> f64 {
    libm::log(x)
}

/// Returns how often an update is sent: `mult × ceil(log10(n + 1))` (SWIM §4.1; Go
/// `retransmitLimit`).
pub fn retransmit_limit(mult: u32, n: usize) -> u32 {
    // The number of decimal digits of n equals ceil(log10(n + 1)), without rounding errors.
    let digits = n.checked_ilog10().map_or(0, |log| log + 1);
    mult.saturating_mul(digits)
}

/// Returns how often an update about a member is sent.
///
/// It follows Go's formula, with at least 8 transmissions, or one for each other member of a
/// smaller cluster. If each node sends an update `l` times, a given member misses it with a chance
/// of about `e^-l`. Below ten members, Go's formula gives 2 or 4, and misses would be frequent.
pub(crate) fn update_limit(mult: u32, n: usize) -> u32 {
    retransmit_limit(mult, n).max(others(n).min(8))
}

/// Returns after how many generations an update has reached `n` members, if each member sends it to
/// `fan_out` others.
pub(crate) fn generations(fan_out: usize, n: usize) -> u32 {
    (ln(n.max(2) as f64) / ln(1.0 + fan_out.max(1) as f64)).ceil() as u32
}

/// Returns how often a user broadcast is sent.
///
/// It is sent as often as an update, but at least `ln n + 10` times, or once to each member of a
/// smaller cluster. That leaves a one in 10,000 chance that a member misses it. Missed updates are
/// repaired by delta sync or push/pull, but missed broadcasts are not.
pub(crate) fn user_broadcast_limit(update_limit: u32, n: usize) -> u32 {
    let wanted = ln(n.max(1) as f64).ceil() as u32 + 10;
    update_limit.max(others(n).min(wanted))
}

/// Returns the number of other members.
pub(crate) fn others(n: usize) -> u32 {
    u32::try_from(n.saturating_sub(1)).unwrap_or(u32::MAX)
}

/// Returns the push/pull interval in a cluster of `n`. Above 32 members it is multiplied by
/// `ceil(log2 n − 5) + 1` (Go `pushPullScale`).
pub fn push_pull_interval(interval: Duration, n: usize) -> Duration {
    if n <= 32 {
        return interval;
    }
    let doublings = (n - 1).ilog2() + 1 - 5;
    interval * (doublings + 1)
}

/// Returns how long gossip may take before two different views count as a difference.
///
/// With eager rounds that is one and a half gossip intervals. Without them, it is the number of
/// generations that reaches all members, plus two.
pub(crate) fn gossip_time(config: &Config, n: usize) -> Duration {
    if config.gossip_interval.is_zero() || config.gossip_nodes == 0 {
        return Duration::from_secs(1);
    }
    if config.eager_gossip_spacing.is_zero() {
        config.gossip_interval.saturating_mul(generations(config.gossip_nodes, n) + 2)
    } else {
        config.gossip_interval.max(config.eager_gossip_spacing).saturating_mul(3) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retransmit_limit_steps_at_powers_of_ten() {
        let limits = [0, 1, 9, 10, 99, 100, 999, 1000].map(|n| retransmit_limit(4, n));
        assert_eq!(limits, [0, 4, 4, 8, 8, 12, 12, 16]);
    }

    #[test]
    fn small_clusters_send_to_every_member() {
        assert_eq!([0, 1, 2, 5, 9, 10, 100].map(|n| update_limit(2, n)), [0, 2, 2, 4, 8, 8, 8]);
        assert_eq!([5, 100, 1000].map(|n| update_limit(4, n)), [4, 12, 16]);
        assert_eq!([2, 5, 12, 100, 1000].map(|n| user_broadcast_limit(4, n)), [4, 4, 11, 15, 17]);
    }

    #[test]
    fn push_pulls_are_rarer_in_large_clusters() {
        let times = |n| push_pull_interval(Duration::from_secs(1), n).as_secs();
        assert_eq!([0, 1, 32, 33, 64, 65, 128].map(times), [1, 1, 1, 2, 2, 3, 3]);
        assert_eq!([129, 256, 500, 1000, 10_000].map(times), [4, 4, 5, 6, 10]);
    }
}
