//! Bounds near the measured times. The bounds of `bounds` cover the worst case, so a tenfold
//! slowdown would meet them.

use std::time::Duration;

use memberlist_protocol::membership::testing::push_pull_interval;

use super::bounds;
use super::check::Verdict;
use super::scenario::{Fault, Scenario};

/// Returns the longest usual time from the last fault until all views agree.
///
/// Returns `None` if addresses can change, or if tombstones run out. Two groups may then be linked
/// by one address.
pub(super) fn agreement(scenario: &Scenario) -> Option<Duration> {
    let Scenario { config, nodes, .. } = scenario;
    let recovery =
        config.reconnect_interval + push_pull_interval(config.push_pull_interval, *nodes);
    let bound = bounds::longest_probe(config) + removal(scenario) + recovery;
    let keeps_addresses = !scenario.has(Fault::Move) && !scenario.has(Fault::Relocate);
    (keeps_addresses && config.max_tombstones >= *nodes).then_some(bound)
}

/// Returns the longest usual time from a crash in a calm cluster until no member lists the crashed
/// one.
pub(super) fn removal(scenario: &Scenario) -> Duration {
    let Scenario { config, nodes, .. } = scenario;
    bounds::shortest_suspicion(config, *nodes) + config.probe_interval * 10
}

/// Compares the times of a run with both bounds.
pub(super) fn check(
    scenario: &Scenario,
    until_agreement: Duration,
    until_removal: Duration,
) -> Verdict {
    let within = |what: &str, took: Duration, bound: Option<Duration>| match bound {
        Some(bound) if took > bound => {
            Err(format!("the {what} took {took:.1?}; the bound is {bound:.1?}"))
        }
        _ => Ok(()),
    };
    within("agreement", until_agreement, agreement(scenario))?;
    within("removal", until_removal, Some(removal(scenario)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::run;

    #[test]
    fn a_tenfold_slowdown_is_found() {
        let scenario = Scenario::new(229);
        let outcome = run(&scenario, false);
        assert_eq!(outcome.violation, None);
        assert!(check(&scenario, outcome.calm.0 * 10, outcome.removal.0).is_err());
        assert!(check(&scenario, outcome.calm.0, outcome.removal.0 * 10).is_err());
    }
}
