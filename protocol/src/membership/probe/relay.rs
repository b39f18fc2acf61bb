//! Acks pings, and relays them for other nodes (SWIM §3.1; nacks: Lifeguard §IV-A; Go `handlePing`,
//! `handleIndirectPing`).
//!
//! - Replies go to the packet's source, or to a known member's address. A packet's size limits how
//!   many replies it gets.
//! - Pings are relayed to members only, and only a limited number at a time.
//!
//! Two differences from Go:
//!
//! - To arrive before the probe ends, a nack is sent after 80 % of `probe_timeout`, as in the
//!   paper, or 80 % of the time left after the direct ping if that is shorter. Go waits for the
//!   full `probe_timeout`, which is always too late for a healthy prober.
//! - Only members get an ack payload.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::pings::Purpose;
use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::io::received::Received;
use crate::membership::timer::Timer;
use crate::message::{IndirectPing, Ping, PingSource};
use crate::node::{NodeId, Peer, canonical};
use crate::stats::DropReason;
use crate::wire::Dialect;

impl Membership {
    pub(crate) fn handle_ping(
        &mut self,
        from: &Peer,
        ping: &Ping<'_>,
        received: &mut Received,
        now: Instant,
    ) {
        // The ping is meant for a member that used to have our address.
        if !ping.node.is_empty() && !self.is_self(ping.node) {
            self.count_drop(DropReason::WrongNode);
            return self.refuse_ping(from, ping.sequence, received);
        }
        if self.impersonates(from, ping.source) {
            return self.count_drop(DropReason::IdentityMismatch);
        }

        // A sender that knows our name belongs to our cluster (see `join::sources`).
        if !ping.node.is_empty() {
            received.is_accepted = true;
            self.accept_source(from.addr);
        }
        // Pings from another process with our name follow the rules in `local::twin`.
        if self.is_from_twin(ping) {
            return self.answer_twin(from, ping.sequence, received);
        }

        if let Some(source) = ping.source {
            if !ping.node.is_empty() {
                // Only a ping addressed to us by name proves that the sender lists us.
                self.note_pinged_by(source.node, now);
                self.meet(from, source, now);
            }
            self.learn_dialect(source.node, from, ping.native);
            self.answer_dead_member(from, source, received, now);
        }

        if !self.take_answer(received) {
            return;
        }
        let (to, is_member) = self.answer_address(from, ping.source);
        if is_member {
            match &to.name {
                // The member's source address differs from its advertised one.
                Some(member) if to.addr != from.addr => {
                    self.diagnostics.note_sender(member, from.addr, now);
                }
                _ => received.sender.clone_from(&to.name),
            }
        }

        let payload = if is_member { self.app.ack_payload() } else { Bytes::new() };
        let piggyback = std::mem::take(&mut received.may_carry_updates);
        let dialect = received.dialect;
        let sequence = ping.sequence;
        self.send_later(to, Outgoing::Ack { dialect, sequence, payload, piggyback });
    }

    /// Nacks a ping meant for a member that used to have our address, which tells the sender that
    /// someone else is here now.
    ///
    /// Go nodes only expect nacks from relays, so they get no reply.
    fn refuse_ping(&mut self, from: &Peer, sequence: u32, received: &mut Received) {
        let dialect = received.dialect;
        if dialect == Dialect::Native && self.take_answer(received) {
            self.send_later(from.clone(), Outgoing::Nack { dialect, sequence });
        }
    }

