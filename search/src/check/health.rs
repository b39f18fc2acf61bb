//! The promises about health: it is bad if the view stays wrong, and good without a fault.

use std::time::Duration;

use super::Promise;
use super::limits::MINUTE;
use super::sample::{Sample, View};
use crate::scenario::Slots;
use crate::world::Process;

/// How long a fault can affect the health of a node. The mark of a node that is not steady lasts
/// five minutes.
pub(crate) const FAULT_EFFECT_TIME: Duration = Duration::from_secs(330);
/// How long a refutation counts towards that mark.
const REFUTATIONS_COUNT_FOR: Duration = Duration::from_secs(600);
/// The number of probe intervals for which the failures of other members may degrade a node.
const DEGRADED_INTERVALS: u32 = 40;

/// Records that a node's view of another process is wrong. The node must not be healthy once that
/// has lasted for a minute, or for `limit` if the protocol may take longer.
pub(super) fn note_wrong_view(
    sample: &Sample<'_>,
    observer: &View,
    about: &Process,
    limit: impl FnOnce(Duration) -> Duration,
    detail: impl FnOnce() -> String,
) {
    let process = &*observer.process;
    let is_paused =
        sample.world.scenario.is_paused(process.slot, &sample.period(sample.now, MINUTE));
    if observer.is_healthy() && !is_paused {
        let limit = |since| limit(since).max(MINUTE);
        let detail = || format!("{}, and is healthy", detail());
        sample.report_after(Promise::WrongViewIsUnhealthy, (process, about), limit, detail);
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    for view in sample.views.iter().filter(|view| !view.is_healthy() && is_faultless(sample, view))
    {
        let process = &*view.process;
        let limit = |_| sample.limits.protocol.probe_interval * DEGRADED_INTERVALS;
        let detail = || {
            format!(
                "{process} is not healthy: {}",
                process.trouble.borrow().as_deref().unwrap_or_default()
            )
        };
        sample.report_after(Promise::FaultlessIsHealthy, (process, process), limit, detail);
    }
}

/// Returns whether no recent fault has affected the node, and most of its members have none either.
fn is_faultless(sample: &Sample<'_>, view: &View) -> bool {
    let period = sample.period(sample.now, FAULT_EFFECT_TIME);
    let scenario = &sample.world.scenario;
    // After earlier faults of a node, a single refutation can mark it. Any recent fault can cause
    // that refutation.
    let victims = if scenario.has_faults(&period) {
        scenario.victims(&sample.period(*period.start(), REFUTATIONS_COUNT_FOR))
    } else {
        Slots::NONE
    };
    let is_good = |it: &&View| view.lists(it) && !it.has_twin && !victims.contains(it.process.slot);
    let good_members = sample.views.iter().filter(is_good).count();
    // Each restart can cause a refutation, and so can a second process with the name.
    let namesakes = sample.processes.iter().filter(|it| it.name == view.process.name);
    !victims.contains(view.process.slot)
        && !scenario.is_stalled(view.process.slot, &(sample.now..=sample.now))
        && namesakes.filter(|it| it.ran_since(*period.start())).count() == 1
        && !sample.have_keys_differed(*period.start())
        && good_members >= 2
        && good_members * 2 > view.members.len()
}
