//! The promises of an ordinary day: applications and logs notice nothing.
//!
//! The checks of calls, broadcasts and member state have the others.

use std::time::Duration;

use memberlist::protocol::Finding;
use memberlist::{Event, JoinError, LeaveError, NodeState};

use super::{Promise, World, report};
use crate::world::Process;

/// The longest time of a call.
pub(super) const CALL_TIME: Duration = Duration::from_secs(10);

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
    for finding in findings {
        incident(world, Promise::NoFinding, &format!("{process} reports {finding:?}"));
    }
}

pub(crate) fn note_warning(world: &World, line: &str) {
    incident(world, Promise::NoWarning, line);
}

/// A join may fail only if its process leaves, or if no other seed has run all the time.
pub(crate) fn note_failed_join(world: &World, process: &Process, error: &JoinError) {
    let mut others = world.running().into_iter().filter(|other| other.id < process.id);
    if process.is_running() && others.any(|other| world.is_seed(&other)) {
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
