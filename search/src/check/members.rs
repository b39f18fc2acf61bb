//! The promises about member lists.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use memberlist::{Member, WireFormat};

use super::limits::MINUTE;
use super::sample::{Sample, View};
use super::{Parties, Promise, health, report};
use crate::scenario::{Action, Effect, Ending, LEAVE_TIMEOUT, Preset, Reach, Step, WAN_OUTAGE};
use crate::world::Process;

/// How long a stopped process may stay in member lists, if a last survivor lists it.
const MAX_STALE_TIME: Duration = Duration::from_secs(240);

/// The removals that nodes have reported, each with its observer and its time.
#[derive(Default)]
pub(crate) struct Removals {
    all: RefCell<Vec<(Rc<Process>, Member, Duration)>>,
    /// The number of removals that earlier samples have checked.
    checked: Cell<usize>,
}

impl Removals {
    pub(crate) fn note_removal(&self, observer: &Rc<Process>, member: &Member, at: Duration) {
        self.all.borrow_mut().push((Rc::clone(observer), member.clone(), at));
    }

    /// Returns how long a `leave` that began at this time has spent on delivering member state and
    /// metadata, which may take half of its timeout.
    fn delay_of_leave(&self, process: &Process, began: Duration) -> Duration {
        let all = self.all.borrow();
        let own = all.iter().rfind(|(by, member, _)| by.id == process.id && by.matches(member));
        own.map_or(Duration::MAX, |(.., at)| at.saturating_sub(began)).min(LEAVE_TIMEOUT / 2)
    }

    /// Returns how often the observer has removed the other process since this time.
    pub(super) fn count_since(&self, (observer, removed): Parties<'_>, since: Duration) -> usize {
        let all = self.all.borrow();
        let recent = all.iter().filter(|(.., at)| *at >= since);
        recent.filter(|(by, member, _)| by.id == observer.id && removed.matches(member)).count()
    }
}

pub(super) fn check(sample: &Sample<'_>) {
    let removals = &sample.world.checks.members;
    let all = removals.all.borrow();
    for (observer, member, at) in &all[removals.checked.replace(all.len())..] {
        check_removal(sample, observer, member, *at);
    }
    for observer in sample.views.iter().filter(|view| !view.has_twin) {
        let listed = sample.processes.iter().filter(|process| observer.listed[process.id]);
        for stopped in listed.filter(|process| !process.is_running()) {
            check_stopped(sample, observer, stopped);
        }
    }
    for (observer, other) in sample.pairs().filter(|(observer, other)| !observer.lists(other)) {
        check_unlisted(sample, observer, other);
    }
    for (one, other) in sample.all_pairs().filter(|(a, b)| a.process.name == b.process.name) {
        check_twins(sample, one, other);
    }
}

/// Returns whether the other side of a partition may have declared the member dead, while a round
/// trip took longer than the verification of such a report.
fn is_refutation_too_slow(sample: &Sample<'_>, member: &Process, since: Duration) -> bool {
    let period = since..=sample.now;
    let cuts_off = |step: &Step| match step.action {
        Action::Link(fault) if fault.is_cut() => {
            sample.views.iter().any(|view| fault.affects(member.slot, view.process.slot))
        }
        _ => false,
    };
    sample.round_trip(since) > sample.limits.protocol.probe_timeout * 2
        && sample.world.scenario.during(&period).any(cuts_off)
}

/// A node must not remove a member that it could reach for as long as any suspicion lasts.
fn check_removal(sample: &Sample<'_>, observer: &Process, member: &Member, at: Duration) {
    let Some(removed) = sample.views.iter().find(|view| view.process.matches(member)) else {
        return;
    };
    let has_twin = removed.has_twin || sample.view_of(observer).is_none_or(|view| view.has_twin);
    let since = at.saturating_sub(sample.limits.longest_suspicion() + sample.round_trip(at));
    let is_reached = sample.reach_since(observer, &removed.process, since) >= Reach::Half;
    if !has_twin && is_reached && !is_refutation_too_slow(sample, &removed.process, since) {
        let detail = format!("{observer} lists {} as {}", removed.process, member.state);
        report(sample.world, Promise::NoWrongDeath, since, &detail);
    }
    if !has_twin && follows_short_wan_outage(sample, at) {
        let detail = format!("{observer} lists {} as {}", removed.process, member.state);
        report(sample.world, Promise::WanOutageIsSurvived, at, &detail);
    }
}

/// Returns whether the only recent event is a cut that the WAN preset promises to ride out.
fn follows_short_wan_outage(sample: &Sample<'_>, at: Duration) -> bool {
    let scenario = &sample.world.scenario;
    let recently = at.saturating_sub(sample.limits.longest_suspicion())..=at;
    let steps: Vec<_> = scenario.during(&recently).collect();
    let is_cut = |step: &Step| matches!(step.action, Action::Link(it) if it.effect == Effect::Cut);
    scenario.settings.preset == Preset::Wan
        && matches!(steps[..], [only] if is_cut(only) && only.lasts <= WAN_OUTAGE)
}

