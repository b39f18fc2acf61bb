//! Checks the promises of the manual while a scenario runs.
//!
//! Most promises have one form: while some premises hold, a wrong view does not last longer than a
//! limit. The checks take a [`Sample`] of all nodes four times a second, and time each such
//! condition. A fault suspends the promises between the members that it affects. Some limits are
//! tighter while the whole cluster has no fault. A steady loss of 1 % is no fault.
//!
//! A new promise needs a variant of [`Promise`], a check, and a [plant](crate::world::Plant) that
//! breaks it.

mod app_state;
mod broadcasts;
pub(crate) mod calls;
pub(crate) mod cost;
mod cut_off;
pub(crate) mod daily;
pub(crate) mod exclusion;
pub(crate) mod health;
pub(crate) mod keys;
mod limits;
mod members;
pub(crate) mod reunion;
mod sample;
mod schedule;
pub(crate) mod state;
mod stops;
mod turns;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use memberlist::transport::lock;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::limits::Limits;
use self::sample::{History, Sample};
use crate::scenario::Settings;
use crate::world::Process;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval from [`SLOW_SAMPLES_AFTER`] after the last step on. Only long limits remain by
/// then.
const SLOW_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SLOW_SAMPLES_AFTER: Duration = Duration::from_secs(30);

/// The message of the last panic. The runtime catches the panics of tasks, so only a hook sees
/// them.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// A promise of the manual.
///
/// A promise between two members holds while they *reach* each other: their link loses at most 10 %
/// of its packets, neither host is paused or throttled, and their keys fit. Two round trips must
/// also fit into `stream_timeout`. `NewIsListed`, `NoWrongDeath` and `MemberStatesAgree` even apply
/// if only packets or only streams pass. Without packets, the two round trips of a ping over a
/// stream must fit into its probe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Promise {
    /// A node removes a stopped member. Without other faults, that takes at most 2 s after the
    /// member has announced its leave. With crash detection, it takes at most `crash_window` plus
    /// 2 s after a crash.
    StoppedIsRemoved,
    /// In a calm cluster, a member that receives nothing is removed as soon as a lost host is,
    /// even if it keeps updating its meta.
    CutOffIsRemoved,
    /// In a calm cluster of at least four members in the native format, a member is not steady
    /// after its flapping link has caused three deaths, even if it keeps updating its meta.
    FlappingIsMarked,
    /// A node lists a member that one of its members lists.
    NewIsListed,
    /// A node does not remove a member that was within its reach for the whole maximum suspicion
    /// timeout.
    NoWrongDeath,
    /// With the WAN preset, a cut of up to 30 s in an otherwise calm cluster causes no death.
    WanOutageIsSurvived,
    /// When a partition ends in an otherwise calm cluster, no node suspects a member that was on
    /// its own side. The partition must have lasted until the sides suspected each other.
    OwnSideStaysAlive,
    /// Nodes that reach a common seed list each other. If the seed has changed its name, they need
    /// a label or a key.
    OneCluster,
    /// Two processes with one name that reach each other are not both healthy members for a minute,
    /// except in Go's format.
    OneProcessPerName,
    /// A node gets the current map of each member that it lists. A map that exceeds a packet needs
    /// streams between the two, directly or through other members.
    MemberStatesAgree,
    /// In the native format, a change of up to 2 kB arrives within a second and five round trips,
    /// whatever other members write or send. If other members have faults, it may also wait for one
    /// probe.
    SmallChangeIsFast,
    /// In the native format and without faults, a node that has settled has the maps that its seeds
    /// had at its start.
    SettledHasMemberStates,
    /// In the native format, what members write to their application state during a partition of
    /// an otherwise calm cluster reaches everyone within 5 s of the reunion.
    AppStateIsRepaired,
    /// A request, or a reliable message or broadcast in the native format, never arrives twice.
    AtMostOnce,
    /// In the native format, `shutdown` after a leave returns only once a reading application has
    /// all reliable messages, or its time limit has passed.
    AcknowledgedIsRead,
    /// `Ok` means delivered, and the answer and `may_be_delivered` of a request are right.
    ResultIsTrue,
    /// Each call ends, and a request within its timeout.
    CallEndsInTime,
    /// A call to a removed member ends within five times `stream_timeout`.
    CallEndsAtDeath,
    /// No call fails between two members whose handler answers well within the timeout. That
    /// includes cuts of up to a third of `stream_timeout`, unless a member is declared dead.
    CallSucceeds,
    /// Without faults and other load, a small call takes one round trip if its sender has called
    /// that member within the last 50 s, and that call's stream has had time to open. That includes
    /// key rotations. Over QUIC, the network must lose no packets.
    WarmCallIsFast,
    /// Without faults and large payloads, a message to a slow reader waits for one message of each
    /// other sender at most.
    SendersTakeTurns,
    /// In the native format, a broadcast reaches all members that read their messages, while the
    /// members stay the same. The only faults may be cuts of up to five gossip intervals.
    BroadcastArrives,
    /// In the native format, a member that has missed a broadcast in a cut or a pause gets it
    /// within 5 s of the reunion.
    MissedBroadcastArrives,
    /// In the native format, a member that keeps reading misses no broadcast of a flood, even if
    /// all links are narrow.
    FloodArrives,
    /// In the native format, a member that never gets a broadcast is told that it has missed some,
    /// if the sender listed it and a running process has had the broadcast.
    LossIsReported,
    /// A member that gets every broadcast since its start is never told that it has missed some.
    ReportedLossIsReal,
    /// In the native format, if `leave` returns `Ok`, each broadcast of the process reaches a
    /// member that doesn't leave with it, unless most members have left.
    LeaveHandsOver,
    /// Without force or `give_up`, a member that has missed a key step gets the new key. That
    /// includes one that has left, and returns within the grace period of a schedule. With a join
    /// key, it holds for each host and after any command.
    NoLockout,
    /// After a command has removed a key, no member holds it for more than a minute.
    RemovedKeyStaysAway,
    /// Each key command ends.
    KeyCommandEnds,
    /// Without faults, only absent hosts or an automatic step at the same time may stop a rotation.
    RotationSucceeds,
    /// A rotation after `give_up` ends with a key that did not exist before.
    GivenUpLacksNewKey,
    /// A schedule replaces the key after its interval, whichever hosts are absent.
    KeyIsReplacedOnTime,
    /// An old key goes after its grace period, if no host is absent or the cluster has a join key.
    DueStepIsTaken,
    /// With a schedule, the members of a whole cluster soon encrypt with one key.
    OnePrimaryKey,
    /// `health` names a member that shares no join key with the node.
    OtherJoinKeyIsReported,
    /// After an exclusion that has reached all members, the excluded host shares no key with any of
    /// them.
    ExcludedStaysOut,
    /// A node whose list or maps stay wrong for a minute is not healthy. Where the protocol may
    /// take longer than a minute, as with the backoff of seeds, the check waits for that limit
    /// instead.
    WrongViewIsUnhealthy,
    /// A node without a fault is healthy, even if another member has one. In a cut between groups,
    /// only the smaller side has the fault, unless the cluster has zones and the cuts are short. A
    /// node may be degraded for 40 probe intervals.
    FaultlessIsHealthy,
    /// In the end, the cluster runs few more tasks than a fresh one. No task outlives its node.
    IdleTasks,
    /// In the end, the cluster has few more streams than a fresh one. No stream outlives its node.
    IdleStreams,
    /// In the end, the cluster needs little more memory than a fresh one.
    IdleMemory,
    /// In the end, the cluster sends little more than a fresh one, if it has removed all stopped
    /// members.
    IdleTraffic,
    /// No task panics. A node does if an invariant of its state machine is broken.
    NoPanic,

    // The following promises hold on an ordinary day. Those about listed members end when a process
    // leaves.
    /// A call to a listed member succeeds within 10 s, plus the time of its handler.
    ListedCanBeCalled,
    /// A broadcast reaches each member that its sender lists.
    ListedGetsBroadcast,
    /// A change of member state reaches each node that lists its owner within 15 s.
    ListedGetsState,
    /// At the end of the day, each node has the current meta of each running process.
    MetaAgrees,
    /// A request succeeds if a leaving process has taken it, and answers within the time limit of
    /// `shutdown`.
    TakenRequestIsAnswered,
    /// A request that has reached the queue of a leaving process, and stays there, fails as safe to
    /// repeat.
    QueuedRequestIsRepeatable,
    /// `leave` succeeds, and so does `join` while another seed runs.
    JoinAndLeaveSucceed,
    /// No member is suspected or declared dead, and only a process that leaves is removed.
    NoSuspicion,
    /// `health` has no findings.
    NoFinding,
    /// The log has no warnings.
    NoWarning,
}

