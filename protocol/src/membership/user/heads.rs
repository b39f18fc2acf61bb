//! Tells members how far this node has each origin's broadcasts, so that they notice a gap.
//!
//! Pings and acks carry the newest *heads*: the number through which the sender has every broadcast
//! of a run. Unlike digests, heads still compare while broadcasts keep coming. A member that was
//! unreachable gets them at once, and a node that has pulled broadcasts announces its new ones.
//!
//! A member can miss all of these, so now and then a ping or ack also carries a few old heads, in
//! turns.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::UserBroadcasts;
use super::log::{ENDED_AGE, MAX_AGE, Run, run_key};
use super::pulls::MAX_WANTS;
use super::rounds::MAX_DELAY;
use super::route::Route;
use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::io::received::Received;
use crate::membership::peers::SUCCESSORS;
use crate::membership::table::members::{Members, Record};
use crate::message::{Dead, Message, MessageKind};
use crate::node::{NodeId, NodeState, Peer};
use crate::run_id::RunId;
use crate::wire::PacketWriter;
use crate::wire::catch_up::{CONFIRM, Head, Heads, LEFT, NO_FLAGS, RunKey, SAMPLE, decode, encode};

/// How long pings and acks carry a head.
const SHOWN_FOR: Duration = Duration::from_secs(25);
/// How long we announce all heads after a member has returned. Probes are slow after an outage, and
/// its last broadcasts had not yet settled when it ended.
const ANNOUNCED_FOR: Duration = Duration::from_secs(10);
const MAX_HEADS: usize = 48;
/// One in this many pings and acks carries old heads. It's odd, so that both kinds get their turn.
const OLD_EVERY: usize = 13;
/// Limits the packets of one announcement.
const MAX_PACKETS: usize = 32;
/// The size of a head whose number is below 2^32.
const HEAD_BYTES: usize = 13;
/// How many of our probe ticks a member gets to pass on what it has confirmed. If the two of us are
/// cut off together, we suspect someone within that time.
const SPREAD_TICKS: u32 = 10;
/// Broadcasts count as frequent while this many have arrived within [`FREQUENT_WITHIN`]. The state
/// then tends to change during a repair wave, which keeps the wave from ending.
const FREQUENT_COUNT: usize = 12;
const FREQUENT_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// How many heads our last ping or ack had room for.
    heads_per_ping: usize,
    /// Counts our pings and acks.
    pings: usize,
    /// The peers that wait for our reply until we have their head, newest first.
    owed_confirmations: Vec<(Peer, Head)>,
    /// When we last announced heads because they didn't all fit in pings.
    announced_at: Option<Instant>,
    /// When a member that was unreachable last returned.
    returned_at: Option<Instant>,
    /// Until when members may need us for the pulled broadcasts that we have announced.
    offered_until: Option<Instant>,
}

/// Returns whether the process that sent a run is still a member.
pub(super) fn is_running(members: &Members, run: &Run) -> bool {
    let listed = members.get_live(&run.origin);
    listed.is_some_and(|record| record.node.run_id() == Some(RunId::new(run.epoch)))
}

/// Returns whether we still show a run's head, and serve pulls of it.
pub(super) fn is_served(members: &Members, run: &Run, now: Instant) -> bool {
    now < run.news_at + ENDED_AGE || is_running(members, run)
}

impl Membership {
    /// Returns a live member that keeps this node from sending broadcasts above one packet.
    #[doc(hidden)]
    pub fn member_without_catch_up(&self) -> Option<&NodeId> {
        if self.route() != Route::PartlyLogged {
            return None;
        }
        let lacks = |record: &&Record| record.state().is_live() && !record.catches_up();
        self.members.iter().find(lacks).map(|record| &record.id)
    }

    /// Returns whether logged broadcasts are frequent and the only ones. Catch-up then replaces the
    /// repair of the application's state after an outage.
    pub(crate) fn has_only_logged_changes(&self, now: Instant) -> bool {
        self.user.log.has_recent(FREQUENT_COUNT, FREQUENT_WITHIN, now)
            && self.user.unlogged_at.is_none_or(|at| at + MAX_AGE <= now)
            && self.route().all_pull()
    }

