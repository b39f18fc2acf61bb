//! The promises about broadcasts in the native format.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use super::limits::MINUTE;
use super::sample::Sample;
use super::{Promise, World, report};
use crate::scenario::{Action, Ending, LEAVE_TIMEOUT, Period, Slots, Step, TransportKind};
use crate::world::Process;

/// The time in which a broadcast must arrive. It covers a late copy, and the queues after the
/// largest step.
pub(super) const DELIVERY_TIME: Duration = Duration::from_secs(15);
/// The longest cut that a broadcast must survive, in gossip intervals.
const SURVIVED_INTERVALS: u32 = 5;
/// The time in which a missed broadcast must arrive, once the members are reunited.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
/// How long logs keep a broadcast.
const LOG_AGE: Duration = Duration::from_secs(300);
/// The size of a full response to a pull.
const PULL_BYTES: f64 = (1 << 20) as f64;

struct Broadcast {
    from: Rc<Process>,
    /// The processes that the sender has listed.
    listed: Vec<Rc<Process>>,
    /// The ids of the processes that have received it.
    receivers: Vec<usize>,
    accepted_at: Option<Duration>,
}

/// All broadcasts of a run, by their numbers.
#[derive(Default)]
pub(crate) struct Ledger {
    broadcasts: RefCell<Vec<Broadcast>>,
    /// The accepted broadcasts whose [`DELIVERY_TIME`] has not ended, and when they were accepted.
    unchecked: RefCell<VecDeque<(usize, Duration)>>,
    /// The accepted broadcasts that a listed process lacks and can still pull.
    incomplete: RefCell<Vec<(usize, Duration)>>,
    /// When each process was last told that it has missed broadcasts, by its id.
    told_at: RefCell<BTreeMap<usize, Duration>>,
    /// The processes whose `leave` has promised that a member that stays has their broadcasts.
    handed_over: RefCell<BTreeSet<usize>>,
}

impl Ledger {
    /// Returns the number of the broadcast.
    pub(crate) fn begin(&self, world: &World, from: &Rc<Process>) -> usize {
        let members = from.node().map(|node| node.members()).unwrap_or_default();
        let listed = members.iter().filter_map(|member| world.process_of(member)).collect();

        let mut broadcasts = self.broadcasts.borrow_mut();
        let from = Rc::clone(from);
        broadcasts.push(Broadcast { from, listed, receivers: Vec::new(), accepted_at: None });
        broadcasts.len() - 1
    }

    pub(crate) fn accept(&self, number: usize, at: Duration) {
        self.broadcasts.borrow_mut()[number].accepted_at = Some(at);
        self.unchecked.borrow_mut().push_back((number, at));
        self.incomplete.borrow_mut().push((number, at));
    }

    pub(crate) fn note_missed(&self, process: &Process, at: Duration) {
        self.told_at.borrow_mut().insert(process.id, at);
    }

    /// Notes that `leave` has returned `Ok`, while the process listed this many other members.
    pub(crate) fn note_leave(&self, world: &World, process: &Process, listed: usize) {
        let has_just_left = |other: &&Rc<Process>| match other.stopped.get() {
            Some((at, Ending::Leave)) => other.id != process.id && world.now() < at + 2 * MINUTE,
            _ => false,
        };
        // The process still lists members that have begun to leave, but haven't announced it.
        let staying = listed.min(world.running().len());
        if world.processes().iter().filter(has_just_left).count() <= staying {
            self.handed_over.borrow_mut().insert(process.id);
        }
    }

    pub(crate) fn deliver(&self, world: &World, number: usize, receiver: &Process) {
        let Broadcast { from, receivers, .. } = &mut self.broadcasts.borrow_mut()[number];
        if !receivers.contains(&receiver.id) {
            receivers.push(receiver.id);
        } else if world.scenario.settings.is_native() {
            let detail = format!("broadcast {number} of {from} has reached {receiver} twice");
            report(world, Promise::AtMostOnce, world.now(), &detail);
        }
    }
}

