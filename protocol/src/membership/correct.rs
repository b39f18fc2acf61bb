//! Asks a member to correct a disputed record about itself.
//!
//! Only a member can raise its own incarnation, so other nodes *show* it the record, and it
//! *answers the claim* with a refutation, its announcement or its leave message.
//!
//! | disputed record | the member's answer |
//! |---|---|
//! | It is suspect, dead, left or reaped here. | a refutation, or the announcement if it has refuted already |
//! | Its leave message is older than its record. | the leave message at the record's incarnation |
//! | Its record has no extensions. | the complete announcement |
//! | Another record, or a map, has another run id. | a higher incarnation |
//!
//! A node that has left doesn't show records. Anything triggered by a received packet is rate
//! limited, because the response is larger than the packet and the source address can be spoofed.

use std::sync::Arc;
use std::time::Instant;

use super::io::outgoing::Outgoing;
use super::io::received::Received;
use super::probe::pings::Purpose;
use super::{Membership, Record};
use crate::message::{Alive, Dead, PingSource, Suspect};
use crate::node::{Node, NodeId, NodeState, Peer, canonical};
use crate::stats::DropReason;
use crate::wire::Dialect;

/// The maximum number of answers to outdated information per second.
const MAX_ANSWERS_PER_SECOND: u32 = 32;
/// How often a member is asked for the extensions of one incarnation. Release 0.1.0 never sends
/// any.
const MAX_EXTENSION_REQUESTS: u8 = 3;

/// The record that this node shows to its member. Each number is an incarnation.
pub(crate) enum DisputedRecord {
    /// The named member has raised a suspicion.
    Suspect(u32, NodeId),
    /// The member is dead or has left. The record comes with a ping, whose ack has this purpose.
    Gone(u32, Purpose),
    /// This announcement may be incomplete, or may come from another process.
    Announcement(u32, Arc<Node>),
}

/// An update from a peer that may be about this node.
pub(crate) enum Claim<'a> {
    Suspect(&'a Suspect<'a>),
    WithoutExtensions(&'a Alive<'a>),
}

impl Membership {
    /// Sends a member a record of itself.
    pub(crate) fn show_record(&mut self, to: Peer, disputed: DisputedRecord, now: Instant) {
        if self.local.has_left() {
            return;
        }
        match disputed {
            DisputedRecord::Suspect(incarnation, from) => {
                self.send_later(Outgoing::Suspicion { to, incarnation, from });
            }
            DisputedRecord::Gone(incarnation, purpose) => {
                self.send_ping(to, Some(incarnation), now + self.config.probe_timeout, purpose);
            }
            DisputedRecord::Announcement(incarnation, node) => {
                self.send_later(Outgoing::Record { to, node, incarnation });
            }
        }
    }

    /// Answers a peer whose record of this node is outdated. The rules in `table` refute claims
    /// that are not outdated.
    pub(crate) fn answer_claim(
        &mut self,
        from: &Peer,
        claim: Claim<'_>,
        received: &mut Received,
        now: Instant,
    ) {
        let own = self.local.incarnation();
        let has_left = self.local.has_left();
        let lacks_announcement = match claim {
            Claim::Suspect(suspect) if self.is_self(suspect.node) => {
                // A restarted process may have left below the incarnation of its earlier run (see
                // `leave`).
                if has_left && suspect.incarnation > own {
                    self.repeat_leave_message(suspect.incarnation, now);
                }
                // A peer with a lower incarnation has missed a refutation. The buddy system and the
                // verification of deaths need a direct answer. Without them, gossip brings it.
                let answers_directly = self.config.lifeguard.buddy_system || self.verifies_deaths();
                suspect.incarnation < own && answers_directly
            }
            Claim::WithoutExtensions(alive) if self.is_self(alive.node) => {
                // Only the native format can carry the missing extensions.
                alive.incarnation == own && received.dialect == Dialect::Native
            }
            _ => false,
        };

        // A node that has left must not announce that it is alive.
        if lacks_announcement && !has_left && self.allows_answer_to_packet(received, now) {
            self.send_later(Outgoing::OwnAlive { to: from.clone(), dialect: received.dialect });
        }
    }