    /// Brings the heads up to date. They leave out broadcasts that gossip may still deliver.
    pub(super) fn settle_log(&mut self, now: Instant) {
        self.user.log.settle_older(self.config.gossip_interval.saturating_add(MAX_DELAY), now);
    }

    /// Does the periodic work of catch-up.
    pub(crate) fn catch_up_tick(&mut self, now: Instant) {
        self.settle_log(now);
        // Our own run outlasts a leave, because a rejoin continues its numbers.
        let epoch = self.user.epoch;
        self.user.log.expire(|run| run.epoch == epoch || is_running(&self.members, run), now);
        self.leaving.askers.retain(|(_, at)| now < *at + 2 * self.config.probe_interval);
        self.user.fragments.retain(|_, (since, _)| now < *since + super::fragments::MAX_AGE);
        self.continue_catch_up(now);

        let UserBroadcasts { log, announcements, .. } = &mut self.user;
        let is_returning = announcements.returned_at.is_some_and(|at| now < at + ANNOUNCED_FOR);
        let has_too_many =
            log.recent_heads(SHOWN_FOR, now).nth(announcements.heads_per_ping).is_some();
        let heads: Vec<_> = if has_too_many {
            // Pings only have room for the newest heads, and may never show the others.
            let since = announcements.announced_at.replace(now);
            log.recent_heads(since.map_or(SHOWN_FOR, |at| SHOWN_FOR.min(now - at)), now).collect()
        } else {
            log.recent_heads(MAX_AGE, now).take(if is_returning { MAX_HEADS } else { 0 }).collect()
        };
        if !heads.is_empty() {
            // Only an outage justifies a copy from every member to every zone.
            let to = self.round_receivers(is_returning, now);
            self.send_heads(to, &heads, SAMPLE);
        }

        // No member can pull what has left the log.
        let gap = self.user.log.runs.get(&self.own_run()).and_then(|run| run.gap);
        if gap.is_some_and(|gap| gap.last >= self.user.last_large) {
            self.user.last_large = 0;
        }

        // The confirmer can't pass our broadcasts on to suspects, so its time starts over.
        if let Some((by, ticks @ 1..)) = &mut self.user.confirmer {
            let is_up = self.members.get(by).is_some_and(|it| it.state() == NodeState::Alive);
            *ticks = if is_up && self.members.suspects() > 0 { SPREAD_TICKS } else { *ticks - 1 };
        }
        self.seek_confirmation(now);
        self.check_pace(now);
    }

    /// Returns whether broadcasts could be lost if this node stopped now.
    pub(crate) fn is_handing_over(&self, now: Instant) -> bool {
        let is_only_holder = self.unconfirmed_broadcasts() > 0 && self.has_alive_peers();
        is_only_holder || Some(now) < self.user.announcements.offered_until
    }

    /// Returns how many of our last broadcasts this node may be the only one to have.
    pub(crate) fn unconfirmed_broadcasts(&self) -> usize {
        let UserBroadcasts { confirmed, last_large, last_logged, .. } = self.user;
        let last = if self.route().all_pull() { last_logged } else { last_large };
        last.saturating_sub(confirmed) as usize
    }

    /// Asks again if the member that has confirmed our broadcasts is gone before it could pass them
    /// on.
    pub(crate) fn revoke_confirmation(&mut self, gone: usize, now: Instant) {
        let confirmer = self.user.confirmer.take_if(|(by, _)| *by == self.members.at(gone).id);
        if confirmer.is_some_and(|(_, ticks)| ticks > 0) {
            self.user.confirmed = self.user.confirmed.saturating_sub(1);
            self.seek_confirmation(now);
        }
    }

    /// Announces our head if members must pull from us: a large broadcast, or any before we exit.
    pub(crate) fn seek_confirmation(&mut self, now: Instant) {
        let is_leaving = self.local.has_left() && self.unconfirmed_broadcasts() > 0;
        if is_leaving || self.user.confirmed < self.user.last_large {
            let to = self.round_receivers(true, now);
            self.announce_own(to, now);
        }
    }

