//! The promise about the end of a partition.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use memberlist::Member;

use super::cut_off::only_fault;
use super::sample::Sample;
use super::{Promise, report};
use crate::scenario::Step;
use crate::world::Process;

/// After this many probe intervals, each side of a partition usually suspects the whole other side.
const SUSPECTED_AFTER_PROBES: u32 = 20;

/// Sampling the member lists would miss most suspicions, because they are refuted within a round
/// trip.
#[derive(Default)]
pub(crate) struct Suspicions {
    /// Those since the last sample, each with its observer.
    unchecked: RefCell<Vec<(Rc<Process>, Member)>>,
    /// When each observer, by its id, last suspected the member at each address.
    last_at: RefCell<BTreeMap<(usize, SocketAddr), Duration>>,
}

impl Suspicions {
    pub(crate) fn note_suspicion(&self, observer: &Rc<Process>, member: &Member, at: Duration) {
        self.unchecked.borrow_mut().push((Rc::clone(observer), member.clone()));
        self.last_at.borrow_mut().insert((observer.id, member.addr()), at);
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    let suspicions = sample.world.checks.reunion.unchecked.take();
    let has_ended = |step: &&Step| step.is_fault() && step.end() <= sample.now;
    let Some(last) = sample.world.scenario.steps.iter().rfind(has_ended) else { return };
    let Some((step, fault)) = only_fault(sample, last.at) else { return };

    let is_long = step.lasts >= sample.limits.protocol.probe_interval * SUSPECTED_AFTER_PROBES;
    if !step.is_partition() || !is_long {
        return;
    }

    let last_at = sample.world.checks.reunion.last_at.borrow();
    for (observer, member) in suspicions {
        // On a side of two members, most relays are silent, so Lifeguard delays each suspicion.
        let processes = sample.views.iter().map(|view| &*view.process);
        let (other_side, own_side): (Vec<_>, Vec<_>) =
            processes.partition(|process| fault.affects(observer.slot, process.slot));
        let was_suspected = |other: &&Process| {
            last_at.get(&(observer.id, other.addr)).is_some_and(|at| *at >= step.at)
        };
        if own_side.len() == 2 && !other_side.iter().all(was_suspected) {
            continue;
        }

        let suspect = sample.views.iter().find(|view| view.process.matches(&member));
        let Some(suspect) = suspect.filter(|view| !view.has_twin) else { continue };
        if !fault.affects(observer.slot, suspect.process.slot) {
            let detail = format!("{observer} suspects {}", suspect.process);
            report(sample.world, Promise::OwnSideStaysAlive, step.end(), &detail);
        }
    }
}
