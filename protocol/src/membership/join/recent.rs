//! Forwards leave messages that a joining node would otherwise miss.
//!
//! A joiner receives the seed's table, but no gossip until other members know about it. It would
//! declare dead any member that left during this gap, so the seed forwards those leaves directly.
//!
//! In a mesh, the gap lasts until partners are recomputed, so a new member's predecessors forward
//! each leave too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::node::{NodeId, NodeState};
use crate::wire::Dialect;

/// Limits on tracked joiners, and on leaves forwarded to each. Delta sync catches up the rest.
const MAX_JOINERS: usize = 32;
const MAX_LEAVES: usize = 16;
/// How many gossip times we keep forwarding leaves to a joiner.
const GOSSIP_TIMES: u32 = 6;

#[derive(Debug)]
struct Joiner {
    name: NodeId,
    admitted_at: Instant,
    until: Instant,
    sent_leaves: usize,
}

/// Nodes that recently joined through us, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentJoiners(VecDeque<Joiner>);

impl Membership {
    /// Starts tracking a joiner that is about to receive our member table.
    pub(super) fn note_joiner(&mut self, name: &NodeId, now: Instant) {
        // Existing members already receive gossip.
        if self.members.is_live(name) {
            return;
        }

        let until = now + self.gossip_time() * GOSSIP_TIMES;
        let joiners = &mut self.joins.recent.0;
        joiners.retain(|joiner| now < joiner.until && joiner.name != *name);
        if joiners.len() == MAX_JOINERS {
            joiners.pop_front();
        }
        joiners.push_back(Joiner { name: name.clone(), admitted_at: now, until, sent_leaves: 0 });
    }

    /// If `member` joined through us, sends it the leaves that happened since its admission.
    pub(crate) fn send_missed_leaves(&mut self, member: &NodeId, now: Instant) {
        let joiners = &self.joins.recent.0;
        let Some(index) = joiners.iter().position(|joiner| joiner.name == *member) else { return };
        let admitted_at = joiners[index].admitted_at;
        for position in 0..self.members.len() {
            let record = self.members.at(position);
            if record.state() == NodeState::Left && record.since >= admitted_at {
                self.send_leave_to_joiner(index, position, now);
            }
        }
    }

    /// Forwards a member's leave to the recent joiners that are already in our table.
    pub(crate) fn send_leave_to_joiners(&mut self, position: usize, now: Instant) {
        for index in 0..self.joins.recent.0.len() {
            self.send_leave_to_joiner(index, position, now);
        }
        for successor in self.select(now).future_partners() {
            self.send_leave(successor, position);
        }
    }

    fn send_leave_to_joiner(&mut self, index: usize, left: usize, now: Instant) {
        let joiner = &mut self.joins.recent.0[index];
        let Some(position) = self.members.position(&joiner.name) else { return };
        let is_listed = self.members.at(position).state().is_live();
        if is_listed && now < joiner.until && joiner.sent_leaves < MAX_LEAVES {
            joiner.sent_leaves += 1;
            self.send_leave(position, left);
        }
    }

    fn send_leave(&mut self, receiver: usize, left: usize) {
        let to = self.peer_at(receiver);
        // Go's format has no run id, so the leave could be applied to a restarted process.
        if self.local.has_left() || self.dialect_for(&to) != Dialect::Native {
            return;
        }

        let record = self.members.at(left);
        let node = Arc::clone(&record.node);
        self.send_later(to, Outgoing::Leave { node, incarnation: record.incarnation() });
    }
}
