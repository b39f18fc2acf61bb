//! Leave messages about members that this node has never listed.
//!
//! A node can receive the leave message of a member that left before it joined. The message carries
//! no address, so it would also apply if that member restarted and joined this node. The new
//! process must therefore refute it first.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::membership::{Membership, highest_after};
use crate::message::{Alive, Dead};
use crate::node::NodeId;

/// Beyond this many leave messages, we forget the oldest. If that member restarts, a delayed
/// duplicate can then mark it as left until it refutes.
const MAX_LEAVES: usize = 256;

#[derive(Debug)]
struct UnlistedLeave {
    name: NodeId,
    incarnation: u32,
    received_at: Instant,
    lifetime: Duration,
}

impl UnlistedLeave {
    fn is_current(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.received_at) < self.lifetime
    }
}

/// Leave messages about unknown members, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UnlistedLeaves(VecDeque<UnlistedLeave>);

impl Membership {
    /// Returns the members that have recently left, and that this node has never listed.
    #[doc(hidden)]
    pub fn unlisted_leaves(&self, now: Instant) -> Vec<NodeId> {
        let recent = self.members.unlisted_leaves.0.iter().filter(|noted| noted.is_current(now));
        let unlisted = recent.filter(|noted| self.members.known(&noted.name).is_none());
        unlisted.map(|noted| noted.name.clone()).collect()
    }

    /// Remembers an unknown member's leave message for as long as gossip may repeat it.
    pub(super) fn note_unlisted_leave(&mut self, leave: &Dead<'_>, now: Instant) {
        // Ignore incarnations too high for a restarted process to refute.
        let is_refutable = leave.incarnation < highest_after(1);
        if !is_refutable || self.members.known(leave.node).is_some() {
            return;
        }
        let Ok(name) = NodeId::new(leave.node) else { return };

        let leaves = &mut self.members.unlisted_leaves.0;
        leaves.retain(|noted| noted.is_current(now));
        if leaves.iter().any(|noted| noted.name == name && noted.incarnation >= leave.incarnation) {
            return;
        }
        if leaves.len() == MAX_LEAVES {
            leaves.pop_front();
        }

        let incarnation = leave.incarnation;
        let lifetime = self.config.gossip_to_the_dead_time;
        leaves.push_back(UnlistedLeave { name, incarnation, received_at: now, lifetime });
    }

    /// Returns `true` if a remembered leave supersedes this alive message, and asks the announced
    /// process to refute the leave.
    pub(super) fn reject_if_left_unlisted(&mut self, alive: &Alive<'_>, now: Instant) -> bool {
        let beats = |noted: &&UnlistedLeave| {
            noted.name.as_str() == alive.node
                && noted.incarnation >= alive.incarnation
                && noted.is_current(now)
        };
        let Some(noted) = self.members.unlisted_leaves.0.iter().rfind(beats) else { return false };
        self.ask_to_refute_leave(alive, noted.incarnation, now);
        true
    }
}
