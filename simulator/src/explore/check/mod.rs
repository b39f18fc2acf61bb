//! The invariants. Each one has a file, and is checked at every transition of every state machine.
//!
//! A check gets the actual state, the views before the transition, and the transition. It returns a
//! description of the problem. The first violation ends the run.
//!
//! A *view* is a process's list of live members. The invariants do not apply to processes that have
//! left or are frozen.

mod agreement;
mod authorship;
mod broadcasts;
mod budget;
mod crash_evidence;
mod detection;
mod incarnation;
mod limits;
mod member_state;
#[cfg(test)]
mod planted;
mod quiet;
mod removal;
mod sequence;
mod spread;
mod stays_dead;
mod stays_left;
mod user_states;
mod wrong_death;

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_protocol::Event;

pub use agreement::disagreement;
pub(crate) use member_state::{RUN_KEY, outdated_copy};

use self::wrong_death::Reachability;
use super::actual_state::{ActualState, Subject};
use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;
use crate::world::{Before, Watch, World};

/// The result of a check: `Err` contains the description of the problem.
pub(crate) type Verdict = Result<(), String>;

/// The time of a transition, and the state against which it is checked.
pub(crate) struct CheckContext<'a> {
    pub(crate) at: Time,
    pub(crate) actual: &'a ActualState,
    pub(crate) reachability: &'a Reachability,
    pub(crate) calm: Option<&'a RecoveryPhase>,
}

/// The phase after the last fault, with its bounds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RecoveryPhase {
    /// When the last fault ended.
    pub since: Time,
    /// When the views must be right about all live members. This is the end of the calm bound, or
    /// earlier if the views have agreed.
    pub settled: Time,
    /// How long a crashed or departed member may stay in other views.
    pub removal: Duration,
    /// The longest delay of a packet.
    pub delay: Duration,
}

impl RecoveryPhase {
    /// Returns whether the views have settled. From then on, only records of members that a fault
    /// has touched may change.
    pub(crate) fn is_settled(&self, at: Time) -> bool {
        at > self.settled
    }

    /// Returns whether no fault has touched a process since the views settled.
    pub(crate) fn is_untouched(&self, subject: &Subject) -> bool {
        subject.since < self.settled
    }
}

/// One invariant.
pub(crate) trait Check: Send {
    /// Returns its name in reports.
    fn name(&self) -> &'static str;

    /// Checks an event of a state machine. The views are those before the event.
    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let _ = (context, process, event);
        Ok(())
    }

    /// Checks the state after an input was handled. The views are up to date.
    fn stepped(&mut self, context: &CheckContext<'_>, process: &Process) -> Verdict {
        let _ = (context, process);
        Ok(())
    }

    /// Checks a broadcast that was accepted.
    fn broadcast(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        payload: &[u8],
    ) -> Verdict {
        let _ = (context, process, payload);
        Ok(())
    }

    /// Checks a finished exchange of application states.
    fn exchanged(
        &mut self,
        context: &CheckContext<'_>,
        asking: &Process,
        answering: &Process,
        before: &Before,
    ) -> Verdict {
        let _ = (context, asking, answering, before);
        Ok(())
    }

    /// Checks a packet that was sent.
    fn sent(&mut self, context: &CheckContext<'_>, process: &Process, bytes: &[u8]) -> Verdict {
        let _ = (context, process, bytes);
        Ok(())
    }
}

/// A broken invariant.
#[derive(Clone, PartialEq, Debug)]
pub struct Violation {
    /// The name of the invariant.
    pub check: &'static str,
    /// The time of the violation.
    pub at: Time,
    /// The description.
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {:.3} s: {}", self.check, self.at.as_secs_f64(), self.what)
    }
}

/// Observes a world and runs all checks.
pub struct Checkers {
    actual: ActualState,
    reachability: Reachability,
    calm: Option<RecoveryPhase>,
    checks: Vec<Box<dyn Check>>,
    violation: Option<Violation>,
}

