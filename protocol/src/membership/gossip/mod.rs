//! Gossip: which updates a packet carries, and which members get it (SWIM §4.1; Go `gossip`, `getBroadcasts`).
//!
//! Pings, acks and indirect pings carry updates. Each gossip tick also sends updates to `gossip_nodes` members, in the
//! random order of the probe ring. There are no ticks while nothing is queued. Each node sends an update as often as
//! the retransmit limit says. Updates and user broadcasts share the space of a packet, so neither can displace the
//! other completely.

pub(crate) mod eager;
pub(crate) mod queue;

use std::sync::Arc;
use std::time::{Duration, Instant};

use self::queue::{Encoded, Part, Relation, Space};
use super::io::outgoing::{Outgoing, Riding};
use super::timer::Timer;
use super::user::queue::Queued;
use super::{Event, Membership, OperationId, scale};
use crate::compact_instant::CompactInstant;
use crate::message::{Dead, Message, MessageKind};
use crate::node::{Node, NodeId, NodeState, Peer};
use crate::stats::DropReason;
use crate::wire::{Dialect, PacketWriter};

/// What is stored with a queued update.
#[derive(Debug)]
pub(crate) struct QueuedUpdate {
    pub(crate) kind: MessageKind,
    /// The operation that ends when the update has been sent.
    pub(crate) done: Option<OperationId>,
    pub(crate) queued_at: CompactInstant,
    /// Whether eager rounds skip the update until a gossip tick has sent it. This applies to suspicions, and to deaths
    /// that this node declares. See `eager`.
    pub(crate) waits_for_tick: bool,
    /// Whether the update is a suspicion, a death or a refutation. See `zones`.
    pub(crate) is_urgent: bool,
}

impl QueuedUpdate {
    fn new(message: &Message<'_>, done: Option<OperationId>, now: Instant) -> Self {
        let is_urgent = match message {
            Message::Suspect(_) | Message::WitnessedSuspect(_) | Message::ProvenDead(_) => true,
            Message::Dead(Dead { node, from, .. }) => node != from,
            _ => false,
        };
        Self { kind: message.kind(), done, queued_at: now.into(), waits_for_tick: false, is_urgent }
    }
}

