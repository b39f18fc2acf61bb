//! Pings for other nodes, and answers to pings (SWIM §3.1; nacks: Lifeguard §IV-A; Go `handlePing`,
//! `handleIndirectPing`, `handleAck`, `handleNack`).
//!
//! - An ack counts only for a waiting ping, and only from the pinged node.
//! - Answers go to the source of the packet, or to the address of a known member. The number of answers to a packet is
//!   limited by its size.
//! - Pings are relayed to members only, and only a limited number at a time.
//!
//! Two differences from Go:
//!
//! - A relay sends its nack after 80 % of `probe_timeout`, as in the paper. If the probe has less time left after its
//!   direct ping, the relay uses 80 % of that. So the nack arrives before the probe ends. Go waits for the whole
//!   `probe_timeout`, which is always too late at a healthy node.
//! - The payload of an ack goes to members only.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::membership::io::outgoing::Outgoing;
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::{Event, Membership, OperationId};
use crate::message::{Ack, IndirectPing, Nack, Ping, PingSource};
use crate::node::{Node, NodeId, Peer, canonical};
use crate::stats::DropReason;
use crate::wire::Dialect;

/// The minimum size of a ping in bytes. Only a ping without a source is shorter, and neither this library nor Go sends
/// one.
const HONEST_PING_BYTES: usize = 24;

/// The number of pings that are answered in every packet, even in a very short one.
const LEAST_ANSWERS: usize = 2;

/// The answers that one packet may still get, and what is known about its sender.
#[derive(Debug)]
pub(crate) struct Answers {
    /// The wire format of the packet and of the answers.
    pub(crate) dialect: Dialect,
    pub(crate) left: usize,
    /// Whether an answer to this packet may still carry updates. Only one answer does. Otherwise many short pings could
    /// cause many full packets.
    pub(crate) may_carry_updates: bool,
    /// Whether an answer to an outdated update may still be sent. A normal packet needs at most one.
    pub(crate) may_answer_old_update: bool,
    /// The sender and its incarnation in this node's table, if the packet has an outdated leave message of the sender.
    pub(crate) old_leave: Option<(Peer, u32)>,
    /// The member that sent the packet, once a message has identified it.
    pub(crate) sender: Option<NodeId>,
    /// The digest of the sender's view.
    pub(crate) view: Option<u64>,
    /// Whether a message of the packet has shown that updates of the sender are accepted.
    pub(crate) is_accepted: bool,
    /// Whether some updates of the packet were rejected.
    pub(crate) has_refused: bool,
}

impl Answers {
    pub(crate) fn take(&mut self) -> bool {
        let any = self.left > 0;
        self.left = self.left.saturating_sub(1);
        any
    }
}

/// A ping that waits for its ack. The ping of the running probe is stored elsewhere.
#[derive(Debug)]
pub(crate) struct PendingPing {
    pub(crate) target: Peer,
    pub(crate) expiry: TimerKey,
    pub(crate) purpose: Purpose,
}

/// Why a ping was sent.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// Another node asked for it. That node gets an ack, or a nack if the ack is late.
    Relay { requester: Peer, sequence: u32, nack: Option<TimerKey>, dialect: Dialect },
    /// The caller requested it.
    Manual { id: OperationId, sent_at: Instant },
    /// It checks whether a failed member has returned. If so, states are exchanged.
    Reconnect { member: NodeId },
    /// It lets a reaped member refute. The refutation comes with the ack.
    AskToRefute,
    /// It checks a suspected member before its death. See `verify`.
    Verify,
    /// It checks whether any member answers this node. See `isolation`.
    Contact,
    /// It checks whether a former member is back at the address of a seed. See `seeds`.
    Seed,
    /// It checks whether a member is alive whose stream was closed. The answer goes to the member that asked, with the
    /// incarnation. `left` is the number of repetitions.
    LifeSign { asker: Option<(Peer, u32)>, left: u32 },
    /// It checks whether the owner of a claimed name answers. `left` is the number of pings that may follow.
    Owner { claim: Option<Box<Node>>, left: u32 },
}

/// Returns the reason to drop an answer that does not come from the pinged node.
pub(crate) fn not_from(from: &Peer, asked: SocketAddr) -> DropReason {
    match from.addr == asked && from.name.is_some() {
        true => DropReason::IdentityMismatch,
        false => DropReason::AckFromStranger,
    }
}