impl Default for Checkers {
    fn default() -> Self {
        Self {
            actual: ActualState::default(),
            reachability: Reachability::default(),
            calm: None,
            checks: vec![
                Box::new(sequence::Sequence),
                Box::new(stays_left::StaysLeft),
                Box::new(incarnation::Incarnation),
                Box::new(authorship::Authorship::default()),
                Box::new(limits::Limits),
                Box::new(budget::Budget),
                Box::new(crash_evidence::CrashEvidence),
                Box::new(wrong_death::WrongDeath),
                Box::new(quiet::Quiet::default()),
                Box::new(detection::Detection::default()),
                Box::new(spread::Spread::default()),
                Box::new(stays_dead::StaysDead),
                Box::new(removal::Removal),
                Box::new(broadcasts::Broadcasts::default()),
                Box::new(user_states::UserStates),
                Box::new(member_state::MemberStates::default()),
            ],
            violation: None,
        }
    }
}

impl Checkers {
    /// Returns the actual state and all views.
    pub fn actual(&self) -> &ActualState {
        &self.actual
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Starts the phase without faults, or updates it when the views have settled.
    pub fn set_calm(&mut self, calm: RecoveryPhase) {
        self.calm = Some(calm);
    }

    /// Ends the phase without faults, since processes are restarted from now on.
    pub fn end_calm(&mut self) {
        self.calm = None;
    }

    /// Adds a violation that was found outside of the checks.
    pub fn report(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    /// Checks that the events of a process add up to its table.
    pub(crate) fn final_view(&self, process: &Process) -> Verdict {
        let all_processes: Vec<ProcessId> = self.actual.subjects().map(|(id, _)| id).collect();
        sequence::table_matches(&self.actual, process, &all_processes)
    }

    fn run_checks(
        &mut self,
        at: Time,
        mut run: impl FnMut(&mut dyn Check, &CheckContext<'_>) -> Verdict,
    ) {
        if self.violation.is_some() {
            return;
        }
        let context = CheckContext {
            at,
            actual: &self.actual,
            reachability: &self.reachability,
            calm: self.calm.as_ref(),
        };
        for check in &mut self.checks {
            if let Err(what) = run(check.as_mut(), &context) {
                self.violation = Some(Violation { check: check.name(), at, what });
                return;
            }
        }
    }
}

impl World<Checkers> {
    /// Shows the state of the links to the checks. Call it after each change of the network.
    ///
    /// A link counts as unreliable if a round trip may exceed the probe timeout.
    pub fn observe_network(&mut self) {
        let Some(first) = self.processes().first() else { return };
        let max_delay = first.config().probe_timeout / 2;
        let processes = self.processes().len();
        let now = self.now();
        self.watch.reachability.observe(&self.network, processes, max_delay, now);
    }
}

impl Watch for Checkers {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        self.actual.announced(process);
        self.run_checks(at, |check, context| check.happened(context, process, event));
        self.actual.happened(at, process, event);
    }

    fn stepped(&mut self, at: Time, process: &Process) {
        self.actual.announced(process);
        let touched = self.actual.take_touched(process.id);
        if let Err(what) = sequence::table_matches(&self.actual, process, &touched) {
            self.report(Violation { check: "sequence", at, what });
        }
        self.run_checks(at, |check, context| check.stepped(context, process));
    }

    fn sent(&mut self, at: Time, from: &Process, _: SocketAddr, bytes: &[u8]) {
        self.run_checks(at, |check, context| check.sent(context, from, bytes));
    }

    fn broadcast(&mut self, at: Time, process: &Process, payload: &[u8]) {
        self.run_checks(at, |check, context| check.broadcast(context, process, payload));
    }

    fn exchanged(&mut self, at: Time, asking: &Process, answering: &Process, before: &Before) {
        self.run_checks(at, |check, context| check.exchanged(context, asking, answering, before));
    }

    fn changed(&mut self, at: Time, process: &Process) {
        self.actual.changed(at, process);
    }
}