    /// Returns whether an answer to outdated information may be sent now. If not, counts a drop.
    pub(crate) fn allows_answer(&mut self, now: Instant) -> bool {
        let is_allowed = self.corrections.allows(MAX_ANSWERS_PER_SECOND, now);
        if !is_allowed {
            self.count_drop(DropReason::TooManyAnswers);
        }
        is_allowed
    }

    /// Works like [`allows_answer`](Self::allows_answer), but allows only one answer for each
    /// packet.
    fn allows_answer_to_packet(&mut self, received: &mut Received, now: Instant) -> bool {
        if std::mem::take(&mut received.may_answer_old_update) {
            return self.allows_answer(now);
        }
        self.count_drop(DropReason::TooManyAnswers);
        false
    }

    // ---- the occasions ------------------------------------------------------------------------

    /// Sends a suspicion to the suspected member at once. This extends the buddy system of
    /// Lifeguard.
    pub(crate) fn send_suspicion_to_member(&mut self, position: usize) {
        let record = self.members.at(position);
        let Some(suspicion) = record.suspicion() else { return };
        let disputed =
            DisputedRecord::Suspect(record.incarnation(), suspicion.suspecting[0].clone());
        self.show_record(self.peer_at(position), disputed, self.clock);
    }

    /// Sends a pinging member the update that it is dead or has left, so that it can refute.
    ///
    /// The member may have been cut off alone, or its leave message was forged. A member that
    /// really left does not ping, and would repeat its leave message.
    pub(crate) fn answer_dead_member(
        &mut self,
        from: &Peer,
        source: PingSource<'_>,
        received: &mut Received,
        now: Instant,
    ) {
        let known = self.members.known(source.node);
        if let Some(known) = known.filter(|it| it.state.is_gone() && it.node.addr == from.addr) {
            let to = Peer::of(known.node);
            self.show_incarnation(to, known.incarnation, received, now);
        }
    }

    /// Notes an outdated leave message that a live member has sent itself. The answer follows after
    /// the whole packet was read, since a later message in it may show that the member has only
    /// moved.
    pub(crate) fn note_old_leave_message(
        &self,
        from: &Peer,
        dead: &Dead<'_>,
        received: &mut Received,
    ) {
        let Some(record) = self.members.get(dead.node) else { return };
        let is_outdated = dead.node == dead.from && dead.incarnation < record.incarnation();
        let is_from_member = from.addr == record.node.addr && !self.is_self(dead.node);
        if is_outdated && is_from_member && record.state().is_live() {
            let to = Peer::of(&record.node);
            received.old_leave = Some((to, record.incarnation()));
        }
    }

    /// Sends a member its incarnation in this node's table, so that it repeats its leave message at
    /// that incarnation.
    pub(crate) fn answer_old_leave_message(&mut self, received: &mut Received, now: Instant) {
        if let Some((to, incarnation)) = received.old_leave.take() {
            self.show_incarnation(to, incarnation, received, now);
        }
    }

    fn show_incarnation(
        &mut self,
        to: Peer,
        incarnation: u32,
        received: &mut Received,
        now: Instant,
    ) {
        if self.allows_answer_to_packet(received, now) {
            self.show_record(
                to,
                DisputedRecord::Suspect(incarnation, self.local.id().clone()),
                now,
            );
        }
    }

    /// Asks a reaped member to refute, at most once per probe interval. The reason is an outdated
    /// update about the member, which may come from a restarted process.
    pub(crate) fn ask_to_refute(&mut self, name: &str, now: Instant) {
        let spacing = self.config.probe_interval.max(self.config.probe_timeout);
        let Some(tombstone) = self.members.tombstone_mut(name) else { return };
        if tombstone.asked_at.is_none_or(|at| now.saturating_duration_since(at) >= spacing) {
            tombstone.asked_at = Some(now);
            let to = Peer::of(&tombstone.node);
            let disputed = DisputedRecord::Gone(tombstone.incarnation, Purpose::AskToRefute);
            self.show_record(to, disputed, now);
        }
    }