impl Membership {
    /// Returns the limit for answers to a packet of `came` bytes.
    ///
    /// Compression or missing fields can fit many pings into a few bytes. Without the limit, such a packet would cause
    /// many answers.
    pub(crate) fn answers_per_packet(&self, dialect: Dialect, came: usize) -> Answers {
        let most = self.config.max_packet_bytes / HONEST_PING_BYTES;
        let paid = (came / HONEST_PING_BYTES).max(LEAST_ANSWERS);
        Answers {
            dialect,
            left: paid.min(most),
            may_carry_updates: true,
            may_answer_old_update: true,
            old_leave: None,
            sender: None,
            view: None,
            is_accepted: false,
            has_refused: false,
        }
    }

    pub(crate) fn handle_ping(
        &mut self,
        from: &Peer,
        ping: &Ping<'_>,
        answers: &mut Answers,
        now: Instant,
    ) {
        if !ping.node.is_empty() && !self.is_self(ping.node) {
            self.count_drop(DropReason::WrongNode);
            return self.refuse_ping(from, ping.sequence, answers);
        }
        if self.impersonates(from, ping.source) {
            return self.count_drop(DropReason::IdentityMismatch);
        }
        if !ping.node.is_empty() {
            answers.is_accepted = true;
            self.accept_source(from.addr);
        }
        if let Some(source) = ping.source {
            if !ping.node.is_empty() {
                self.meet(from, source, now);
            }
            self.learn_dialect(source.node, from, ping.native);
            self.answer_dead_member(from, source, answers, now);
        }
        if !self.take_answer(answers) {
            return;
        }
        let (to, is_member) = self.answer_address(from, ping.source);
        if is_member {
            match to.name.as_ref().filter(|_| to.addr != from.addr) {
                Some(member) => self.note_sender(member, from.addr),
                None => answers.sender.clone_from(&to.name),
            }
        }
        let payload = if is_member { self.app.ack_payload() } else { Bytes::new() };
        let piggyback = std::mem::take(&mut answers.may_carry_updates);
        let (dialect, sequence) = (answers.dialect, ping.sequence);
        self.send_later(Outgoing::Ack { to, dialect, sequence, payload, piggyback });
    }

    /// Rejects a ping for a member that had this address earlier.
    ///
    /// A nack from the pinged address itself shows that another member is here now. Go nodes expect nacks from relays
    /// only, so they get none.
    fn refuse_ping(&mut self, from: &Peer, sequence: u32, answers: &mut Answers) {
        let dialect = answers.dialect;
        if dialect == Dialect::Native && self.take_answer(answers) {
            self.send_later(Outgoing::Nack { to: from.clone(), dialect, sequence });
        }
    }

    pub(crate) fn handle_indirect_ping(
        &mut self,
        from: &Peer,
        request: &IndirectPing<'_>,
        answers: &mut Answers,
        now: Instant,
    ) {
        if self.impersonates(from, request.source) {
            return self.count_drop(DropReason::IdentityMismatch);
        }
        // Old nodes with Go's format send no port, because all nodes use the same one.
        let mut asked = canonical(request.target);
        if asked.port() == 0 {
            asked.set_port(self.own_record().node.addr.port());
        }
        let target = match self.members.get(request.node) {
            Some(record) if record.node.addr == asked => {
                Peer::named(record.node.addr, record.node.id.clone())
            }
            _ => return self.count_drop(DropReason::RelayTarget),
        };
        if !self.take_answer(answers) {
            return;
        }
        if self.relays >= self.config.max_relays {
            return self.count_drop(DropReason::TooManyRelays);
        }
        let (requester, _) = self.answer_address(from, request.source);
        let nack = request.nack.then(|| now + self.nack_delay());
        let expiry = now + self.config.probe_timeout;
        self.relays += 1;
        let own_sequence = self.next_sequence;
        let nack = nack.map(|at| self.timers.arm(at, Timer::RelayNack(own_sequence)));
        let (sequence, dialect) = (request.sequence, answers.dialect);
        let purpose = Purpose::Relay { requester, sequence, nack, dialect };
        self.send_ping(target, None, expiry, purpose);
    }

    /// Returns how long a relay waits before it sends a nack.
    ///
    /// The probing node asks relays after the timeout of its direct ping, and counts the nacks at the end of its probe
    /// interval. The relay assumes that both nodes have the same intervals.
    fn nack_delay(&self) -> Duration {
        let (interval, timeout) = (self.config.probe_interval, self.config.probe_timeout);
        let left = if interval.is_zero() { timeout } else { interval.saturating_sub(timeout) };
        left.min(timeout).mul_f64(0.8)
    }

