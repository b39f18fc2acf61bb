//! How long changes may take when no fault interferes. The bounds follow from the settings, and not
//! from measurements.
//!
//! Each function derives its formula. For random delays, the bound is the time that is exceeded
//! with a probability below [`EPSILON`].

use std::time::Duration;

use memberlist_protocol::membership::testing::{push_pull_interval, suspicion_timeout};
use memberlist_protocol::{Config, WireFormat};

use super::scenario::Scenario;

/// The probability that a random delay exceeds its bound.
pub const EPSILON: f64 = 1e-6;

/// Returns the time after which each of `n` members has been probed by all others, at any health
/// score.
///
/// Round robin selects a member again after at most `2n − 1` probes (SWIM §4.3). Each probe takes
/// at most the awareness limit times the probe interval.
pub fn probe_round(config: &Config, n: usize) -> Duration {
    let probes = (2 * n).saturating_sub(1).max(1) as u32;
    longest_probe(config) * probes
}

/// Returns the longest time from the start of a probe to its result.
pub fn longest_probe(config: &Config) -> Duration {
    let stretch =
        if config.lifeguard.health_aware_probe { config.awareness_max_multiplier } else { 1 };
    config.probe_interval * stretch
}

/// Returns the longest duration of a suspicion that nobody confirms or refutes.
pub fn suspicion(config: &Config, n: usize) -> Duration {
    let longest =
        if config.lifeguard.dynamic_suspicion { config.suspicion_max_timeout_mult } else { 1 };
    let scaled = suspicion_timeout(config.suspicion_mult, n, config.probe_interval) * longest;
    scaled.max(shortest_suspicion(config, n))
}

/// Returns the duration of a suspicion that enough members confirm.
pub fn shortest_suspicion(config: &Config, n: usize) -> Duration {
    let n = n.max(config.suspicion_min_members);
    suspicion_timeout(config.suspicion_mult, n, config.probe_interval)
}

/// Returns the time after which no member lists a crashed or departed member as alive.
///
/// Every member detects the crash within a probe round, and declares the crashed member dead when
/// the suspicion ends. An update from before the crash can clear one suspicion, in which case the
/// same time passes again.
pub fn removal(config: &Config, n: usize) -> Duration {
    (probe_round(config, n) + longest_probe(config) + suspicion(config, n)) * 2
}

/// Returns the time after which one of `n` members suspects a crashed one, if no health score
/// exceeds `health`.
///
/// Suppose that each other member has sent `k` probes. One member has not probed the crashed one
/// with probability `e^(−k/(n−1))` at most, wherever it started in its ring: with `a` probes in one
/// ring and `b` in the next, the probability is `(1 − a/(n−1)) (1 − b/(n−1))`, so none of the
/// `n − 1` members has probed it with probability `e^(−k)` at most. The first probe of the crashed
/// member fails after one interval, which the health score lengthens.
pub fn detection(config: &Config, n: usize, health: u32) -> Duration {
    let by_chance = libm::ceil(libm::log(1.0 / EPSILON)) as u32;
    let by_turns = (2 * n).saturating_sub(1).max(1) as u32;
    let stretch = if config.lifeguard.health_aware_probe { health + 1 } else { 1 };
    config.probe_interval * (by_chance.min(by_turns) + stretch)
}

/// Returns the time until a process that restarted at its address, and the other `n − 1` members,
/// list each other.
///
/// The other members list the process as alive, and ping it. The probability that none of them does
/// so in `k` probe intervals is the same as in [`detection`]. The process requests the state of the
/// first member that pings it. If that member is busy, the next attempt needs another probe and a
/// stream timeout. If the others suspect the process by then, it refutes the suspicion.
pub fn reunion(config: &Config, n: usize) -> Duration {
    let health = config.awareness_max_multiplier.saturating_sub(1);
    detection(config, n, health) * 2 + config.stream_timeout
}

/// Returns the time from equal views until all copies of member state are current.
///
/// Pulls from the phase with faults may still have to time out. After that, the longest backoff of
/// 32 gossip intervals may follow. A ping shows the difference, and degraded nodes ping less often.
/// In a mixed cluster, a node may lack the run id of a member until it has probed this member
/// twice.
pub fn member_state(scenario: &Scenario) -> Duration {
    let config = &scenario.config;
    let probes = match scenario.wire {
        WireFormat::Native => 2,
        _ => 4 * scenario.nodes as u32,
    };
    config.stream_timeout
        + config.gossip_interval * 32
        + longest_probe(config) * 2
        + config.probe_interval * probes
}

/// Returns the time from the first declaration of a death until half of `members` have it. `None`
/// without gossip.
///
/// In each tick, a member with the update sends it to `f = gossip_nodes · members/names` running
/// members. `names` counts all names in the gossip ring, including dead ones, so in a mean field,
/// the number of members with the update grows by the factor `1 + f` in each tick. A generation
/// takes a tick and the `delay` of a packet.
///
/// The bound counts the generations until all members have the update. Only half need to have it,
/// which leaves a margin for chance. This margin is a choice without a proof.
pub fn spread(config: &Config, members: usize, names: usize, delay: Duration) -> Option<Duration> {
    let fan_out = (config.gossip_nodes * members) as f64 / names.max(1) as f64;
    if config.gossip_interval.is_zero() || fan_out == 0.0 {
        return None;
    }
    let generations = libm::ceil(libm::log2(members.max(2) as f64) / libm::log2(1.0 + fan_out));
    Some((config.gossip_interval + delay).mul_f64(generations))
}

