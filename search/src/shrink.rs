//! Shortens a scenario while it keeps its violation.

use crate::check::Violation;
use crate::run::{Options, run};
use crate::scenario::Scenario;

/// Drops steps until the violation needs each remaining one. Returns the rest, with its own form of
/// the violation.
///
/// Most steps are not needed, so the first attempts drop half of them at once.
pub(crate) fn shrink(mut scenario: Scenario, mut violation: Violation) -> (Scenario, Violation) {
    let mut count = scenario.steps.len().div_ceil(2);
    while count > 0 {
        let before = scenario.steps.len();
        let mut position = 0;
        while position < scenario.steps.len() {
            let mut shorter = scenario.clone();
            shorter.steps.drain(position..scenario.steps.len().min(position + count));
            let violations = run(&shorter, Options::default()).violations;
            match violations.into_iter().find(|other| other.promise == violation.promise) {
                Some(kept) => {
                    scenario = shorter;
                    violation = kept;
                }
                None => position += count,
            }
        }
        // The removal of one step can make an earlier one unnecessary, so the last pass is
        // repeated.
        if count > 1 || scenario.steps.len() == before {
            count /= 2;
        }
    }
    (scenario, violation)
}
