//! Follows the state that each member lists for each other one.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use memberlist_protocol::{Event, NodeState};

use super::super::dissemination::traffic::packet_bytes;
use crate::explore::actual_state::{member_of, process_of};
use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;
use crate::world::Watch;

/// Counts from the start of a fault, which divides the members into the affected ones and the
/// others.
pub(super) struct Observer {
    is_affected: Vec<bool>,
    /// The state of each member in the table of each member.
    states: Vec<Vec<NodeState>>,
    /// The number of records in all tables that are not alive.
    pub(super) not_alive: usize,
    /// The number of records about affected members, in the tables of the others, that are alive.
    pub(super) unsuspected: usize,
    /// The number of such records that are alive or suspect.
    pub(super) undeclared: usize,
    /// Members that a member of their own side has listed as dead.
    pub(super) victims: BTreeSet<ProcessId>,
    pub(super) suspicions: usize,
    pub(super) bytes: u64,
}

impl Observer {
    pub(super) fn new(members: usize, affected: &[ProcessId]) -> Self {
        let pairs = affected.len() * (members - affected.len());
        Self {
            is_affected: (0..members as ProcessId).map(|id| affected.contains(&id)).collect(),
            states: vec![vec![NodeState::Alive; members]; members],
            not_alive: 0,
            unsuspected: pairs,
            undeclared: pairs,
            victims: BTreeSet::new(),
            suspicions: 0,
            bytes: 0,
        }
    }
}

impl Watch for Observer {
    fn sent(&mut self, _: Time, _: &Process, _: SocketAddr, bytes: &[u8]) {
        self.bytes += packet_bytes(bytes.len());
    }

    fn happened(&mut self, _: Time, process: &Process, event: &Event) {
        let Some(member) = member_of(event) else { return };
        let Some(about) = process_of(member.id()) else { return };
        let was =
            std::mem::replace(&mut self.states[process.id as usize][about as usize], member.state);
        let count = |counter: &mut usize, counts: fn(NodeState) -> bool| {
            *counter = *counter + usize::from(counts(member.state)) - usize::from(counts(was));
        };
        count(&mut self.not_alive, |state| state != NodeState::Alive);
        self.suspicions += usize::from(member.state == NodeState::Suspect);
        match [process.id, about].map(|id| self.is_affected[id as usize]) {
            [false, true] => {
                count(&mut self.unsuspected, |state| state == NodeState::Alive);
                count(&mut self.undeclared, NodeState::is_live);
            }
            [true, false] => {}
            _ => self.victims.extend((member.state == NodeState::Dead).then_some(about)),
        }
    }
}