/// Returns the longest time for which a member verifies a reported death.
pub fn verification(config: &Config, n: usize) -> Duration {
    if config.verify_deaths { shortest_suspicion(config, n) / 2 } else { Duration::ZERO }
}

/// The maximum number of hops of a broadcast.
const BROADCAST_HOPS: u32 = 32;

/// Returns the time after which a broadcast has reached every member or stops spreading. Each hop
/// waits for a round, and takes the longest delay.
pub fn broadcast(config: &Config, delay: Duration) -> Duration {
    let spacing = match config.eager_gossip_spacing {
        Duration::ZERO => config.gossip_interval,
        spacing => spacing,
    };
    (spacing + delay) * BROADCAST_HOPS
}

/// Returns the time after which a dead record has left the table: the dead window, and a round of
/// the probe ring, at whose end records are reaped.
pub fn reaping(config: &Config, n: usize) -> Duration {
    config.gossip_to_the_dead_time + longest_probe(config) * (n as u32 + 1)
}

/// Returns the time after which every member has tried to reconnect to every failed member.
///
/// With `f` failed and `a` live members, a tick tries one of the failed members with probability
/// `min(1, f/a)`, so it tries a given failed member with probability `1/n` at least. The
/// probability that `t` ticks do not try this member is `e^(−t/n)` at most. After
/// `n (2 ln n + ln 1/ε)` ticks, all `n²` pairs were tried, except with probability [`EPSILON`].
pub fn reconnect(config: &Config, n: usize) -> Duration {
    let n = n.max(2) as f64;
    let ticks = n * (2.0 * libm::log(n) + libm::log(1.0 / EPSILON));
    config.reconnect_interval.mul_f64(ticks.ceil())
}

/// Returns the time after which push/pull alone has spread an update to all members.
///
/// In at most two intervals, the number of members with the update doubles, until half of the
/// members have it. From then on, each remaining member receives it with probability 1/2 in each
/// interval.
pub fn push_pull_spread(config: &Config, n: usize) -> Duration {
    let n_f = n.max(2) as f64;
    let rounds = 2.0 * libm::log2(n_f) + libm::log2(n_f / EPSILON);
    (push_pull_interval(config.push_pull_interval, n) + config.stream_timeout)
        .mul_f64(rounds.ceil())
}

/// Returns the time after which all views agree, whatever happened before.
///
/// By then, crashed members are declared dead, old records of moved members are reaped, failed
/// members were tried again, and their updates have spread.
pub fn calm(config: &Config, n: usize) -> Duration {
    removal(config, n) + reaping(config, n) + reconnect(config, n) + push_pull_spread(config, n)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(duration: Duration) -> u64 {
        duration.as_secs()
    }

    #[test]
    fn bounds_follow_the_formulas() {
        let lan = Config::lan();
        assert_eq!(secs(probe_round(&lan, 10)), 19 * 8);
        assert_eq!(secs(suspicion(&lan, 10)), 24);
        assert_eq!(secs(reaping(&lan, 10)), 30 + 8 * 11);
        // 10 (2 ln 10 + ln 10^6) = 184.2 ticks of 30 s.
        assert_eq!(secs(reconnect(&lan, 10)), 185 * 30);
        // 2 log2 10 + log2 10^7 = 29.9 rounds of 30 s and a stream's 10 s.
        assert_eq!(secs(push_pull_spread(&lan, 10)), 30 * 40);
    }

    #[test]
    fn detection_is_bound_by_round_robin_in_small_clusters_and_by_chance_in_large_ones() {
        let lan = Config::lan();
        assert_eq!(secs(detection(&lan, 3, 0)), 5 + 1);
        assert_eq!(secs(detection(&lan, 200, 0)), 14 + 1);
        assert_eq!(secs(detection(&lan, 200, 7)), 14 + 8);
    }

    #[test]
    fn gossip_grows_by_one_plus_its_fan_out() {
        let mut config = Config::lan();
        let delay = Duration::from_millis(50);
        // log 64 / log 4 = 3 generations of 200 + 50 ms.
        assert_eq!(spread(&config, 64, 64, delay), Some(Duration::from_millis(750)));
        config.gossip_interval = Duration::ZERO;
        assert_eq!(spread(&config, 64, 64, delay), None);
    }

    #[test]
    fn disabled_parts_of_lifeguard_do_not_extend_bounds() {
        let mut swim = Config::lan();
        swim.lifeguard = memberlist_protocol::Lifeguard::OFF;
        assert_eq!(secs(probe_round(&swim, 10)), 19);
        assert_eq!(secs(suspicion(&swim, 10)), 4);
    }
}