/// Checks what the running processes still lack, once the cluster has recovered from all steps.
pub(super) fn check_losses(world: &World) {
    let scenario = &world.scenario;
    if !scenario.settings.is_native() || !world.checks.is_whole() {
        return;
    }

    let ledger = &world.checks.broadcasts;
    let processes = world.processes();
    let mut needlessly_told = ledger.told_at.borrow().clone();
    for (number, broadcast) in ledger.broadcasts.borrow().iter().enumerate() {
        let Broadcast { from, listed, receivers, accepted_at } = broadcast;
        let lacks = |process: &Process| process.id != from.id && !receivers.contains(&process.id);
        let Some(accepted_at) = *accepted_at else { continue };
        needlessly_told
            .retain(|id, _| !lacks(&processes[*id]) || accepted_at < processes[*id].started);
        check_hand_over(world, number, broadcast, accepted_at);

        // A broadcast that only stopped processes have had leaves no trace.
        let is_known = from.is_running() || receivers.iter().any(|id| processes[*id].is_running());
        for missed in listed.iter().filter(|it| is_known && it.is_running() && lacks(it)) {
            let detail = format!("broadcast {number} of {from} has never reached {missed}");
            let keeps_up = scenario.flood_before(accepted_at).is_some_and(|flood| {
                let period = flood.at..=world.now();
                // Packets on streams wait behind the sender's whole backlog, so it appears dead.
                let is_sender_cut_off = scenario.settings.transport == TransportKind::Pool
                    && is_slower(world, from, flood)
                    && world.checks.members.count_since((missed, from), flood.at) > 0;
                !scenario.delays_messages(missed.slot, &period)
                    && !is_excused(world, missed, flood)
                    && !is_sender_cut_off
            });
            if keeps_up {
                report(world, Promise::FloodArrives, accepted_at, &detail);
            }
            if ledger.told_at.borrow().get(&missed.id).is_none_or(|at| *at < accepted_at) {
                report(world, Promise::LossIsReported, accepted_at, &detail);
            }
        }
    }

    // A member that is far behind may give up on a gap that a pull still closes.
    let flood = scenario.flood_before(world.now());
    needlessly_told.retain(|id, _| flood.is_none_or(|it| !is_excused(world, &processes[*id], it)));
    for (id, at) in needlessly_told.into_iter().filter(|(id, _)| processes[*id].is_running()) {
        let detail = format!("{} has every broadcast since its start", processes[id]);
        report(world, Promise::ReportedLossIsReal, at, &detail);
    }
}

/// Returns whether the links during the flood are too narrow for the process to get everything.
fn is_excused(world: &World, process: &Process, flood: &Step) -> bool {
    let timeout = world.scenario.settings.protocol().stream_timeout.as_secs_f64();
    let outlasts_timeout = |step: &Step| match step.action {
        Action::Throttle { bytes_per_second, .. } => bytes_per_second as f64 * timeout < PULL_BYTES,
        _ => false,
    };
    let mut steps = world.scenario.steps.iter().filter(|step| step.at == flood.at);
    steps.any(outlasts_timeout) || is_slower(world, process, flood)
}

/// Returns whether the process has a narrow link during the flood, while at least half don't.
fn is_slower(world: &World, process: &Process, flood: &Step) -> bool {
    let is_narrow = |process: &Process| {
        let mut steps = world.scenario.steps.iter().filter(|step| step.at == flood.at);
        steps.any(|it| matches!(it.action, Action::Throttle { slot, .. } if slot == process.slot))
    };
    let running = world.running();
    is_narrow(process) && 2 * running.iter().filter(|it| is_narrow(it)).count() <= running.len()
}

