//! Formulas that scale with cluster size. As in Go, `n` counts all stored members, including dead
//! and left ones.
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
    // Counting decimal digits gives ceil(log10(n + 1)) without rounding errors.
    let digits = n.checked_ilog10().map_or(0, |log| log + 1);
    mult.saturating_mul(digits)
}

/// Returns how many times we send each membership update.
///
/// This is Go's formula, but at least 8, or once per other member in smaller clusters. With `l`
/// transmissions per node, a member misses an update with probability about `e^-l`, so Go's 2 or 4
/// below ten members would make misses frequent.
pub(crate) fn update_limit(mult: u32, n: usize) -> u32 {
    retransmit_limit(mult, n).max(others(n).min(8))
}

/// Returns how many gossip generations it takes to reach `n` members with the given fan-out.
pub(crate) fn generations(fan_out: usize, n: usize) -> u32 {
    (ln(n.max(2) as f64) / ln(1.0 + fan_out.max(1) as f64)).ceil() as u32
}

/// Returns how many times we send each user broadcast.
///
/// This is the update limit, but at least `ln n + 10`, or once per other member in smaller
/// clusters. That leaves a one in 10,000 chance that a member misses it. Broadcasts that members
/// can catch up on are sent less often.
pub(crate) fn user_broadcast_limit(update_limit: u32, n: usize) -> u32 {
    let wanted = ln(n.max(1) as f64).ceil() as u32 + 10;
    update_limit.max(others(n).min(wanted))
}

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

/// Returns the *gossip time*: how long views may differ just because an update is still spreading.
///
/// This is 1.5 gossip intervals with eager rounds. Without them, it is one interval for each
/// generation needed to reach all members, plus two.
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
