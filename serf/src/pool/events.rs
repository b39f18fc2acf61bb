//! Sends, receives and forwards user events, and tracks our own until they are sent.

use bytes::Bytes;

use super::Pool;
use super::queue::Kind;
use super::recent::TIMES;
use crate::event::{Event, UserEvent};
use crate::wire::{self, raw};

/// How many Lamport times our own events may span while they are queued. Members ignore an event
/// that is more than 512 behind their clock.
const MAX_QUEUED_SPAN: u64 = 500;

/// An event of this member that has no place on the pool's clock yet.
pub(super) struct OwnEvent {
    event: raw::UserEvent,
    /// Whether our own subscribers already have it.
    is_delivered: bool,
}

fn to_event(raw::UserEvent { coalesce, time, name, payload }: raw::UserEvent) -> Event {
    let name = String::from_utf8_lossy(&name).into_owned();
    Event::User(UserEvent { time, name, payload, coalesce })
}

impl Pool {
    pub(crate) fn send_event(&mut self, name: &str, payload: Bytes, coalesce: bool) {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let event = raw::UserEvent { coalesce, time: 0, name, payload };
        let own = OwnEvent { event, is_delivered: false };
        match &mut self.held_events {
            Some(held) => held.push(own),
            None => self.publish(own),
        }
        if !self.is_waiting_for_seeds {
            self.deliver_held_events();
        }
    }

    /// Holds our events until the first join has told us the pool's clock, since members ignore
    /// times from before their own join or window.
    pub(crate) fn hold_events(&mut self) {
        self.held_events = Some(Vec::new());
        self.is_waiting_for_seeds = true;
    }

    pub(crate) fn is_holding_events(&self) -> bool {
        self.held_events.is_some()
    }

    pub(crate) fn release_events(&mut self) {
        for event in self.held_events.take().into_iter().flatten() {
            self.publish(event);
        }
    }

    /// Keeps absent seeds from delaying our events. Until a peer has shown us its clock, only our
    /// own subscribers get them, because the pool might ignore them as too old.
    pub(crate) fn stop_waiting_for_seeds(&mut self) {
        self.is_waiting_for_seeds = false;
        if self.old_events.has_merged_state {
            self.release_events();
        }
        self.deliver_held_events();
    }

    fn deliver_held_events(&mut self) {
        for (time, own) in (self.event_clock.now()..).zip(self.held_events.iter_mut().flatten()) {
            if !own.is_delivered {
                own.is_delivered = true;
                self.events.push(to_event(raw::UserEvent { time, ..own.event.clone() }));
            }
        }
    }

    fn publish(&mut self, OwnEvent { mut event, is_delivered }: OwnEvent) {
        event.time = self.event_clock.tick();
        let message = wire::encode(&[raw::USER_EVENT], &event);
        self.gossip_as(Kind::OwnEvent(event.time), message);
        if is_delivered {
            self.record_event(&event);
        } else {
            self.receive_event(event);
        }
    }

    pub(super) fn forward_event(&mut self, time: u64, message: Bytes) {
        // Members ignore these by now, and they would delay the newer ones.
        let end = self.event_clock.now().saturating_sub(TIMES);
        self.queue.remove(|kind| matches!(kind, Kind::ForwardedEvent(time) if time < end));
        self.gossip_as(Kind::ForwardedEvent(time), message);
    }

    /// Returns whether another event could make members ignore a queued one as too old.
    pub(crate) fn is_busy(&self) -> bool {
        let now = self.event_clock.now();
        let is_at_risk = |time| (MAX_QUEUED_SPAN..=TIMES).contains(&now.saturating_sub(time));
        self.held() as u64 >= MAX_QUEUED_SPAN
            || self.queue.own_events().any(|(time, _)| is_at_risk(time))
    }

    fn held(&self) -> usize {
        self.held_events.as_ref().map_or(0, Vec::len)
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
        self.held() + self.queue.own_events().filter(|(_, sent)| *sent == 0).count()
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
