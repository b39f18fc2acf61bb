//! Sends, receives and forwards user events, and tracks our own until they are sent.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::queue::Kind;
use super::recent::TIMES;
use super::{Action, Pool};
use crate::event::{Event, UserEvent};
use crate::member::{Member, Status};
use crate::wire::{self, raw};

/// How many Lamport times our own events may span while they are queued. Members ignore an event
/// that is more than 512 behind their clock.
const MAX_QUEUED_SPAN: u64 = 500;
/// How many of our events wait for the pool's clock while the seeds are down, and for how long. The
/// oldest then get a time on our own clock.
const MAX_HELD: usize = 500;
const MAX_HOLD: Duration = Duration::from_secs(60);
/// The limit during the first attempt at the seeds. A program may send a burst before its seeds can
/// respond, and the pool would ignore all that we published meanwhile.
const MAX_HELD_AT_START: usize = 10_000;

/// Whether we know the pool's event clock. Until we do, we hold our events, because members ignore
/// times from before their own join or window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PoolClock {
    /// The first attempt at the seeds is running, so another newcomer's clock doesn't count.
    AwaitsSeeds,
    /// That attempt has taken over `probe_interval`, so any peer's clock counts.
    AwaitsSlowSeeds,
    /// That attempt has failed.
    AwaitsPeer,
    /// We have a peer's clock, or no seeds to wait for.
    Known,
}

fn to_event(raw::UserEvent { coalesce, time, name, payload }: raw::UserEvent) -> Event {
    let name = String::from_utf8_lossy(&name).into_owned();
    Event::User(UserEvent { time, name, payload, coalesce })
}

impl Pool {
    pub(crate) fn send_event(&mut self, name: &str, payload: Bytes, coalesce: bool, now: Instant) {
        let name = Bytes::copy_from_slice(name.as_bytes());
        // The time of a held event is provisional.
        let time = self.event_clock.now().saturating_add(self.held_events.len() as u64);
        let event = raw::UserEvent { coalesce, time, name, payload };
        self.events.push(to_event(event.clone()));
        self.held_events.push_back((event, now));
        self.expire_held_events(now);
        self.publish_held_events();
    }

    pub(crate) fn hold_events(&mut self) {
        self.pool_clock = PoolClock::AwaitsSeeds;
    }

    pub(crate) fn is_holding_events(&self) -> bool {
        self.pool_clock != PoolClock::Known
    }

    pub(crate) fn has_held_events(&self) -> bool {
        !self.held_events.is_empty()
    }

    pub(crate) fn release_events(&mut self) {
        if self.is_holding_events() && self.has_merged_state() {
            // Expired events would only make us busy. The peer has them from our push/pull.
            self.queue.remove(|kind| matches!(kind, Kind::OwnEvent(_)));
        }
        self.pool_clock = PoolClock::Known;
        self.publish_held_events();
    }

    /// Publishes held events as fast as gossip sends them, once we know the pool's clock.
    pub(super) fn publish_held_events(&mut self) {
        while self.has_held_events() && !self.is_holding_events() && !self.is_span_full() {
            self.publish_oldest();
        }
    }

    /// Moves on to a later stage of the wait, unless a newcomer's clock ends it.
    pub(crate) fn continue_wait(&mut self, stage: PoolClock, now: Instant) {
        if self.has_merged_state() {
            self.release_events();
        } else if self.is_holding_events() {
            self.pool_clock = stage;
            self.expire_held_events(now);
        }
    }

    /// Publishes the held events that exceed a limit.
    pub(crate) fn expire_held_events(&mut self, now: Instant) {
        let expired = self.held_events.partition_point(|(_, since)| *since + MAX_HOLD <= now);
        let excess = self.held_events.len().saturating_sub(MAX_HELD);
        match self.pool_clock {
            PoolClock::AwaitsSeeds | PoolClock::AwaitsSlowSeeds => self.publish_alone(expired),
            PoolClock::AwaitsPeer => self.publish_alone(expired.max(excess)),
            PoolClock::Known => {}
        }
    }

    /// Ends the wait of a member that is its own only seed.
    pub(crate) fn start_new_pool(&mut self) {
        if !self.has_merged_state() {
            self.publish_alone(self.held_events.len());
        }
        self.release_events();
    }

