//! The promises about the steps that no operator starts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use memberlist::security::Fingerprint;

use super::limits::MINUTE;
use super::sample::{Sample, View};
use super::{Promise, SLOW_SAMPLE_INTERVAL};
use crate::world::Process;

/// The longest backoff of a blocked step.
const SLOW_RETRY: Duration = Duration::from_secs(600);
/// How long a step may continue after it is no longer due: a pause, and a few rounds.
const STEP_END_TIME: Duration = Duration::from_secs(10);

/// For each process by its id and each key: when a member first encrypted with the key.
///
/// The age that a node reports could be wrong, so the checks pass these times from member to member
/// themselves. A restart loses them, since the wall clock is frozen in virtual time.
#[derive(Default)]
pub(super) struct Primaries(RefCell<BTreeMap<(usize, Fingerprint), Duration>>);

impl Primaries {
    fn update(&self, sample: &Sample<'_>) {
        let mut activations = self.0.borrow_mut();
        for view in &sample.views {
            activations.entry((view.process.id, view.keys[0])).or_insert(sample.now);
        }
        for (one, other) in sample.pairs() {
            if one.keys[0] == other.keys[0] && one.lists(other) && other.lists(one) {
                let theirs = activations[&(other.process.id, other.keys[0])];
                let own = activations.entry((one.process.id, one.keys[0])).or_insert(theirs);
                *own = theirs.min(*own);
            }
        }
    }
}

/// The times of the automatic steps.
#[derive(Default)]
pub(crate) struct Steps {
    /// Since when a step has been due at some process without a break.
    due_since: Cell<Option<Duration>>,
    last_due_at: Cell<Option<Duration>>,
    /// For each process by its id and each replaced key: when its grace period is over at the
    /// latest.
    expiries: RefCell<BTreeMap<(usize, Fingerprint), Duration>>,
}

impl Steps {
    /// Returns whether an automatic step may have run at this time or later.
    pub(super) fn may_have_run_since(&self, since: Duration) -> bool {
        self.last_due_at.get().is_some_and(|at| at + STEP_END_TIME >= since)
    }

    /// Records that a rotation by hand has replaced a key, whose grace period ends at this time.
    pub(crate) fn note_grace(&self, by: &Process, key: Fingerprint, ends_at: Duration) {
        self.expiries.borrow_mut().insert((by.id, key), ends_at);
    }

    fn update(&self, sample: &Sample<'_>) {
        // A whole step fits between two samples.
        let is_due = |view: &View| next_step_in(view).is_some_and(|it| it <= SLOW_SAMPLE_INTERVAL);
        if sample.views.iter().any(is_due) {
            self.due_since.set(self.due_since.get().or(Some(sample.now)));
            self.last_due_at.set(Some(sample.now));
        } else {
            self.due_since.set(None);
        }

        // A key has no grace period while a member encrypts with it.
        let is_in_use = |key| sample.views.iter().any(|view| view.keys[0] == key);
        self.expiries.borrow_mut().retain(|(_, key), _| !is_in_use(*key));
    }

    /// Returns the time for a step that nothing has blocked since this time.
    fn limit(&self, sample: &Sample<'_>, since: Duration) -> Duration {
        let settings = &sample.world.scenario.settings;
        if settings.is_daily {
            return MINUTE;
        }

        // The backoff doubles, so it is no longer than the time for which the step was blocked.
        let blocked_for = since.saturating_sub(self.due_since.get().unwrap_or(since));
        let longest = settings.rotate_every.map_or(SLOW_RETRY, |it| SLOW_RETRY.min(it / 20));
        // A step waits for each silent seed several times.
        blocked_for.min(longest) + MINUTE + sample.limits.protocol.stream_timeout * 4
    }
}

fn next_step_in(view: &View) -> Option<Duration> {
    view.node.keys()?.status().next_step_in
}

pub(super) fn check(sample: &Sample<'_>) {
    let world = sample.world;
    let settings = &world.scenario.settings;
    if !settings.has_keys {
        return;
    }
    world.checks.primaries.update(sample);
    world.checks.steps.update(sample);

    // A single node may not have reached any member since its start.
    let is_whole = world.checks.history.borrow().is_whole && sample.views.len() > 1;
    let is_undisturbed = is_whole && !world.scenario.has_faults(&(sample.now..=sample.now));
    if !is_undisturbed && !settings.is_daily {
        return;
    }

    let is_running = |name: &str| sample.views.iter().any(|view| view.process.name == name);
    let has_absent_hosts = sample.processes.iter().any(|it| !is_running(&it.name))
        || sample
            .world
            .seed_addresses()
            .any(|at| sample.views.iter().all(|it| it.process.addr != at));
    let may_be_blocked = has_absent_hosts && !settings.has_join_key && !settings.is_daily;
    for view in &sample.views {
        check_primary(sample, view);
        if !may_be_blocked {
            check_due_step(sample, view);
        }
    }
}

fn check_primary(sample: &Sample<'_>, view: &View) {
    let Some(interval) = sample.world.scenario.settings.rotate_every else { return };
    let checks = &sample.world.checks;
    let process = &*view.process;
    let limit = |since| checks.steps.limit(sample, since);

    let age = sample.now - checks.primaries.0.borrow()[&(process.id, view.keys[0])];
    if age > interval {
        let detail = || format!("{process} encrypts with a key that is {age:?} old");
        sample.report_after(Promise::KeyIsReplacedOnTime, (process, process), limit, detail);
    }

    let first = &sample.views[0];
    if view.keys[0] != first.keys[0] {
        let other = &*first.process;
        let detail = || format!("{process} has {:?}, and {other} has {:?}", view.keys, first.keys);
        let limit = |since| limit(since) + MINUTE;
        sample.report_after(Promise::OnePrimaryKey, (process, other), limit, detail);
    }
}

fn check_due_step(sample: &Sample<'_>, view: &View) {
    let steps = &sample.world.checks.steps;
    let process = &*view.process;

    // The time that a node reports could be wrong.
    let has_expired = |key: &Fingerprint| {
        steps.expiries.borrow().get(&(process.id, *key)).is_some_and(|at| *at <= sample.now)
    };
    if next_step_in(view) == Some(Duration::ZERO) || view.keys.iter().any(has_expired) {
        let overdue = || view.node.keys()?.status().overdue;
        let detail = || format!("a step is due at {process}; overdue: {:?}", overdue());
        let limit = |since| steps.limit(sample, since);
        sample.report_after(Promise::DueStepIsTaken, (process, process), limit, detail);
    }
}
