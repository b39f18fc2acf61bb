//! Runs a graceful leave, from the first call until the process may exit.
//!
//! A leave goes through the stages of [`Phase`]. One timer drives it: at each check, it asks the
//! other parts of the state machine whether they still owe the cluster something.
//!
//! The leave message can be lost if shutdown closes its connection or its recipients also leave,
//! and the remaining members would then declare this node dead. To prevent that, the node
//! piggybacks the message on pings until a member that is staying replies. Seeds of unfinished
//! joins are pinged too, because a seed may list this node before this node knows any member.
//!
//! Logged broadcasts count as delivered once a member that stays has confirmed them. A leaving
//! member's confirmation isn't enough, because the two may be cut off together. The exception is a
//! cluster that stops as a whole: if most members have left, the silent rest have probably exited.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::membership::io::outgoing::Outgoing;
use crate::membership::probe::pings::Purpose;
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::user::log::MAX_AGE;
use crate::membership::{Event, Membership, OperationId, StreamResponse};
use crate::node::{NodeState, Peer};

const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How many members we send our leave message to directly, if our usual gossip targets have left
/// too.
const MAX_WITNESSES: usize = 32;

/// What a node hadn't delivered when its [leave](Membership::leave_within) ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Owed {
    /// Whether the leave message is still being sent.
    pub leave_message: bool,
    /// Whether the leave message has replaced a deferred metadata update.
    pub meta: bool,
    /// Whether members may have missed the last change of this node's member state.
    pub member_state: bool,
    /// The number of broadcasts that weren't sent, including those that this node forwards.
    pub unsent: usize,
    /// A lower bound on this node's broadcasts that no member that stays has confirmed.
    pub unconfirmed: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// Still a member, for up to half the timeout. Delivers metadata and member state, which the
    /// leave message would overtake, and waits for a join that broadcasts depend on.
    Preparing,
    /// Gossips the leave message.
    Announcing,
    /// A lone node lets its joins finish, because a seed ignores our leave message until it has
    /// admitted us.
    AwaitingJoins,
    /// Has sent this many rounds of pings. We have left even if nobody responds.
    Confirming(u8),
    /// Sends the queued broadcasts, lets members pull from us, and waits for a confirmation.
    HandingOver,
}

#[derive(Debug, Default)]
pub(crate) struct Leaving {
    phase: Phase,
    since: Option<Instant>,
    pub(crate) timer: Option<TimerKey>,
    /// The running calls, with their starts and timeouts.
    pub(crate) calls: Vec<(OperationId, Instant, Duration)>,
    was_alone: bool,
    /// The peers that have responded to our pings, once for each ack.
    pub(crate) acked: Vec<Peer>,
    /// What can't be delivered any more, now that we have left.
    lost: Owed,
    /// The seeds that hadn't responded to a join before the leave, and when we sent it.
    seeds: BTreeMap<SocketAddr, (Peer, Instant)>,
    /// The leaving members that have just asked us to confirm their broadcasts, and when.
    pub(crate) askers: Vec<(Peer, Instant)>,
    has_other_seeds: bool,
    is_first_attempt: bool,
}

impl Membership {
    /// Leaves the cluster, and delivers what this node still owes it. [`Event::LeaveDone`] reports
    /// when the process may exit, which is after `timeout` at the latest.
    ///
    /// The node first spends up to half of `timeout` on deferred metadata, recent member state and
    /// a join that its broadcasts depend on. It then [leaves](Self::leave), has a member confirm
    /// that, and hands over its broadcasts. Concurrent calls each get their own event.
    pub fn leave_within(&mut self, timeout: Duration, now: Instant) -> OperationId {
        self.clock = now;
        if !self.has_left() {
            self.begin_state_confirmation(now);
            // Flush only once, or frequent updates would keep extending the wait.
            self.flush_meta(now);
        }

        let id = self.next_operation();
        self.leaving.calls.push((id, now, timeout));
        self.leaving.seeds.retain(|_, (_, at)| now < *at + self.config.stream_timeout);
        (self.leaving.phase, self.leaving.since) = (Phase::Preparing, Some(now));
        self.continue_leave(now);
        id
    }