    /// Sends a ping outside of the running probe, and returns its sequence number. `suspected_at` is the incarnation
    /// that the target should refute.
    pub(crate) fn send_ping(
        &mut self,
        to: Peer,
        suspected_at: Option<u32>,
        expiry: Instant,
        purpose: Purpose,
    ) -> u32 {
        let sequence = self.next_sequence();
        let expiry = self.timers.arm(expiry, Timer::PingExpiry(sequence));
        let is_check = matches!(
            purpose,
            Purpose::Relay { .. } | Purpose::LifeSign { .. } | Purpose::Contact | Purpose::Seed
        );
        let pending = PendingPing { target: to.clone(), expiry, purpose };
        self.pending_pings.insert(sequence, pending);
        // Such a ping carries no updates. Otherwise one target could use up many transmissions of an update.
        let piggyback = suspected_at.is_none() && !is_check;
        // A member that may have returned may read either format. A ping is sent in each, since no second attempt
        // follows.
        let dialect = self.dialect_for(&to);
        let other = suspected_at.and_then(|_| self.other_dialect(dialect));
        let ping = |to, dialect| Outgoing::Ping { to, dialect, sequence, suspected_at, piggyback };
        self.send_later(ping(to.clone(), Some(dialect)));
        if other.is_some() {
            self.send_later(ping(to, other));
        }
        sequence
    }

    /// Pings a node. [`Event::PingDone`] reports the result.
    ///
    /// An empty name accepts an answer from any node at that address. The ping has no other effect.
    pub fn ping(&mut self, to: Peer, now: Instant) -> OperationId {
        let id = self.next_operation();
        let expiry = now + self.config.probe_timeout.max(Duration::from_millis(1));
        self.send_ping(to, None, expiry, Purpose::Manual { id, sent_at: now });
        id
    }

    pub(crate) fn handle_ack(&mut self, from: &Peer, ack: &Ack<'_>, now: Instant) {
        if self.probe_acked(from, ack, now) {
            return;
        }
        let Some(pending) = self.pending_pings.get(&ack.sequence) else {
            return self.count_drop(DropReason::UnexpectedAck);
        };
        if !self.is_from(from, &pending.target) {
            let reason = not_from(from, pending.target.addr);
            return self.count_drop(reason);
        }
        let Some(pending) = self.pending_pings.remove(&ack.sequence) else {
            return;
        };
        self.timers.cancel(pending.expiry);
        self.note_answer(now);
        self.accept_source(from.addr);
        if let Some(name) = &pending.target.name {
            self.learn_dialect(name.as_str(), from, ack.native);
        }
        match pending.purpose {
            Purpose::Relay { requester, sequence, nack, dialect } => {
                self.relays -= 1;
                nack.into_iter().for_each(|key| self.timers.cancel(key));
                let payload = Bytes::new();
                let to = requester;
                let ack = Outgoing::Ack { to, dialect, sequence, payload, piggyback: false };
                self.send_later(ack);
            }
            Purpose::Manual { id, sent_at } => {
                let rtt = Some(now.saturating_duration_since(sent_at));
                self.events.push_back(Event::PingDone { id, rtt });
            }
            Purpose::Reconnect { member } => self.reconnect_answered(member, from),
            Purpose::AskToRefute => {}
            Purpose::Verify => self.verification_answered(&pending.target),
            Purpose::Contact => self.isolation.note_check_answered(now),
            Purpose::Seed => self.join_seed(pending.target),
            Purpose::LifeSign { asker, .. } => self.life_sign_received(&pending.target, asker),
            Purpose::Owner { claim, .. } => self.owner_answered(&pending.target, claim),
        }
    }

    pub(crate) fn handle_nack(&mut self, from: &Peer, nack: Nack, now: Instant) {
        let probed = self.probed(nack.sequence);
        let pinged = || self.pending_pings.get(&nack.sequence).map(|ping| ping.target.clone());
        match probed.or_else(pinged).filter(|target| target.addr == from.addr) {
            // A relay is never asked to ping itself, so this nack is about the target.
            Some(target) => {
                self.end_refused_ping(nack.sequence, now);
                self.replaced(&target, now);
            }
            None => self.probe_nacked(from, nack.sequence, now),
        }
    }

    /// Ends a ping because another member has answered at the pinged address.
    fn end_refused_ping(&mut self, sequence: u32, now: Instant) {
        self.probe_refused(sequence, now);
        let is_relayed = |ping: &PendingPing| matches!(ping.purpose, Purpose::Relay { .. });
        // The requesting node waits for the nack of this relay.
        if self.pending_pings.get(&sequence).is_none_or(is_relayed) {
            return;
        }
        let Some(pending) = self.pending_pings.remove(&sequence) else { return };
        self.timers.cancel(pending.expiry);
        if let Purpose::Manual { id, .. } = pending.purpose {
            self.events.push_back(Event::PingDone { id, rtt: None });
        }
    }