fn check_stopped(sample: &Sample<'_>, observer: &View, stopped: &Process) {
    let (limits, process) = (sample.limits, &*observer.process);
    let detail = || format!("{process} still lists {stopped}");
    // The processes that show the observer that its network works: its members, and for a seed also
    // the joiners.
    let is_peer = |it: &&View| {
        it.process.id != process.id && (observer.lists(it) || sample.world.is_seed(process))
    };
    let peers = || sample.views.iter().filter(is_peer);
    let limit = |since| {
        let removal = limits.removal(sample.round_trip(since));
        let start = sample.now.saturating_sub(removal);
        let reach = |peer: &Process| {
            if sample.world.is_seed(process) {
                sample.reach_since(process, peer, start)
            } else {
                sample.members_since(process, peer, start)
            }
        };
        let had_peer = peers().any(|it| reach(&it.process) >= Reach::Full);
        if had_peer { removal } else { removal + limits.isolation() }
    };
    health::note_wrong_view(sample, observer, stopped, limit, detail);
    let has_peer = peers().any(|it| sample.reach(observer, it) >= Reach::Full);
    if has_peer || !sample.world.scenario.has_faults(&(sample.now..=sample.now)) {
        let calm_limit = calm_removal(sample, stopped).filter(|_| has_peer);
        let limit = |since| calm_limit.unwrap_or_else(|| limit(since));
        sample.report_after(Promise::StoppedIsRemoved, (process, stopped), limit, detail);
    }
}

/// Returns the limit for the removal of a process that has stopped alone, in a calm cluster.
fn calm_removal(sample: &Sample<'_>, stopped: &Process) -> Option<Duration> {
    let (at, how) = stopped.stopped.get()?;
    let is_alone = sample.world.stopped_since(at.saturating_sub(MAX_STALE_TIME)).len() == 1;
    let delay = match how {
        Ending::Leave => sample.world.checks.members.delay_of_leave(stopped, at),
        _ => Duration::ZERO,
    };
    (is_alone && sample.is_calm(at, 1)).then(|| delay + sample.limits.calm_removal(how))
}

fn check_unlisted(sample: &Sample<'_>, observer: &View, other: &View) {
    let reach = sample.reach(observer, other);
    if reach == Reach::None {
        return;
    }
    let pair = (&*observer.process, &*other.process);
    let detail = || format!("{} does not list {}", pair.0, pair.1);
    let limits = sample.limits;
    // The name or the address of a stopped process is free only once that process is removed.
    let wait_for_name = |since: Duration| {
        let stopped = sample.world.stopped_since(since.saturating_sub(MAX_STALE_TIME));
        let shares = |old: &Process, new: &Process| old.name == new.name || old.addr == new.addr;
        let waits = stopped.iter().any(|old| shares(old, pair.0) || shares(old, pair.1));
        if waits { limits.removal(sample.round_trip(since)) } else { Duration::ZERO }
    };
    let connects = |via: &View, least| {
        !via.has_twin && sample.reach(via, observer) >= least && sample.reach(via, other) >= least
    };
    let is_between = |via: &View| via.lists(observer) && via.lists(other) && observer.lists(via);
    if sample.views.iter().any(|via| is_between(via) && connects(via, Reach::Half)) {
        let limit = |since| match wait_for_name(since) {
            Duration::ZERO if is_calm_join(sample, since) => limits.calm_spread(),
            wait => wait + limits.spread(sample.round_trip(since)),
        };
        sample.report_after(Promise::NewIsListed, pair, limit, detail);
    }
    let has_common_seed =
        sample.views.iter().any(|via| is_common_seed(sample, via) && connects(via, Reach::Full));
    if has_common_seed && reach >= Reach::Full {
        let limit = |since| wait_for_name(since) + limits.merge(sample.round_trip(since));
        sample.report_after(Promise::OneCluster, pair, limit, detail);
        health::note_wrong_view(sample, observer, pair.1, limit, detail);
    }
}

/// Returns whether the cluster has the native format, no process has stopped, and no fault has
/// occurred recently.
fn is_calm_join(sample: &Sample<'_>, since: Duration) -> bool {
    sample.world.scenario.settings.is_native()
        && sample.is_calm(since, usize::MAX)
        && sample.processes.iter().all(|process| process.is_running())
}

/// Returns whether the process runs at a seed's address, and the members may join it there.
///
/// Without a label or a key, a process with another name at that address could belong to another
/// cluster.
fn is_common_seed(sample: &Sample<'_>, view: &View) -> bool {
    let (world, settings) = (sample.world, &sample.world.scenario.settings);
    world.is_seed(&view.process)
        && (settings.has_label || settings.has_keys || !world.is_renamed_seed(&view.process))
}

/// Of two processes with one name, at most one may act as a healthy member.
fn check_twins(sample: &Sample<'_>, one: &View, other: &View) {
    let have_common_member = sample.views.iter().any(|via| {
        let is_member = |twin: &View| twin.lists(via) && sample.reach(twin, via) >= Reach::Full;
        !via.has_twin && is_member(one) && is_member(other)
    });
    // The twins decide between themselves, by their run ids. Go's format has none.
    let can_decide = sample.reach(one, other) >= Reach::Full
        && sample.world.scenario.settings.format != WireFormat::Hashicorp;
    if have_common_member && can_decide && one.is_healthy() && other.is_healthy() {
        let pair = (&*one.process, &*other.process);
        let detail = || format!("{} and {} are both healthy members", pair.0, pair.1);
        sample.report_after(Promise::OneProcessPerName, pair, |_| MINUTE, detail);
    }
}