fn check_hand_over(world: &World, number: usize, broadcast: &Broadcast, accepted_at: Duration) {
    let Broadcast { from, listed, receivers, .. } = broadcast;
    let ledger = &world.checks.broadcasts;
    let Some((left_at, _)) = from.stopped.get() else { return };
    let has_peers = listed.iter().any(|process| process.id != from.id);
    if !has_peers || !ledger.handed_over.borrow().contains(&from.id) {
        return;
    }

    let period = accepted_at..=left_at + LEAVE_TIMEOUT;
    let may_have_confirmed = |process: &Rc<Process>| {
        // The sender may not know of an earlier stop, and can't know of a later one.
        // Without delay, the sender's leave can even arrive before the next slot begins its own.
        let is_later = world.scenario.settings.delay.is_zero() && process.slot > from.slot;
        let stopped_at = process.stopped.get().map(|(at, _)| at);
        let stays = stopped_at.is_none_or(|at| at > accepted_at && (at != left_at || is_later));
        // A member also confirms what it needn't or can't deliver to its application.
        let is_excused = period.contains(&process.started)
            || world.scenario.delays_messages(process.slot, &period)
            || ledger.told_at.borrow().get(&process.id).is_some_and(|at| *at >= accepted_at);
        process.id != from.id && stays && (receivers.contains(&process.id) || is_excused)
    };
    if !world.processes().iter().any(may_have_confirmed) {
        let detail = format!("{from} has left with Ok, but no member has its broadcast {number}");
        report(world, Promise::LeaveHandsOver, accepted_at, &detail);
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    check_delivery(sample);
    check_catch_up(sample);
}

fn check_delivery(sample: &Sample<'_>) {
    let ledger = &sample.world.checks.broadcasts;
    let mut unchecked = ledger.unchecked.borrow_mut();
    let due = unchecked.partition_point(|(_, at)| *at + DELIVERY_TIME <= sample.now);
    for (number, accepted_at) in unchecked.drain(..due) {
        let Broadcast { from, listed, receivers, .. } = &ledger.broadcasts.borrow()[number];
        let period = sample.period(accepted_at, DELIVERY_TIME);
        let is_missed = |process: &&Rc<Process>| {
            process.id != from.id
                && !receivers.contains(&process.id)
                && !sample.world.scenario.delays_messages(process.slot, &period)
        };
        let report_missed = |promise, missed: &Process| {
            let detail = format!("broadcast {number} of {from} has not reached {missed}");
            report(sample.world, promise, accepted_at, &detail);
        };

        for missed in listed.iter().filter(is_missed) {
            if sample.world.scenario.settings.is_daily && from.is_running() && missed.is_running() {
                report_missed(Promise::ListedGetsBroadcast, missed);
            }
        }

        let missed = sample.views.iter().map(|view| &view.process).find(is_missed);
        let Some(missed) = missed else { continue };
        if must_reach_all(sample, accepted_at) {
            report_missed(Promise::BroadcastArrives, missed);
        }
    }
}

fn check_catch_up(sample: &Sample<'_>) {
    let ledger = &sample.world.checks.broadcasts;
    let broadcasts = ledger.broadcasts.borrow();
    let lacking = |number: usize| {
        let Broadcast { from, listed, receivers, .. } = &broadcasts[number];
        listed.iter().filter(|it| it.id != from.id && !receivers.contains(&it.id))
    };
    let mut incomplete = ledger.incomplete.borrow_mut();
    incomplete.retain(|(number, at)| {
        sample.now + CATCH_UP_TIME < *at + LOG_AGE && lacking(*number).any(|it| it.is_running())
    });

    for &(number, accepted_at) in &*incomplete {
        let period = sample.period(accepted_at, MINUTE / 4);
        if !is_reunited(sample, accepted_at, &period) {
            continue;
        }
        let from = &*broadcasts[number].from;
        for missed in lacking(number) {
            let reads = !sample.world.scenario.delays_messages(missed.slot, &period);
            if reads && sample.have_run_with_common_keys(from, missed, *period.start()) {
                let detail =
                    || format!("{missed} has not caught up on broadcast {number} of {from}");
                let limit = |_| CATCH_UP_TIME;
                sample.report_after(Promise::MissedBroadcastArrives, (missed, from), limit, detail);
            }
        }
    }
}

/// Returns whether the period had only cuts and pauses, which have all ended after the broadcast,
/// and the members list each other again.
fn is_reunited(sample: &Sample<'_>, accepted_at: Duration, period: &Period) -> bool {
    let scenario = &sample.world.scenario;
    let faults = || scenario.during(period).filter(|step| step.is_fault());
    let is_outage = |step: &Step| match step.action {
        Action::Link(fault) => fault.is_cut(),
        _ => matches!(step.action, Action::Pause { .. }),
    };
    scenario.settings.is_native()
        && faults().any(|step| accepted_at < step.end())
        && faults().all(|step| is_outage(step) && step.end() <= sample.now)
        && sample.views.iter().all(|it| it.members.len() == sample.views.len() && !it.has_twin)
        && sample.pairs().all(|(a, b)| a.lists(b))
}

/// Returns whether the members have stayed the same around a broadcast, and their only faults were
/// short cuts.
fn must_reach_all(sample: &Sample<'_>, accepted_at: Duration) -> bool {
    let scenario = &sample.world.scenario;
    let period = sample.period(accepted_at, MINUTE / 2);
    let slots: Slots = sample.views.iter().map(|view| view.process.slot).collect();
    let longest_cut = sample.limits.protocol.gossip_interval * SURVIVED_INTERVALS;
    let lists_only_running = sample.views.iter().all(|it| it.members.len() == sample.views.len());
    // On a lossy WAN, QUIC's window carries less than a flood, just as a narrow link does.
    let is_congested = scenario.settings.uses_quic()
        && scenario.settings.loss > 0.0
        && scenario.settings.delay >= Duration::from_millis(10)
        && scenario.flood_before(accepted_at).is_some();

    scenario.settings.is_native()
        && !is_congested
        && scenario.cut_time(slots, &period).is_some_and(|time| time <= longest_cut)
        && lists_only_running
        && sample.world.changes(&period) == 0
        && sample
            .all_pairs()
            .all(|(a, b)| sample.are_members(&a.process, &b.process, *period.start()))
}