    pub(crate) fn own_run(&self) -> RunKey {
        run_key(self.local.id(), self.user.epoch)
    }

    /// Adds heads to a ping or an ack, in at most half of its space.
    pub(crate) fn write_heads(&mut self, writer: &mut PacketWriter<'_>, to: &Peer) {
        let now = self.clock;
        self.settle_log(now);
        let room = MAX_HEADS.min(writer.remaining() / 2 / HEAD_BYTES);
        self.user.announcements.heads_per_ping = room;
        self.user.announcements.pings = self.user.announcements.pings.wrapping_add(1);
        let recent = self.user.log.recent_heads(SHOWN_FOR, now);
        let heads: Vec<_> = self.old_heads(now).into_iter().chain(recent).take(room).collect();
        if heads.is_empty() || !self.catches_up(to) {
            return;
        }
        if writer.push(&Message::Heads(&self.encode_heads(heads, SAMPLE))) {
            self.stats.count_sent(MessageKind::Heads);
        }
    }

    /// Returns the old heads whose turn it is: two whose broadcasts a member could still pull, and
    /// two of any age.
    fn old_heads(&self, now: Instant) -> Vec<Head> {
        // Each node starts at another place, so that together they show all heads sooner.
        let ping = self.user.announcements.pings.wrapping_add(self.user.epoch as usize);
        let mut heads = Vec::new();
        for age in [MAX_AGE, Duration::MAX].into_iter().filter(|_| ping.is_multiple_of(OLD_EVERY)) {
            let all: Vec<_> = self.user.log.recent_runs(age, now).collect();
            let first = 2 * (ping / OLD_EVERY) % all.len().max(1);
            let in_turn = all[first..].iter().chain(&all[..first]);
            heads.extend(in_turn.filter_map(|run| self.served_head(*run, now)).take(2));
        }
        heads
    }

    fn served_head(&self, run: RunKey, now: Instant) -> Option<Head> {
        let is_served = is_served(&self.members, &self.user.log.runs[&run], now);
        Some(self.user.log.head(run)).filter(|head| is_served && head.through > 0)
    }

    /// Shows all heads to a member that was unreachable, since it may have missed older news too.
    pub(crate) fn show_heads(&mut self, name: &NodeId, now: Instant) {
        self.user.announcements.returned_at = Some(now);
        self.settle_log(now);
        let runs = self.user.log.recent_runs(Duration::MAX, now);
        let heads = Vec::from_iter(runs.filter_map(|it| self.served_head(it, now)).take(MAX_HEADS));
        let to = self.members.get(name).map(|record| Peer::of(&record.node));
        self.send_heads(to, &heads, SAMPLE);
    }

    /// Tells members to pull what they lack of our broadcasts, and to reply once they have all.
    pub(super) fn announce_own(&mut self, to: impl IntoIterator<Item = Peer>, now: Instant) {
        let own = Head { run: self.own_run(), through: self.user.last_logged };
        self.user.log.settle((own.run, own.through), now);
        self.send_heads(to, &[own], CONFIRM);
    }

    /// Replies to the peers that asked for confirmation, once we have caught up with them.
    pub(super) fn confirm_heads(&mut self) {
        let UserBroadcasts { log, announcements, .. } = &mut self.user;
        let has = |(_, head): &mut (Peer, Head)| log.through(head.run) >= head.through;
        for (peer, head) in Vec::from_iter(announcements.owed_confirmations.extract_if(.., has)) {
            // It may exit now, and a packet to it would then delay our own shutdown by a dial.
            self.leaving.askers.retain(|(asker, _)| *asker != peer);
            self.send_heads([peer], &[head], NO_FLAGS);
        }
    }

    /// Sends heads that a pull has advanced to the receivers of a round.
    pub(super) fn announce_heads(&mut self, heads: &[Head], now: Instant) {
        if !heads.is_empty() {
            self.user.announcements.offered_until = Some(now + self.config.probe_timeout);
            let to = self.round_receivers(false, now);
            self.send_heads(to, heads, NO_FLAGS);
        }
    }