    /// Sends a nack for a late relayed ping. The ping still waits until it expires.
    pub(crate) fn relay_late(&mut self, sequence: u32) {
        let Some(pending) = self.pending_pings.get_mut(&sequence) else {
            return;
        };
        let Purpose::Relay { requester, sequence, nack, dialect } = &mut pending.purpose else {
            return;
        };
        *nack = None;
        let (to, dialect) = (requester.clone(), *dialect);
        let nack = Outgoing::Nack { to, dialect, sequence: *sequence };
        self.send_later(nack);
    }

    pub(crate) fn ping_expired(&mut self, sequence: u32, now: Instant) {
        let Some(pending) = self.pending_pings.remove(&sequence) else {
            return;
        };
        match pending.purpose {
            Purpose::Relay { nack, .. } => {
                self.relays -= 1;
                nack.into_iter().for_each(|key| self.timers.cancel(key));
            }
            Purpose::Manual { id, .. } => {
                self.events.push_back(Event::PingDone { id, rtt: None });
            }
            Purpose::Reconnect { .. }
            | Purpose::AskToRefute
            | Purpose::Verify
            | Purpose::Contact
            | Purpose::Seed
            | Purpose::LifeSign { .. } => {}
            Purpose::Owner { claim, left } => {
                self.owner_silent(pending.target, claim, left, now);
            }
        }
    }

    /// Checks a ping that arrived over a stream. Returns whether to answer with an ack.
    ///
    /// `node` is the pinged name, and `source` the name that the sender gives. A ping for another node or with a
    /// false name gets no ack.
    pub fn handle_stream_ping(
        &mut self,
        from: &Peer,
        node: Option<&NodeId>,
        source: Option<&NodeId>,
    ) -> bool {
        let refusal = match (&from.name, source) {
            (Some(verified), Some(claimed)) if verified != claimed => DropReason::IdentityMismatch,
            _ if node.is_some_and(|node| *node != self.id) => DropReason::WrongNode,
            _ => return true,
        };
        self.count_drop(refusal);
        false
    }

    /// Returns the address for the answer to a ping, and whether the address belongs to a member.
    ///
    /// A ping contains the sender's name and address. If both belong to a member or to a reaped member, the answer goes
    /// to that address. Otherwise it goes to the source of the packet.
    ///
    /// The answer always uses the IP version of the packet. A node with both versions expects the answer from the
    /// address that it has pinged. This node can send from that address only with the same version.
    pub(crate) fn answer_address(
        &self,
        from: &Peer,
        source: Option<PingSource<'_>>,
    ) -> (Peer, bool) {
        let known = source.and_then(|source| {
            let known = self.members.known(source.node)?;
            let (node, is_member) = (known.node, !known.is_reaped);
            let same_version = node.addr.is_ipv4() == from.addr.is_ipv4();
            let same = same_version && node.addr == canonical(source.addr);
            same.then(|| (Peer::named(node.addr, node.id.clone()), is_member))
        });
        known.unwrap_or_else(|| (from.clone(), false))
    }

    /// Returns whether a ping is meant for this node, and names its real sender.
    pub(crate) fn may_answer(&self, from: &Peer, ping: &Ping<'_>) -> bool {
        (ping.node.is_empty() || self.is_self(ping.node)) && !self.impersonates(from, ping.source)
    }

    /// Returns whether the name in the ping differs from the verified name of the sender.
    fn impersonates(&self, from: &Peer, source: Option<PingSource<'_>>) -> bool {
        match (&from.name, source) {
            (Some(verified), Some(source)) => {
                !source.node.is_empty() && verified.as_str() != source.node
            }
            _ => false,
        }
    }

    /// Returns whether a packet comes from the expected peer.
    ///
    /// If the transport has verified the sender's name, the name decides. Otherwise the address decides, unless
    /// [`verify_ack_source`](crate::Config::verify_ack_source) is off.
    pub(crate) fn is_from(&self, from: &Peer, asked: &Peer) -> bool {
        match (&from.name, &asked.name) {
            (Some(verified), Some(asked)) => verified == asked,
            _ => !self.config.verify_ack_source || from.addr == asked.addr,
        }
    }

    /// Returns whether a peer with a verified name announces another name at its own address.
    ///
    /// An update about a member at another address may have any name.
    pub(crate) fn claims_other_name(&self, from: &Peer, node: &str, addr: SocketAddr) -> bool {
        let another = from.name.as_ref().is_some_and(|verified| verified.as_str() != node);
        another && canonical(addr) == from.addr
    }

    pub(crate) fn take_answer(&mut self, answers: &mut Answers) -> bool {
        let taken = answers.take();
        if !taken {
            self.count_drop(DropReason::TooManyAnswers);
        }
        taken
    }
}
