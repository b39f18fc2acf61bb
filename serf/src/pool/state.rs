//! The state that members exchange in a push/pull: clocks, join and leave times, and recent events.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;

use super::Pool;
use crate::member::Status;
use crate::wire::{self, raw};

/// The peer that has sent a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sender {
    /// A member, in an exchange that is no join.
    Member,
    /// A node that joins this one.
    Joiner,
    /// A node that this one joins.
    Seed,
}

/// Decides which joins ignore the earlier events of a pool.
#[derive(Debug, Default)]
pub(crate) struct OldEvents {
    /// Whether the next join of a seed ignores them.
    pub(crate) at_first_join: bool,
    /// The number of running joins that the application has requested, and that ignore them.
    pub(crate) running_joins: usize,
    /// Whether this node continues a snapshot, and has joined no seed yet. The next seed supplies
    /// the missed events.
    pub(crate) is_catching_up: bool,
    /// Whether this node has merged the state of any peer.
    has_merged_state: bool,
}

impl OldEvents {
    /// Returns whether a gossiped event must be dropped, because only the seed's state shows which
    /// events are old.
    ///
    /// Gossip can overtake this state. A new event is not lost: members repeat it, and their states
    /// contain it.
    pub(super) fn awaits_first_state(&self) -> bool {
        self.at_first_join && !self.is_catching_up && !self.has_merged_state
    }

    /// Records the join of a seed. Returns whether the earlier events of this seed are ignored.
    fn join_seed(&mut self) -> bool {
        let is_first = std::mem::take(&mut self.at_first_join);
        let is_catching_up = std::mem::take(&mut self.is_catching_up);
        !is_catching_up && (is_first || self.running_joins > 0)
    }
}

impl Pool {
    /// Returns the state for other members. It is the same until something changes.
    pub(crate) fn local_state(&self) -> Bytes {
        let events = self.past_events.iter();
        let left = self.members().filter(|member| member.status == Status::Left);
        let times = self.members.iter().map(|entry| {
            // A peer stores this time as that of a join, and would then ignore the leave message
            // with the same time.
            let is_own_leave =
                entry.member.name == self.name && entry.member.status == Status::Leaving;
            (entry.member.name.clone(), entry.status_time.saturating_sub(is_own_leave.into()))
        });
        let state = raw::PushPull {
            event_time: self.event_clock.now(),
            events: events
                .map(|(time, all)| raw::EventsAt { events: all.to_vec(), time })
                .collect(),
            time: self.clock.now(),
            left: left.map(|member| member.name.clone()).collect(),
            query_time: self.query_clock.now(),
            status_times: times.collect(),
        };
        wire::encode(&[raw::PUSH_PULL], &state)
    }

    /// Merges the state of another member.
    pub(crate) fn merge_state(&mut self, state: &[u8], sender: Sender, now: Instant) {
        let state = state.strip_prefix(&[raw::PUSH_PULL]).map(wire::decode::<raw::PushPull>);
        let Some(Ok(state)) = state else { return self.drops.malformed += 1 };
        // No message with the current time of the peer has been sent yet.
        self.clock.witness(state.time.saturating_sub(1));
        self.event_clock.witness(state.event_time.saturating_sub(1));
        self.query_clock.witness(state.query_time.saturating_sub(1));
        self.merge_members(&state, sender, now);
        self.old_events.has_merged_state = true;
        if sender == Sender::Seed && self.old_events.join_seed() {
            self.past_events.since = self.past_events.since.max(state.event_time);
        }
        for raw::EventsAt { events, time } in state.events {
            for raw::PastEvent { name, payload } in events {
                self.receive_event(raw::UserEvent { coalesce: false, time, name, payload });
            }
        }
    }

    fn merge_members(&mut self, state: &raw::PushPull, sender: Sender, now: Instant) {
        // A peer may store a leave message of an earlier run of this node. Only a later join
        // message replaces it. A seed that does not list this node yet can have such a message with
        // any time that its clock has passed.
        let stored = state.status_times.get(&self.name).copied().unwrap_or(0);
        let latest = if sender == Sender::Seed { stored.max(state.time) } else { stored };
        if latest > self.own_status_time() && !self.is_leaving {
            self.clock.witness(stored);
            self.announce_join(now);
        }
        let left: BTreeSet<&String> = state.left.iter().collect();
        for name in &left {
            // The time of the leave message is not in the state, but it was later than that of the
            // join message.
            let time = state.status_times.get(*name).copied().unwrap_or(0).saturating_add(1);
            self.receive_leave(&wire::Leave { time, node: (*name).clone(), prune: false }, now);
        }
        for (name, time) in state.status_times.iter().filter(|(name, _)| !left.contains(name)) {
            self.members.join(name, *time, now);
        }
    }
}
