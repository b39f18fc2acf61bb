//! The promises about the steps that no operator starts.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use memberlist::security::Fingerprint;

use super::Promise;
use super::limits::MINUTE;
use super::sample::Sample;

/// The longest backoff of a blocked step without a schedule.
const SLOW_RETRY: Duration = Duration::from_secs(600);

/// For each process by its id and each key: when a member first encrypted with the key.
///
/// The age that a node reports could be wrong. So the checks pass these times from member to
/// member themselves. A restart loses them, since the wall clock stands still in virtual time.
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

pub(super) fn check(sample: &Sample<'_>) {
    let world = sample.world;
    let settings = &world.scenario.settings;
    if !settings.has_keys {
        return;
    }
    let primaries = &world.checks.primaries;
    primaries.update(sample);

    // A single node may not have reached any member since its start.
    let is_whole = world.checks.history.borrow().is_whole && sample.views.len() > 1;
    if !is_whole || world.scenario.has_faults(&(sample.now..=sample.now)) {
        return;
    }

    // A step waits for each silent seed several times.
    let retry = settings.rotate_every.map_or(SLOW_RETRY, |interval| interval / 20);
    let limit = |_| retry + MINUTE + sample.limits.protocol.stream_timeout * 4;
    let is_running = |name: &str| sample.views.iter().any(|view| view.process.name == name);
    let has_absent_hosts = sample.processes.iter().any(|it| !is_running(&it.name))
        || settings.seed_addresses().any(|at| sample.views.iter().all(|it| it.process.addr != at));
    for view in &sample.views {
        let Some(keys) = view.node.keys() else { continue };
        let process = &*view.process;

        let age = sample.now - primaries.0.borrow()[&(process.id, view.keys[0])];
        if settings.rotate_every.is_some_and(|interval| age > interval) {
            let detail = || format!("{process} encrypts with a key that is {age:?} old");
            sample.report_after(Promise::KeyIsReplacedOnTime, (process, process), limit, detail);
        }

        let status = keys.status();
        let may_be_blocked = has_absent_hosts && !settings.has_join_key;
        if status.next_step_in == Some(Duration::ZERO) && !may_be_blocked {
            let detail = || format!("a step is due at {process}; overdue: {:?}", status.overdue);
            sample.report_after(Promise::DueStepIsTaken, (process, process), limit, detail);
        }
    }
}
