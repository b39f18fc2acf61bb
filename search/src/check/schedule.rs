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

/// When each key was first seen as a primary key. The age that a node reports could be wrong.
#[derive(Default)]
pub(super) struct Primaries(RefCell<BTreeMap<Fingerprint, Duration>>);

pub(super) fn check(sample: &Sample<'_>) {
    let world = sample.world;
    let settings = &world.scenario.settings;
    let mut primaries = world.checks.primaries.0.borrow_mut();
    for primary in sample.views.iter().filter_map(|view| view.keys.first()) {
        primaries.entry(*primary).or_insert(sample.now);
    }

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

        let age = sample.now - primaries[&view.keys[0]];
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