    /// Tells a [leave](Self::leave_within) whether the caller's first attempt at its seeds is still
    /// running, and whether any of them may be another node. Both are initially `false`.
    pub fn note_seeds(&mut self, is_first_attempt: bool, has_other_seeds: bool) {
        self.leaving.is_first_attempt = is_first_attempt;
        self.leaving.has_other_seeds = has_other_seeds;
    }

    /// Reports that a join's stream is open, so that a [leave](Self::leave_within) also goes to
    /// that seed.
    pub fn note_join_sent(&mut self, seed: SocketAddr, now: Instant) {
        self.leaving.seeds.retain(|_, (_, at)| now < *at + self.config.stream_timeout);
        // Leave the name out. A named ping would deliver our leave message before the seed has
        // admitted us, and so could remove another process that owns our name.
        self.leaving.seeds.insert(seed, (Peer::from(seed), now));
    }

    pub(crate) fn note_join_response(&mut self, seed: SocketAddr, response: &StreamResponse) {
        let Some((peer, at)) = self.leaving.seeds.remove(&seed) else { return };
        if let StreamResponse::PushPull(state) = response
            && self.leaving.phase != Phase::Idle
            && state.from.as_ref() != Some(self.id())
        {
            // The seed's advertised address may differ from the one that we dialled.
            let own = state.nodes.iter().find(|it| Some(&it.node.id) == state.from.as_ref());
            self.leaving.seeds.insert(seed, (own.map_or(peer, |it| Peer::of(&it.node)), at));
        }
    }

    /// Moves the next check to the end of the current input, if the leave has been announced.
    pub(crate) fn wake_leave(&mut self) {
        if !matches!(self.leaving.phase, Phase::Idle | Phase::Preparing) {
            self.timers.advance(&mut self.leaving.timer, self.clock, Timer::Leave);
        }
    }

    pub(crate) fn continue_leave(&mut self, now: Instant) {
        self.timers.clear(&mut self.leaving.timer);
        while let Some(phase) = self.next_phase(now) {
            debug!(self, ?phase, owed = ?self.owed(), "leave continues");
            (self.leaving.phase, self.leaving.since) = (phase, Some(now));
        }

        for call @ (id, began, timeout) in std::mem::take(&mut self.leaving.calls) {
            let remaining = timeout.saturating_sub(now - began);
            if remaining.is_zero() || self.leaving.phase == Phase::Idle {
                self.io.push_event(Event::LeaveDone { id, owed: self.owed() });
            } else {
                let next = now + remaining.min(CHECK_INTERVAL);
                self.timers.advance(&mut self.leaving.timer, next, Timer::Leave);
                self.leaving.calls.push(call);
            }
        }
        if self.leaving.calls.is_empty() {
            self.leaving.phase = Phase::Idle;
            self.leaving.seeds.clear();
        }
    }

    /// Begins the next phase, or returns `None` while the current one lasts.
    fn next_phase(&mut self, now: Instant) -> Option<Phase> {
        let Leaving { phase, since, was_alone, is_first_attempt, .. } = self.leaving;
        let is_within = |n| since.is_some_and(|since| now < since + self.config.probe_timeout * n);
        let is_in_log = now < self.own_record().since + MAX_AGE;
        let is_joining = self.leaving.seeds.keys().any(|seed| self.io.is_joining(*seed));
        match phase {
            Phase::Idle => None,
            Phase::Preparing => self.prepare((is_joining || is_first_attempt) && is_within(4), now),
            Phase::Announcing if self.local.leave_operation.is_some() => None,
            Phase::Announcing => Some(Phase::AwaitingJoins),
            Phase::AwaitingJoins if was_alone && is_joining && is_within(2) => None,
            Phase::AwaitingJoins => Some(Phase::Confirming(0)),
            Phase::Confirming(rounds) => self.confirm_leave(rounds, now),
            // If we were alone, we don't broadcast to members that an unfinished join has revealed.
            Phase::HandingOver if !was_alone && self.unsent_broadcasts() > 0 => {
                self.leaving.since = Some(now);
                None
            }
            Phase::HandingOver if is_within(3) && self.is_handing_over(now) => None,
            Phase::HandingOver if is_in_log && self.awaited_confirmations() > 0 => None,
            Phase::HandingOver => Some(Phase::Idle),
        }
    }