    fn publish_alone(&mut self, count: usize) {
        for _ in 0..count {
            self.trim_own_events();
            self.publish_oldest();
        }
    }

    fn publish_oldest(&mut self) {
        let Some((mut event, _)) = self.held_events.pop_front() else { return };
        event.time = self.event_clock.tick();
        self.gossip_as(Kind::OwnEvent(event.time), wire::encode(&[raw::USER_EVENT], &event));
        self.record_event(&event);
    }

    /// Sends events directly to `count` members while gossip can't keep up with them.
    ///
    /// With fewer copies instead, gossip would miss members, and at such a rate an event is
    /// displaced before the next push/pull. The receivers are evenly spaced in name order from our
    /// successor on, so each member gets these copies from as many others.
    pub(super) fn relieve_gossip(&mut self, count: usize) {
        let messages = self.queue.take_direct();
        if messages.is_empty() {
            return;
        }
        let is_peer = |member: &&Member| member.status == Status::Alive && member.name != self.name;
        let mut peers: Vec<_> = self.members.iter().map(|it| &it.member).filter(is_peer).collect();
        peers.sort_by_key(|member| member.name < self.name);

        let count = count.min(peers.len());
        for message in messages {
            for to in (0..count).map(|index| peers[index * peers.len() / count].addr) {
                self.actions.push(Action::Send { to, message: message.clone() });
            }
        }
    }

    pub(super) fn forward_event(&mut self, time: u64, message: Bytes) {
        // Members ignore these by now, and they would delay the newer ones.
        let end = self.event_clock.now().saturating_sub(TIMES);
        self.queue.remove(|kind| matches!(kind, Kind::ForwardedEvent(time) if time < end));
        self.gossip_as(Kind::ForwardedEvent(time), message);
    }

    pub(crate) fn is_busy(&self) -> bool {
        match self.pool_clock {
            PoolClock::AwaitsSeeds | PoolClock::AwaitsSlowSeeds => {
                self.held_events.len() >= MAX_HELD_AT_START
            }
            PoolClock::AwaitsPeer => false,
            PoolClock::Known => self.has_held_events() || self.is_span_full(),
        }
    }

    /// Returns whether another event could make members ignore a queued one as too old.
    fn is_span_full(&self) -> bool {
        let now = self.event_clock.now();
        let is_at_risk = |time| (MAX_QUEUED_SPAN..=TIMES).contains(&now.saturating_sub(time));
        self.queue.own_events().any(|(time, _)| is_at_risk(time))
    }

    /// Keeps a lone member's backlog from making it busy once it has a peer, which gets the older
    /// events in its push/pull.
    pub(crate) fn trim_own_events(&mut self) {
        let end = self.event_clock.now().saturating_sub(MAX_QUEUED_SPAN / 2);
        self.queue.remove(|kind| matches!(kind, Kind::OwnEvent(time) if time < end));
    }

    pub(crate) fn note_push(&mut self) {
        self.queue.note_push();
    }

    /// Counts the pushed messages that exceed a packet as sent, since the peer has responded.
    pub(crate) fn note_pull(&mut self, packet_bytes: usize) {
        self.queue.remove_pushed_above(packet_bytes);
    }

    pub(crate) fn is_gossiping_own_events(&self) -> bool {
        self.queue.own_events().next().is_some()
    }

    pub(crate) fn unsent_events(&self) -> usize {
        self.held_events.len() + self.queue.own_events().filter(|(_, sent)| *sent == 0).count()
    }

    pub(crate) fn has_own_event_above(&self, packet_bytes: usize) -> bool {
        self.queue.has_own_event_above(packet_bytes)
    }

    /// Returns whether the event is new.
    pub(super) fn receive_event(&mut self, event: raw::UserEvent) -> bool {
        let is_new = self.record_event(&event);
        if is_new {
            self.events.push(to_event(event));
        }
        is_new
    }

    /// Returns whether the event is new.
    fn record_event(&mut self, event: &raw::UserEvent) -> bool {
        self.event_clock.witness(event.time);
        let past = raw::PastEvent { name: event.name.clone(), payload: event.payload.clone() };
        let size = |past: &raw::PastEvent| past.name.len() + past.payload.len() + 64;
        let novelty = self.past_events.add(event.time, self.event_clock.now(), past, size);
        self.count(novelty)
    }
}
