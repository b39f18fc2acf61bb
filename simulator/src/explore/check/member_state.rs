//! Each copy of a member's map equals one version of the owner's map, and its version never falls
//! within the owner's run, so no deleted key returns, and no batch is split. A member that is gone
//! has no map.
//!
//! At the end of each phase, all copies must be current.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_protocol::{Event, MemberState, NodeId, WireFormat};

use super::{Check, CheckContext, Verdict};
use crate::process::Process;
use crate::world::{Watch, World};

/// The key under which each map has the number of its process's start, so the check does not rely
/// on run ids.
pub(crate) const RUN_KEY: &str = "run";

/// The name of a process, and the number of its start.
type Run = (NodeId, u32);

#[derive(Default)]
pub(crate) struct MemberStates {
    /// All versions of each owner's map, from version 1.
    written: BTreeMap<Run, Vec<MemberState>>,
    /// The last version that a reader had of an owner's map.
    read: BTreeMap<(Run, Run), u64>,
    /// The readers that now have a map of a member.
    shown: BTreeSet<(Run, NodeId)>,
}

impl MemberStates {
    fn changed(&mut self, reader: Run, member: &NodeId, state: &MemberState) -> Verdict {
        let name = reader.0.clone();
        if name == *member {
            self.written.entry(reader).or_default().push(state.clone());
            return Ok(());
        }
        let version = state.version();
        if version == 0 {
            self.shown.remove(&(reader, member.clone()));
            return Ok(());
        }
        self.shown.insert((reader.clone(), member.clone()));
        let life = state.get_str(RUN_KEY).and_then(|life| life.parse().ok());
        let owner = (member.clone(), life.unwrap_or_default());
        let written = self.written.get(&owner).and_then(|all| all.get(version as usize - 1));
        if written.is_none_or(|written| !written.iter().eq(state.iter())) {
            return Err(format!("{name} has {state:?} of {member}, which has written {written:?}"));
        }
        match self.read.insert((reader, owner), version) {
            Some(last) if last > version => {
                Err(format!("{name} has version {version} of the state of {member} after {last}"))
            }
            _ => Ok(()),
        }
    }
}

impl Check for MemberStates {
    fn name(&self) -> &'static str {
        "member state"
    }

    fn happened(&mut self, _: &CheckContext<'_>, process: &Process, event: &Event) -> Verdict {
        let reader = || (process.name.clone(), process.life);
        match event {
            Event::MemberState { member, state } => self.changed(reader(), member, state),
            Event::Gone(member) if self.shown.contains(&(reader(), member.id().clone())) => {
                Err(format!("{} keeps the state of {}, which is gone", process.name, member.id()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns a copy that differs from the map of its owner. Processes in Go's format have no maps,
/// and show no restarts.
pub(crate) fn outdated_copy<W: Watch>(world: &World<W>) -> Option<String> {
    let has_member_states =
        |process: &&Process| process.config().wire_format != WireFormat::Hashicorp;
    let processes = || world.processes().iter().filter(has_member_states);
    for owner in processes() {
        let machine = owner.machine().filter(|_| owner.is_member());
        let written = machine.map(|machine| machine.member_state(&owner.name)).unwrap_or_default();
        for reader in processes().filter(|reader| reader.is_member()) {
            let copy = reader.machine()?.member_state(&owner.name);
            if copy.version() != written.version() || copy.get(RUN_KEY) != written.get(RUN_KEY) {
                let (copy, written) = (copy.version(), written.version());
                return Some(format!(
                    "{} has version {copy} of the state of {}, which is at version {written}",
                    reader.name, owner.name
                ));
            }
        }
    }
    None
}