    fn prepare(&mut self, is_joining: bool, now: Instant) -> Option<Phase> {
        let has_peers = self.members.live() > usize::from(!self.has_left());
        self.leaving.was_alone = !has_peers && !self.has_left();
        let awaits_join = is_joining && self.leaving.was_alone && self.user.fresh() > 0;
        let member_state = !self.check_state_confirmed(now);
        let meta = self.is_flushing_meta();
        let has_time = self.leaving.calls.iter().all(|(_, at, timeout)| now - *at < *timeout / 2);
        if has_time && (member_state || meta || awaits_join) {
            return None;
        }

        self.leave(now);
        // Gossip skips members that have left, so those that wait for us wouldn't learn of this.
        // We may exit at once, so we send two copies instead of retransmitting.
        let (node, incarnation) = (self.own().node, self.local.incarnation());
        for (asker, _) in [&self.leaving.askers[..]; 2].concat() {
            self.send_later(asker, Outgoing::Leave { node: node.clone(), incarnation });
        }
        self.leaving.acked.clear();
        self.leaving.lost = Owed { meta, member_state, ..Owed::default() };
        let held = self.user.fresh() + self.unconfirmed_broadcasts();
        match self.joins.last_departure {
            _ if has_peers => {}
            Some(NodeState::Dead) => self.leaving.lost.unconfirmed = held,
            None if self.leaving.has_other_seeds => self.leaving.lost.unsent = held,
            // Our last peer has left, or there never was one, so nobody misses the broadcasts.
            _ => {}
        }
        Some(Phase::Announcing)
    }

    /// Sends the next round of pings, each of which carries our leave message.
    fn confirm_leave(&mut self, rounds: u8, now: Instant) -> Option<Phase> {
        let Leaving { acked, seeds, was_alone, .. } = &self.leaving;
        // A member that is leaving too piggybacks its own leave on the ack.
        let is_confirmed = acked.iter().flat_map(|it| &it.name).any(|it| self.members.is_live(it));
        // If we have members, a hung seed must not delay the leave.
        let needs_acks = *was_alone || (!is_confirmed && (1..3).contains(&rounds));
        if needs_acks && self.prober.ping_purposes().any(|(_, it)| matches!(it, Purpose::Leave)) {
            return None;
        }

        // With replay protection, the first ping only fetches a seed's session, and its leave
        // message is dropped. So we send a second one, and a third if one of them was lost.
        let is_due = |seed: &Peer| rounds < 2 || acked.iter().filter(|it| *it == seed).count() == 1;
        let mut to: Vec<_> = seeds.values().map(|(seed, _)| seed.clone()).filter(is_due).collect();
        let count = self.config.gossip_nodes;
        let witnesses = match rounds {
            // The first choice needs no new connections. A retry takes members from all zones.
            0 => self.select(now).gossip(count, |record| record.state() == NodeState::Alive),
            1 if !is_confirmed => self.select(now).any_alive(MAX_WITNESSES, |_| true),
            1 | 2 => Vec::new(),
            _ => return Some(Phase::HandingOver),
        };
        let members: Vec<_> = witnesses.into_iter().map(|at| self.peer_at(at)).collect();
        to.retain(|seed| !members.contains(seed));
        for peer in to.into_iter().chain(members) {
            self.send_ping(peer, None, now + self.config.probe_timeout, Purpose::Leave);
        }
        Some(Phase::Confirming(rounds + 1))
    }

    /// Returns how many of our broadcasts a member still has to confirm.
    fn awaited_confirmations(&self) -> usize {
        // Older leaves belong to a scale-down or a rolling update, which the others outlast.
        let (own, window) = (self.own_record(), self.config.probe_timeout * 4);
        let recent = self.members.iter().filter(|it| it.since + window > own.since);
        let left = recent.filter(|it| it.state() == NodeState::Left && it.id != own.id);
        let may_stay = self.members.live() >= left.count().max(1);
        if self.has_left() && may_stay { self.unconfirmed_broadcasts() } else { 0 }
    }

    fn owed(&self) -> Owed {
        let Leaving { lost, phase, was_alone, .. } = self.leaving;
        let unsent = lost.unsent.max(if was_alone { 0 } else { self.sendable_broadcasts() });
        let unconfirmed = lost.unconfirmed.max(self.awaited_confirmations());
        Owed { leave_message: phase == Phase::Announcing, unsent, unconfirmed, ..lost }
    }
}
