//! The promises about a member that is cut off alone, while the rest of the cluster is calm.

use std::time::Duration;

use super::Promise;
use super::sample::{Sample, View};
use crate::scenario::{Action, Effect, Ending, LinkFault, Slots, Step};

/// The time before a cut in which the cluster must have no other fault, start or stop.
const CALM_TIME: Duration = Duration::from_secs(120);
/// A member is not steady from this number of refutations on.
const REFUTATIONS: usize = 3;
/// In a smaller cluster, a member that is cut off suspects all others, and the mark is uncertain.
const FEWEST_MEMBERS_FOR_MARK: usize = 4;

pub(super) fn check(sample: &Sample<'_>) {
    let Some((step, fault)) = only_fault(sample, sample.now) else { return };
    let is_cut_off = |view: &&View| fault.to == Slots::one(view.process.slot);
    let Some(victim) = sample.views.iter().find(is_cut_off) else { return };
    if fault.from != fault.to.others() {
        return;
    }

    for (observer, other) in sample.pairs() {
        let is_listed = other.process.id == victim.process.id && observer.lists(victim);
        match fault.effect {
            Effect::Cut if is_listed => report_listed(sample, observer, victim),
            Effect::Flap { .. } if is_listed => check_mark(sample, observer, victim, step),
            _ => {}
        }
    }
}

/// Returns the link fault that was active at this time, if nothing else has disturbed the cluster.
pub(super) fn only_fault<'a>(
    sample: &'a Sample<'_>,
    at: Duration,
) -> Option<(&'a Step, LinkFault)> {
    let scenario = &sample.world.scenario;
    let (step, fault) = scenario.steps.iter().find_map(|step| match step.action {
        Action::Link(fault) if step.is_active(at) => Some((step, fault)),
        _ => None,
    })?;

    let period = sample.period(step.at, CALM_TIME);
    let faults = scenario.during(&period).filter(|step| step.is_fault()).count();
    let is_calm = faults == 1
        && sample.world.changes(&period) == 0
        && !sample.have_keys_differed(*period.start());
    is_calm.then_some((step, fault))
}

fn report_listed(sample: &Sample<'_>, observer: &View, victim: &View) {
    let pair = (&*observer.process, &*victim.process);
    let limit = |_| sample.limits.calm_removal(Ending::Vanish);
    let detail = || format!("{} still lists {}, which receives nothing", pair.0, pair.1);
    sample.report_after(Promise::CutOffIsRemoved, pair, limit, detail);
}

fn check_mark(sample: &Sample<'_>, observer: &View, victim: &View, step: &Step) {
    let pair = (&*observer.process, &*victim.process);
    let has_marks =
        sample.world.scenario.settings.is_native() && sample.views.len() >= FEWEST_MEMBERS_FOR_MARK;
    let deaths = sample.world.checks.members.count_since(pair, step.at);
    let is_steady = observer.members.iter().any(|it| pair.1.matches(it) && it.is_steady());

    if has_marks && deaths >= REFUTATIONS && is_steady {
        let detail = || format!("{} lists {} as steady after {deaths} deaths", pair.0, pair.1);
        let limit = |_| sample.limits.calm_spread();
        sample.report_after(Promise::FlappingIsMarked, pair, limit, detail);
    }
}
