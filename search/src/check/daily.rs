//! The promises of an ordinary day: applications and logs notice nothing.
//!
//! The checks of calls, broadcasts and member state have the others.

use std::rc::Rc;
use std::time::Duration;

use memberlist::protocol::Finding;
use memberlist::{Event, JoinError, LeaveError, NodeState};

use super::{Promise, World, report};
use crate::world::Process;

/// The longest time of a call.
pub(super) const CALL_TIME: Duration = Duration::from_secs(10);
/// Part of the error when a seed rejects a join because it has left.
const SEED_HAS_LEFT: &str = "does not admit this node (left)";

fn incident(world: &World, promise: Promise, detail: &str) {
    if world.scenario.settings.is_daily {
        report(world, promise, world.now(), detail);
    }
}

pub(crate) fn note_event(world: &World, observer: &Process, event: &Event) {
    let (Event::Suspected(member) | Event::Left(member)) = event else { return };
    let Some(process) = world.process_of(member) else { return };
    if process.is_running() || member.state != NodeState::Left {
        let detail = format!("{observer} lists {process} as {}", member.state);
        incident(world, Promise::NoSuspicion, &detail);
    }
}

pub(crate) fn note_findings(world: &World, process: &Process, findings: &[Finding]) {
    let is_alone = process.node().is_some_and(|node| node.member_count() == 1);
    for finding in findings {
        let detail = format!("{process} reports {finding:?}");
        if !(is_alone && detail.contains(SEED_HAS_LEFT)) {
            incident(world, Promise::NoFinding, &detail);
        }
    }
}

pub(crate) fn note_warning(world: &World, line: &str) {
    let is_author = |process: &Rc<Process>| line.contains(&format!("own={}}}", process.name));
    let is_exempt = world.processes().into_iter().rfind(is_author).is_some_and(|author| {
        (line.contains(SEED_HAS_LEFT) && !has_earlier_seed(world, &author))
            || rejects_earlier_leaver(world, &author, line)
    });
    if !is_exempt {
        incident(world, Promise::NoWarning, line);
    }
}

/// Returns whether a new process warns of a packet from one that had left before its start. A
/// member that has left misses rotations while it shuts down, and joiners don't get its key.
fn rejects_earlier_leaver(world: &World, author: &Process, line: &str) -> bool {
    let is_sender = |process: &Process| line.ends_with(&format!("from={}", process.addr));
    let was_shutting_down = |process: &Process| {
        process.shutdown_at.get().is_some_and(|at| at <= author.started)
            && process.exited_at.get().is_none_or(|at| author.started <= at)
    };
    // The warning is delayed, in case a key transfer resolves the mismatch.
    let latest = author.started + CALL_TIME + world.checks.limits.protocol.stream_timeout;
    line.contains("rejected a packet: no key")
        && world.now() <= latest
        && world.processes().iter().any(|process| is_sender(process) && was_shutting_down(process))
}

/// Returns whether another seed has run for as long as the process.
fn has_earlier_seed(world: &World, process: &Process) -> bool {
    world.running().iter().any(|other| other.id < process.id && world.is_seed(other))
}

/// A join may fail only if its process leaves, or if no other seed has run all the time.
pub(crate) fn note_failed_join(world: &World, process: &Process, error: &JoinError) {
    if process.is_running() && has_earlier_seed(world, process) {
        incident(world, Promise::JoinAndLeaveSucceed, &format!("{process}: {error}"));
    }
}

pub(crate) fn note_failed_leave(world: &World, process: &Process, error: &LeaveError) {
    incident(world, Promise::JoinAndLeaveSucceed, &format!("{process}: {error}"));
}

/// Compares the meta of all running processes, some time after the last update.
pub(crate) fn check_meta(world: &World) {
    let running = world.running();
    for owner in &running {
        let meta_at =
            |process: &Process| Some(process.node()?.member(&owner.name)?.node.meta.clone());
        for reader in running.iter().filter(|reader| meta_at(reader) != meta_at(owner)) {
            incident(world, Promise::MetaAgrees, &format!("{reader} lacks the meta of {owner}"));
        }
    }
}