    pub(super) fn round_receivers(&mut self, is_author: bool, now: Instant) -> Vec<Peer> {
        let mut positions = self.select(now).broadcast(SUCCESSORS).now;
        positions.extend(self.select(now).broadcast_across_zones(is_author, 1));
        positions.into_iter().map(|position| self.peer_at(position)).collect()
    }

    pub(super) fn send_heads(
        &mut self,
        to: impl IntoIterator<Item = Peer>,
        heads: &[Head],
        flags: u8,
    ) {
        let count = (self.io.largest_part_bytes() / 2 / HEAD_BYTES).clamp(1, MAX_HEADS);
        let to = Vec::from_iter(to.into_iter().filter(|to| self.catches_up(to)));
        for heads in heads.chunks(count).take(MAX_PACKETS) {
            let body = Bytes::from(self.encode_heads(heads.to_vec(), flags));
            for to in &to {
                self.send_later(to.clone(), Outgoing::Heads { body: body.clone() });
            }
        }
    }

    fn encode_heads(&self, heads: Vec<Head>, flags: u8) -> Vec<u8> {
        let flags = if self.local.has_left() { flags | LEFT } else { flags };
        encode(&Heads { sender: self.local.id(), flags, heads })
    }

    pub(super) fn catches_up(&self, peer: &Peer) -> bool {
        peer.name.as_ref().and_then(|name| self.members.get(name)).is_some_and(Record::catches_up)
    }

    pub(crate) fn handle_heads(
        &mut self,
        from: &Peer,
        body: &[u8],
        received: &mut Received,
        now: Instant,
    ) {
        let heads: Heads<'_> = match decode(body) {
            Ok(heads) => heads,
            Err(error) => return self.count_drop(error.reason()),
        };
        // The sender needn't be live, since it may have left just after a large broadcast.
        let Some(sender) = self.members.get(heads.sender) else { return };
        let stays = heads.flags & LEFT == 0 && sender.state() != NodeState::Left;
        let incarnation = sender.incarnation();
        let run = sender.node.run_id().map(|id| run_key(heads.sender, u32::from_be_bytes(id.0)));
        let sender = Peer::of(&sender.node);
        // When both leave at once, the sender may exit before its leave message reaches us, and we
        // would wait for its confirmation until our timeout. The name may already belong to its
        // successor, so the packet must have the listed address, or ask about the listed run.
        let asked = heads.heads.first().filter(|_| heads.flags & CONFIRM != 0);
        let is_listed = from.addr == sender.addr || asked.is_some_and(|it| Some(it.run) == run);
        if !stays && self.has_left() && is_listed {
            self.dead(&Dead { incarnation, node: heads.sender, from: heads.sender }, now);
        }

        let own = self.own_run();
        if let Some(head) = heads.heads.iter().find(|head| stays && head.run == own) {
            let through = head.through.min(self.user.last_logged);
            if through > self.user.confirmed {
                self.user.confirmed = through;
                // A member that outlasts our leave counts as staying, whatever it does later.
                let confirmer = sender.name.clone().filter(|_| !self.local.has_left());
                self.user.confirmer = confirmer.map(|name| (name, SPREAD_TICKS));
            } else if through == self.user.confirmed && self.members.live() <= 3 {
                // Once both peers have them, the confirmer has nobody to pass them on to.
                self.user.confirmer.take_if(|(by, _)| by.as_str() != heads.sender);
            }
            self.user.pace.note_head(heads.sender, head.through);
        }

        if heads.flags & CONFIRM != 0 && self.take_answer(received) {
            let owed = &mut self.user.announcements.owed_confirmations;
            owed.splice(..0, heads.heads.first().map(|head| (sender.clone(), *head)));
            owed.truncate(MAX_WANTS);
            self.leaving.askers.retain(|(asker, _)| *asker != sender);
            self.leaving.askers.extend((!stays).then(|| (sender.clone(), now)));
        }
        let lacking = Vec::from_iter(heads.heads.iter().filter(|it| self.user.lacks(it)).copied());
        self.want_broadcasts(sender, lacking, heads.flags & SAMPLE != 0);
        self.continue_catch_up(now);
    }
}
