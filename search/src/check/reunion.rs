//! The promise about the end of a partition.

use std::cell::RefCell;
use std::rc::Rc;

use memberlist::Member;

use super::cut_off::only_fault;
use super::sample::Sample;
use super::{Promise, report};
use crate::scenario::Step;
use crate::world::Process;

/// After this many probe intervals, each side of a partition suspects the whole other side.
const SUSPECTED_AFTER_PROBES: u32 = 20;

/// The suspicions since the last sample, each with its observer. Sampling the member lists would
/// miss most of them, because they are refuted within a round trip.
#[derive(Default)]
pub(crate) struct Suspicions(RefCell<Vec<(Rc<Process>, Member)>>);

impl Suspicions {
    pub(crate) fn note_suspicion(&self, observer: &Rc<Process>, member: &Member) {
        self.0.borrow_mut().push((Rc::clone(observer), member.clone()));
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    let suspicions = sample.world.checks.reunion.0.take();
    let has_ended = |step: &&Step| step.is_fault() && step.end() <= sample.now;
    let Some(last) = sample.world.scenario.steps.iter().rfind(has_ended) else { return };
    let Some((step, fault)) = only_fault(sample, last.at) else { return };

    let is_long = step.lasts >= sample.limits.protocol.probe_interval * SUSPECTED_AFTER_PROBES;
    if !step.is_partition() || !is_long {
        return;
    }

    for (observer, member) in suspicions {
        let suspect = sample.views.iter().find(|view| view.process.matches(&member));
        let Some(suspect) = suspect.filter(|view| !view.has_twin) else { continue };
        if !fault.affects(observer.slot, suspect.process.slot) {
            let detail = format!("{observer} suspects {}", suspect.process);
            report(sample.world, Promise::OwnSideStaysAlive, step.end(), &detail);
        }
    }
}
