//! Checks the promises of the manual while a scenario runs.
//!
//! Most promises have one form: while some premises hold, a wrong view does not last longer than a limit. The checks take
//! a [`Sample`] of all nodes four times a second, and time each such condition. A fault suspends the promises between the
//! members that it affects. Some limits are tighter while the whole cluster has no fault.
//!
//! A new promise needs a variant of [`Promise`], a check, and a [plant](crate::run::Plant) that breaks it.

mod broadcasts;
pub(crate) mod calls;
pub(crate) mod cost;
pub(crate) mod health;
pub(crate) mod keys;
mod limits;
mod members;
mod sample;
mod schedule;
pub(crate) mod state;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use memberlist::transport::lock;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::limits::Limits;
use self::sample::{History, Sample};
use crate::run::{Process, World};
use crate::scenario::Settings;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval from [`SLOW_SAMPLES_AFTER`] after the last step on. Only long limits remain by then.
const SLOW_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SLOW_SAMPLES_AFTER: Duration = Duration::from_secs(30);

/// The message of the last panic. The runtime catches the panics of tasks, so only a hook sees them.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Promise {
    StoppedIsRemoved,
    NewIsListed,
    NoWrongDeath,
    OneCluster,
    OneProcessPerName,
    MapsAgree,
    SmallChangeIsFast,
    SettledHasMaps,
    AtMostOnce,
    ResultIsTrue,
    CallEndsInTime,
    CallEndsAtDeath,
    CallSucceeds,
    WarmCallIsFast,
    BroadcastArrives,
    NoLockout,
    RemovedKeyStaysAway,
    KeyCommandEnds,
    RotationSucceeds,
    GivenUpLacksNewKey,
    KeyIsReplacedOnTime,
    DueStepIsTaken,
    WrongViewIsUnhealthy,
    FaultlessIsHealthy,
    IdleTasks,
    IdleStreams,
    IdleMemory,
    IdleTraffic,
    NoPanic,
}

/// The process that has observed a broken promise, and the process that the promise is about.
type Parties<'a> = (&'a Process, &'a Process);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Violation {
    pub(crate) promise: Promise,
    pub(crate) text: String,
}

/// The state of all checks of one run.
pub(crate) struct Checks {
    limits: Limits,
    history: RefCell<History>,
    violations: RefCell<Vec<Violation>>,
    pub(crate) members: members::Removals,
    state: state::Lags,
    pub(crate) calls: calls::Ledger,
    pub(crate) broadcasts: broadcasts::Ledger,
    pub(crate) keys: keys::Commands,
    primaries: schedule::Primaries,
}

impl Checks {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            limits: Limits::new(settings),
            history: RefCell::default(),
            violations: RefCell::default(),
            members: members::Removals::default(),
            state: state::Lags::default(),
            calls: calls::Ledger::default(),
            broadcasts: broadcasts::Ledger::default(),
            keys: keys::Commands::default(),
            primaries: schedule::Primaries::default(),
        }
    }

    /// Checks the calls and the key commands, long after the last of them has begun.
    pub(crate) fn check_ends(&self, world: &World) {
        self.calls.check_results(world);
        self.keys.check_all_ended(world);
    }

    pub(crate) fn finish(&self, world: &World) -> Vec<Violation> {
        if let Some(detail) = lock(&PANIC).take() {
            report(world, Promise::NoPanic, world.now(), &detail);
        }
        self.violations.take()
    }
}

/// Makes each later panic a violation. With `is_printed`, the panic also goes to the standard error.
pub(crate) fn catch_panics(is_printed: bool) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        *lock(&PANIC) = Some(panic.to_string());
        if is_printed {
            print(panic);
        }
    }));
}

/// Records a broken promise. `since` is the start of the wrong view or of the call.
fn report(world: &World, promise: Promise, since: Duration, detail: &str) {
    let (since, now) = (since.as_secs_f64(), world.now().as_secs_f64());
    let text = format!("{promise:?} from {since:.3} to {now:.3} s: {detail}");
    let violation = Violation { promise, text };
    let mut violations = world.checks.violations.borrow_mut();
    if !violations.iter().any(|other| other.promise == promise) {
        world.log(format_args!("VIOLATION {}", violation.text));
        violations.push(violation);
    }
}

/// Checks samples until the task is aborted.
pub(crate) async fn watch(world: Rc<World>) {
    loop {
        let is_late = world.now() > world.scenario.end() + SLOW_SAMPLES_AFTER;
        sleep(if is_late { SLOW_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL }).await;
        let sample = Sample::take(&world);
        members::check(&sample);
        state::check(&sample);
        calls::check(&sample);
        broadcasts::check(&sample);
        keys::check(&sample);
        schedule::check(&sample);
        health::check(&sample);
        sample.finish();
    }
}
