//! Leaving the cluster (Go `Leave`).
//!
//! A node leaves by announcing its own death. Other members mark it *left* rather than *dead*, and
//! neither suspect it nor reconnect to it. The node stops refuting, probing, suspecting and
//! syncing. It still relays user broadcasts and other leaves, answers pings, and resends the leave
//! message to members that keep pinging it.
//!
//! Two differences from Go:
//!
//! - In Go, a node that has left still suspects and declares others dead, although it no longer
//!   receives refutations.
//! - If a restarted process leaves before learning its previous incarnation, its leave message is
//!   stale, and it would stay alive because it answers pings. A member therefore tells it the
//!   incarnation on record, and it leaves again at that incarnation.

use std::time::Instant;

use super::LocalNode;
use crate::membership::table::transition::check_range;
use crate::membership::{Event, Membership, OperationId};
use crate::message::{Dead, Message};
use crate::node::NodeState;

impl LocalNode {
    pub(super) fn begin_leave(&mut self, operation: OperationId) {
        self.has_left = true;
        self.leave_message_repeated = false;
        self.leave_operation = Some(operation);
    }

    pub(crate) fn note_sent(&mut self, operation: OperationId) {
        if self.leave_operation == Some(operation) {
            self.leave_operation = None;
        }
    }

    pub(crate) fn has_sent_leave_message(&self) -> bool {
        self.has_left && self.leave_operation.is_none() && !self.has_lost_name()
    }

    pub(crate) fn begin_return(&mut self) {
        self.is_returning |= self.has_left;
    }

    pub(crate) fn end_leave(&mut self) {
        self.has_left = false;
        self.is_returning = false;
        self.twin = None;
        self.leave_operation = None;
    }
}

impl Membership {
    /// Leaves the cluster at once. [`Event::BroadcastDone`] reports when the leave message has been
    /// sent. If the process is about to exit, use [`leave_within`](Self::leave_within).
    ///
    /// The event is emitted immediately if this node is alone. Repeated calls send nothing: they
    /// return the same operation while it is in progress, and a completed one afterwards.
    pub fn leave(&mut self, now: Instant) -> OperationId {
        // Even a repeated call cancels any rejoin, so that a pending join can't revive us.
        self.local.is_returning = false;
        self.end_deferred_joins();
        self.user.horizon.has_joined = false;

        if let Some(running) = self.local.leave_operation {
            return running;
        }
        let done = self.next_operation();
        if self.has_left() {
            self.io.push_event(Event::BroadcastDone(done));
            return done;
        }

        // Don't wait for the leave message if gossip can't send it.
        let waiting = self.can_gossip().then_some(done);
        self.local.begin_leave(done);
        self.stop_acting(now);

        let own = self.local.id.clone();
        let incarnation = self.local.incarnation;
        let leave_message = Dead { incarnation, node: own.as_str(), from: own.as_str() };
        if let Some(position) = self.members.position(own.as_str()) {
            self.accept_dead(position, &leave_message, waiting, now);
        }
        if waiting.is_none() {
            self.io.push_event(Event::BroadcastDone(done));
        }
        self.seek_confirmation(now);
        done
    }

    /// Stops gossiping anything but leaves, syncing, suspecting and watching for crashes.
    pub(super) fn stop_acting(&mut self, now: Instant) {
        let has_left =
            |id: &str| self.members.get(id).is_some_and(|it| it.state() == NodeState::Left);
        self.gossip.keep_updates_about(|id| *id == self.local.id || has_left(id), &mut self.io);
        self.sync.abort_delta();
        self.end_suspicions(now);
        self.crash.stop_watching(&mut self.io);
    }

    /// Clears all suspicions. After leaving we miss most refutations, so we could otherwise declare
    /// live members dead.
    fn end_suspicions(&mut self, now: Instant) {
        for position in 0..self.members.len() {
            if self.clear_suspicion(position).is_some() {
                self.members.set_state(position, NodeState::Alive, now);
                self.io.push_event(Event::Cleared(self.members.at(position).to_member()));
            }
        }
    }

    /// Leaves again at the higher incarnation that another member has on record for us.
    pub(crate) fn repeat_leave_message(&mut self, incarnation: u32, now: Instant) {
        let in_reach =
            check_range(incarnation).and_then(|()| self.local.check_jump(incarnation, now));
        if let Err(reason) = in_reach {
            return self.count_drop(reason);
        }

        self.local.incarnation = incarnation;
        self.store_own_incarnation();
        let own = self.local.id.clone();
        let leave_message = Dead { incarnation, node: own.as_str(), from: own.as_str() };

        // Only the first repeat delays `BroadcastDone`, or forged suspicions could delay it
        // forever.
        let replaced = self.gossip.remove_update(&own);
        let is_first = !std::mem::replace(&mut self.local.leave_message_repeated, true);
        let done = if is_first {
            replaced
        } else {
            self.io.report_sent(replaced);
            None
        };
        self.queue_update(own.clone(), &Message::Dead(leave_message), done, now);
    }
}
