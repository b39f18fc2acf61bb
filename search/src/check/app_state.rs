//! The promise about application state.

use std::time::Duration;

use super::Promise;
use super::cut_off::only_fault;
use super::sample::Sample;

const REPAIR_TIME: Duration = Duration::from_secs(5);

pub(super) fn check(sample: &Sample<'_>) {
    let Some(partition) = sample.world.scenario.first_partition() else { return };
    let is_reunited = partition.end() <= sample.now
        && sample.views.iter().all(|view| view.members.len() == sample.views.len());
    if !is_reunited {
        return;
    }
    let Some((_, cut)) = only_fault(sample, partition.at) else { return };
    // If all processes of one side have stopped, nobody notices the cut.
    if !sample.pairs().any(|(one, other)| cut.affects(one.process.slot, other.process.slot)) {
        return;
    }

    for (observer, writer) in sample.pairs() {
        let observer = &*observer.process;
        let writer = &*writer.process;
        if writer.app_state.contains(writer.id) && !observer.app_state.contains(writer.id) {
            let detail = || format!("{observer} lacks what {writer} wrote during the partition");
            sample.report_after(
                Promise::AppStateIsRepaired,
                (observer, writer),
                |_| REPAIR_TIME,
                detail,
            );
        }
    }
}