impl Membership {
    /// Fills the rest of a packet with queued updates and user broadcasts.
    ///
    /// Some transmissions do not count towards the retransmit limit:
    ///
    /// - transmissions to a member that is not alive (`is_alive` is false), since it may never receive them;
    /// - transmissions with pings and acks, if the limit equals the number of other members. Each member should then
    ///   get the update once, and only gossip reaches all members in order;
    /// - transmissions to another zone. See `zones`.
    pub(crate) fn fill(
        &mut self,
        writer: &mut PacketWriter<'_>,
        to: &Peer,
        is_alive: bool,
        riding: Riding,
    ) {
        let (dialect, overhead) = (writer.dialect(), writer.part_overhead());
        let n = self.members.len();
        let limit = scale::update_limit(self.config.retransmit_mult, n);
        let (user_limit, forward_limit) = self.user_broadcast_limits(limit, n);
        let share_percent = self.config.user_broadcast_share_percent;
        let max_packet_bytes = self.config.max_packet_bytes;
        let others = scale::others(n);
        let has_gossip = !self.config.gossip_interval.is_zero() && self.config.gossip_nodes > 0;
        let crosses_zones = self.active_zone().is_some() && self.is_in_other_zone(to);
        // Returns the limit if this transmission counts towards it.
        let counted = |limit: u32| {
            let is_in_order = riding != Riding::Along || !has_gossip || limit != others;
            (is_alive && !crosses_zones && is_in_order).then_some(limit)
        };
        let counted_user = |encoded: &Encoded| match encoded.is_only_in(Dialect::Native) {
            true => counted(forward_limit),
            false => counted(user_limit),
        };
        let is_eager = riding == Riding::Eager;
        let all = (u32::MAX, u32::MAX);
        let (updates_below, user_below) = if is_eager { self.fresh_below() } else { all };
        let free = writer.remaining();
        let has_rounds = self.has_user_rounds();
        // The bytes that updates leave for user broadcasts.
        let reserve = match has_rounds {
            true => 0,
            false => self.user.earn((dialect, overhead), free, share_percent, max_packet_bytes),
        };
        // The first transmission of a broadcast belongs to its round. Eager packets do not repeat broadcasts.
        let is_repeated = |queued: &Queued| !has_rounds || !is_eager && queued.sent_at.is_some();

        let (events, stats) = (&mut self.events, &mut self.stats);
        self.updates.take(
            Space { dialect, overhead, budget: free - reserve },
            (updates_below, |update: &QueuedUpdate| !(is_eager && update.waits_for_tick)),
            |_| counted(limit),
            |part, update| {
                let fits = push(writer, part);
                if fits {
                    stats.count_sent(update.kind);
                }
                fits
            },
            |update| events.extend(update.done.map(Event::BroadcastDone)),
        );

        if crosses_zones && has_rounds {
            // Rounds send the broadcasts to other zones. The first transmissions there need no repetition.
            return;
        }
        let free = writer.remaining();
        let mut used = 0;
        for queue in &mut self.user.queues {
            let space = Space { dialect, overhead, budget: writer.remaining() };
            let take = |part: Part<'_>, _: &Queued| {
                let fits = push(writer, part);
                if fits {
                    stats.count_sent(MessageKind::Broadcast);
                }
                fits
            };
            used += queue.take(space, (user_below, is_repeated), counted_user, take, |_| {});
        }
        // Broadcasts use no credit for space that updates have left unused.
        let charged = used.saturating_sub(free.saturating_sub(reserve));
        self.user.credit_bytes = self.user.credit_bytes.saturating_sub(charged);
        // The application limits the transmissions of its own broadcasts, as in Go. Go has no eager rounds, so these
        // carry none.
        if !is_eager {
            self.fill_from_application(writer, to);
        }
    }

    // ---- queueing -----------------------------------------------------------------------------

    /// Queues an update about a member. It replaces an older one. A node that has left sends updates about itself only.
    pub(crate) fn queue_update(
        &mut self,
        about: NodeId,
        message: &Message<'_>,
        done: Option<OperationId>,
        now: Instant,
    ) {
        let waits_for_tick = match message {
            Message::Suspect(_) => true,
            Message::Dead(Dead { from, .. }) => self.is_self(from) && about != self.id,
            _ => false,
        };
        let update = QueuedUpdate { waits_for_tick, ..QueuedUpdate::new(message, done, now) };
        if self.leaving && about != self.id {
            return;
        }
        self.note_update(about == self.id);
        let encoded = self.encode(message);
        self.queue_encoded(about, encoded, update);
    }

    /// Queues the announcement of a member from its record. A node that has left sends updates about itself only.
    pub(crate) fn queue_announcement(&mut self, node: Arc<Node>, incarnation: u32, now: Instant) {
        if self.leaving && node.id != self.id {
            return;
        }
        let mut lens = [0; 2];
        for dialect in self.dialects() {
            self.scratch.clear();
            dialect.encode(&Message::announcing(&node, incarnation), &mut self.scratch);
            // A longer message fits no packet, and is dropped below.
            lens[dialect as usize] = u16::try_from(self.scratch.len()).unwrap_or(u16::MAX);
        }
        let about = node.id.clone();
        let encoded = Encoded::alive(node, incarnation, lens);
        let update = QueuedUpdate {
            kind: MessageKind::Alive,
            done: None,
            queued_at: now.into(),
            waits_for_tick: false,
            is_urgent: false,
        };
        self.queue_encoded(about, encoded, update);
    }

    fn queue_encoded(&mut self, about: NodeId, encoded: Encoded, update: QueuedUpdate) {
        let now = Instant::from(update.queued_at);
        if encoded.len() > self.largest_part_bytes() {
            self.count_drop(DropReason::TooLargeToSend);
            return self.events.extend(update.done.map(Event::BroadcastDone));
        }
        let events = &mut self.events;
        self.updates.push(encoded, Relation::Named(about), update, |replaced| {
            events.extend(replaced.done.map(Event::BroadcastDone));
        });
        self.arm_gossip(now);
        self.arm_eager(now);
    }

    /// Returns the longest encoded message in bytes that fits every packet of this node.
    pub(crate) fn largest_part_bytes(&self) -> usize {
        let framing = self
            .dialects()
            .map(|dialect| dialect.packet_overhead(self.checksum) + dialect.part_overhead());
        let framing = framing.max().unwrap_or_default();
        self.assured_packet_bytes.saturating_sub(framing + self.outer_overhead)
    }

    /// Returns the wire formats that this node uses.
    pub(crate) fn dialects(&self) -> impl Iterator<Item = Dialect> + use<> {
        let format = self.config.wire_format;
        [Dialect::Native, Dialect::Hashicorp].into_iter().filter(move |d| format.reads(*d))
    }

    /// Drops queued items that no longer fit any packet. They would never be sent, and gossip ticks would never stop.
    pub(crate) fn drop_what_fits_no_packet(&mut self) {
        let most = self.largest_part_bytes();
        let events = &mut self.events;
        let mut dropped = self.updates.remove_if(
            |_, encoded| encoded.len() > most,
            |update| events.extend(update.done.map(Event::BroadcastDone)),
        );
        for queue in &mut self.user.queues {
            dropped += queue.remove_if(|_, encoded| encoded.len() > most, |_| {});
        }
        (0..dropped).for_each(|_| self.count_drop(DropReason::TooLargeToSend));
    }

    /// Encodes a message in all wire formats that may be needed.
    pub(crate) fn encode(&mut self, message: &Message<'_>) -> Encoded {
        self.scratch.clear();
        let mut native_len = 0;
        for dialect in self.dialects() {
            // In Go's format, a receiver cannot recognize a repeated broadcast. So only the original sender uses that
            // format.
            let is_forwarded =
                matches!(message, Message::Broadcast(broadcast) if broadcast.hops > 0);
            if dialect == Dialect::Hashicorp && is_forwarded {
                continue;
            }
            dialect.encode(message, &mut self.scratch);
            if dialect == Dialect::Native {
                native_len = self.scratch.len();
            }
        }
        Encoded::joined(&self.scratch, native_len)
    }

    // ---- the tick -----------------------------------------------------------------------------

    /// Starts the timer of the gossip tick if it is not running.
    pub(crate) fn arm_gossip(&mut self, now: Instant) {
        let interval = self.config.gossip_interval;
        if self.gossip_timer.is_some() || interval.is_zero() || self.config.gossip_nodes == 0 {
            return;
        }
        let next = next_in_phase(self.gossip_phase, interval, now + self.load.rest(now));
        self.gossip_timer = Some(self.timers.arm(next, Timer::GossipTick));
    }

    pub(crate) fn gossip_tick(&mut self, now: Instant) {
        self.gossip_timer = None;
        self.drop_unsendable_broadcasts();
        self.drop_repeated_broadcasts(now);
        // A broadcast may have waited for another member to join.
        self.arm_user_round(now);
        if self.updates.is_empty() && self.user.len() == 0 && !self.app.has_user_broadcasts() {
            self.release_memory();
            return;
        }
        let window = self.config.gossip_to_the_dead_time;
        let count = self.config.gossip_nodes;
        let chosen = self.select(now).gossip(count, |record| match record.state() {
            NodeState::Alive | NodeState::Suspect => true,
            NodeState::Dead => now.saturating_duration_since(record.since) <= window,
            NodeState::Left => false,
        });
        // A node that leaves does not wait until dead members have received its leave message.
        let has_no_live_member = self.leaving && !self.can_gossip();
        if chosen.is_empty() || has_no_live_member {
            let waiting = self.updates.tags_mut().filter_map(|update| update.done.take());
            self.events.extend(waiting.map(Event::BroadcastDone));
            // The next update starts the tick again.
            if chosen.is_empty() && !self.app.has_user_broadcasts() {
                return;
            }
        }
        self.gossip_across_zones(chosen.len(), false, now);
        for position in chosen {
            let to = self.peer_at(position);
            self.send_later(Outgoing::Gossip { to, eager: false });
        }
        self.arm_gossip(now);
        self.release_suspicions(now);
    }

    /// Frees the memory of earlier bursts if nothing is queued.
    fn release_memory(&mut self) {
        self.updates.release_memory();
        self.user.release_memory();
        self.outbox.shrink_to_fit();
        self.requests.shrink_to_fit();
        self.merges.shrink_to_fit();
        if self.exchanges.is_empty() {
            // An emptied map keeps some memory, so a new one replaces it.
            self.exchanges = Default::default();
        }
        self.reader = Default::default();
    }
}

/// Appends a queued message. Returns `false`, without a change, if it does not fit.
fn push(writer: &mut PacketWriter<'_>, part: Part<'_>) -> bool {
    match part {
        Part::Encoded(bytes) => writer.push_encoded(bytes),
        Part::Alive(node, incarnation) => writer.push(&Message::announcing(node, incarnation)),
    }
}

/// Returns the first time after `now` that is a whole number of intervals after `phase`.
fn next_in_phase(phase: Instant, interval: Duration, now: Instant) -> Instant {
    if phase > now {
        return phase;
    }
    let since = now.saturating_duration_since(phase).as_nanos();
    let rest = interval.as_nanos() - since % interval.as_nanos();
    now + Duration::from_nanos(u64::try_from(rest).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_keep_their_phase() {
        let t0 = Instant::now();
        let ms = |n| t0 + Duration::from_millis(n);
        let interval = Duration::from_millis(200);
        assert_eq!(next_in_phase(ms(70), interval, t0), ms(70));
        assert_eq!(next_in_phase(ms(70), interval, ms(70)), ms(270));
        assert_eq!(next_in_phase(ms(70), interval, ms(269)), ms(270));
        assert_eq!(next_in_phase(ms(70), interval, ms(1071)), ms(1270));
    }
}