    pub(crate) fn handle_indirect_ping(
        &mut self,
        from: &Peer,
        request: &IndirectPing<'_>,
        received: &mut Received,
        now: Instant,
    ) {
        if self.impersonates(from, request.source) {
            return self.count_drop(DropReason::IdentityMismatch);
        }

        // Old Go nodes omit the port, and assume that all nodes use the same one.
        let mut asked = canonical(request.target);
        if asked.port() == 0 {
            asked.set_port(self.own_record().node.addr.port());
        }
        // Only relay to members, so that nobody can make us send packets to arbitrary addresses.
        let target = match self.members.get(request.node) {
            Some(record) if record.node.addr == asked => Peer::of(&record.node),
            _ => return self.count_drop(DropReason::RelayTarget),
        };

        if !self.take_answer(received) {
            return;
        }
        if self.prober.relays >= self.config.max_relays {
            return self.count_drop(DropReason::TooManyRelays);
        }

        let (requester, _) = self.answer_address(from, request.source);
        let expiry = now + self.config.probe_timeout;
        // This is the sequence number that `send_ping` will use below.
        let own_sequence = self.prober.next_sequence;
        let nack = if request.nack {
            let at = now + self.nack_delay();
            Some(self.timers.arm(at, Timer::RelayNack(own_sequence)))
        } else {
            None
        };
        let sequence = request.sequence;
        let dialect = received.dialect;
        let purpose = Purpose::Relay { requester, sequence, nack, dialect };
        self.send_ping(target, None, expiry, purpose);
    }

    /// Returns how long to wait for a relayed ping's ack before sending a nack.
    ///
    /// The requester asks relays after its direct ping times out, and counts nacks at the end of
    /// its probe interval. We assume that its timings match ours.
    fn nack_delay(&self) -> Duration {
        let interval = self.config.probe_interval;
        let timeout = self.config.probe_timeout;
        let left = if interval.is_zero() { timeout } else { interval.saturating_sub(timeout) };
        left.min(timeout).mul_f64(0.8)
    }

    pub(crate) fn relay_late(&mut self, sequence: u32) {
        if let Some((requester, nack)) = self.prober.take_nack(sequence) {
            self.send_later(requester, nack);
        }
    }

    /// Checks a ping that arrived over a stream. Returns whether to answer with an ack.
    ///
    /// `node` is the pinged name, and `source` the name that the sender gives. A ping for another
    /// node or with a false name gets no ack.
    pub fn handle_stream_ping(
        &mut self,
        from: &Peer,
        node: Option<&NodeId>,
        source: Option<&NodeId>,
    ) -> bool {
        let refusal = match (&from.name, source) {
            (Some(verified), Some(claimed)) if verified != claimed => DropReason::IdentityMismatch,
            _ if node.is_some_and(|node| *node != *self.local.id()) => DropReason::WrongNode,
            _ => return true,
        };
        self.count_drop(refusal);
        false
    }

    /// Returns where to send the reply to a ping, and whether that is a current member.
    ///
    /// If the name and address inside the ping match a member or tombstone, we reply to that
    /// address. Otherwise, we reply to the packet's source.
    ///
    /// We never switch IP versions, because a dual-stack node expects the reply to come from the
    /// address that it pinged.
    pub(crate) fn answer_address(
        &self,
        from: &Peer,
        source: Option<PingSource<'_>>,
    ) -> (Peer, bool) {
        let known = source.and_then(|source| {
            let known = self.members.known(source.node)?;
            let node = known.node;
            let is_member = !known.is_reaped;
            let same_version = node.addr.is_ipv4() == from.addr.is_ipv4();
            let same = same_version && node.addr == canonical(source.addr);
            same.then(|| (Peer::of(node), is_member))
        });
        known.unwrap_or_else(|| (from.clone(), false))
    }

    /// Returns whether a ping is addressed to us, and comes from neither an impostor nor a twin.
    pub(crate) fn may_answer(&self, from: &Peer, ping: &Ping<'_>) -> bool {
        let is_for_this_node = ping.node.is_empty() || self.is_self(ping.node);
        is_for_this_node && !self.impersonates(from, ping.source) && !self.is_from_twin(ping)
    }

    fn impersonates(&self, from: &Peer, source: Option<PingSource<'_>>) -> bool {
        match (&from.name, source) {
            (Some(verified), Some(source)) => {
                !source.node.is_empty() && verified.as_str() != source.node
            }
            _ => false,
        }
    }
}