/// The process that has observed a broken promise, and the process that the promise is about.
type Parties<'a> = (&'a Process, &'a Process);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Violation {
    pub(crate) promise: Promise,
    pub(crate) text: String,
}

/// The world of a run, with its checks.
pub(crate) type World = crate::world::World<Checks>;

/// The state of all checks of one run.
pub(crate) struct Checks {
    limits: Limits,
    history: RefCell<History>,
    violations: RefCell<Vec<Violation>>,
    pub(crate) members: members::Removals,
    pub(crate) reunion: reunion::Suspicions,
    state: state::Lags,
    pub(crate) calls: calls::Ledger,
    pub(crate) broadcasts: broadcasts::Ledger,
    pub(crate) keys: keys::Commands,
    primaries: schedule::Primaries,
    pub(crate) steps: schedule::Steps,
}

impl Checks {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            limits: Limits::new(settings),
            history: RefCell::default(),
            violations: RefCell::default(),
            members: members::Removals::default(),
            reunion: reunion::Suspicions::default(),
            state: state::Lags::default(),
            calls: calls::Ledger::default(),
            broadcasts: broadcasts::Ledger::default(),
            keys: keys::Commands::default(),
            primaries: schedule::Primaries::default(),
            steps: schedule::Steps::default(),
        }
    }

    /// Returns whether all running processes listed exactly each other in the last sample.
    pub(crate) fn is_whole(&self) -> bool {
        self.history.borrow().is_whole
    }

    /// Checks the calls, broadcasts and key commands, long after the last of them has begun.
    pub(crate) fn check_ends(&self, world: &World) {
        self.calls.check_results(world);
        broadcasts::check_losses(world);
        self.keys.check_all_ended(world);
    }

    pub(crate) fn finish(&self, world: &World) -> Vec<Violation> {
        if let Some(detail) = lock(&PANIC).take() {
            report(world, Promise::NoPanic, world.now(), &detail);
        }
        self.violations.take()
    }
}

/// Makes each later panic a violation. With `is_printed`, the panic also goes to the standard
/// error.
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
        cut_off::check(&sample);
        reunion::check(&sample);
        state::check(&sample);
        app_state::check(&sample);
        calls::check(&sample);
        broadcasts::check(&sample);
        keys::check(&sample);
        schedule::check(&sample);
        health::check(&sample);
        sample.finish();
    }
}