    /// Sends a member the death that this node has declared, if a change of meta overtakes it.
    ///
    /// The member may have queued that change before its link failed. It must still refute the
    /// death, which counts towards its mark (see `local::meta`). Call this before the record
    /// changes.
    pub(crate) fn show_overtaken_death(&mut self, announced: &Node, now: Instant) {
        let name = announced.id.as_str();
        let death = match self.members.get(name) {
            Some(record) => record.death.as_ref(),
            None => self.members.tombstones().get(name).and_then(|reaped| reaped.death.as_ref()),
        };
        let is_own_verdict = death.is_some_and(|it| !it.left && self.is_self(&it.declared_by));
        if !is_own_verdict {
            return;
        }
        let Some(known) = self.members.known(name) else { return };

        let is_same_run = announced.run_id().is_some() && known.node.run_id() == announced.run_id();
        let disputed = DisputedRecord::Gone(known.incarnation, Purpose::AskToRefute);
        if is_same_run && known.node.meta != announced.meta && self.allows_answer(now) {
            self.show_record(Peer::of(announced), disputed, now);
        }
    }

    /// Sends the process at an announced address the incarnation at which its name has left.
    pub(crate) fn ask_to_refute_leave(&mut self, alive: &Alive<'_>, left_at: u32, now: Instant) {
        let Ok(name) = NodeId::new(alive.node) else { return };
        if self.allows_answer(now) {
            let to = Peer::named(canonical(alive.addr), name);
            self.show_record(to, DisputedRecord::Gone(left_at, Purpose::AskToRefute), now);
        }
    }

    /// Sends a member the records of both its runs, since this node cannot see which one is the
    /// current run.
    pub(crate) fn show_both_runs(&mut self, alive: &Alive<'_>, extensions: &[u8], now: Instant) {
        let (Some(position), Some(node)) = (self.members.position(alive.node), alive.to_node())
        else {
            return;
        };
        let stored = Arc::clone(&self.members.at(position).node);
        let received = Arc::new(Node { extensions: self.read_extensions(extensions), ..node });
        if self.allows_answer(now) {
            for node in [stored, received] {
                let disputed = DisputedRecord::Announcement(alive.incarnation, node);
                self.show_record(self.peer_at(position), disputed, now);
            }
        }
    }

    /// Sends a live member its record, because a peer has a map of another run. Go's format can
    /// hide a restart.
    ///
    /// Returns whether the member is live.
    pub(crate) fn show_other_run(&mut self, member: &str, now: Instant) -> bool {
        let is_live = |at: &usize| self.members.at(*at).state().is_live();
        let Some(position) = self.members.position(member).filter(is_live) else { return false };
        if self.allows_answer(now) {
            let record = self.members.at(position);
            let disputed =
                DisputedRecord::Announcement(record.incarnation(), Arc::clone(&record.node));
            self.show_record(self.peer_at(position), disputed, now);
        }
        true
    }

    /// Asks a member that reads the native format for its extensions, if its record has none.
    pub(crate) fn request_extensions(&mut self, member: &str) {
        let Some(position) = self.members.position(member) else { return };
        let record = self.members.at_mut(position);
        if may_request_extensions(record) {
            record.extension_requests += 1;
            let disputed =
                DisputedRecord::Announcement(record.incarnation(), Arc::clone(&record.node));
            self.show_record(self.peer_at(position), disputed, self.clock);
        }
    }
}

/// Returns whether a member's record lacks its extensions, and this node has requests for them
/// left.
pub(super) fn may_request_extensions(record: &Record) -> bool {
    let is_incomplete = record.node.extensions.is_empty() && record.state() == NodeState::Alive;
    is_incomplete && record.extension_requests < MAX_EXTENSION_REQUESTS
}
