//! The state that members exchange in a push/pull: clocks, join and leave times, and recent events.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;

use super::Pool;
use super::events::PoolClock;
use crate::member::Status;
use crate::wire::{self, raw};

/// The peer's role in a push/pull.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sender {
    /// An existing member, in an exchange that isn't a join.
    Member,
    /// A node that is joining through us.
    Joiner,
    /// A node that we are joining through.
    Seed,
}

/// Decides when to skip events from before we joined, for `Config::ignore_old_events`.
#[derive(Debug, Default)]
pub(crate) struct OldEvents {
    /// Skip old events when we first join a seed.
    pub(crate) at_first_join: bool,
    /// Explicit `join` calls in progress that skip old events.
    pub(crate) running_joins: usize,
    /// We restarted from a snapshot and haven't joined a seed yet. That join must deliver the
    /// events that we missed.
    pub(crate) is_catching_up: bool,
}

impl OldEvents {
    /// Records that we joined a seed, and returns whether to skip its old events.
    fn join_seed(&mut self) -> bool {
        let is_first = std::mem::take(&mut self.at_first_join);
        let is_catching_up = std::mem::take(&mut self.is_catching_up);
        !is_catching_up && (is_first || self.running_joins > 0)
    }
}

impl Pool {
    pub(super) fn has_merged_state(&self) -> bool {
        self.past_events.expected_since.is_some()
    }

    /// Returns whether to drop gossiped events, because we can't tell which are old until the
    /// seed's state arrives.
    ///
    /// Gossip can overtake that state. New events aren't lost, since members retransmit them and
    /// include them in push/pulls.
    pub(super) fn awaits_first_state(&self) -> bool {
        let OldEvents { at_first_join, is_catching_up, .. } = self.old_events;
        at_first_join && !is_catching_up && !self.has_merged_state()
    }

    /// Encodes our push/pull state. The same state always gives the same bytes.
    pub(crate) fn local_state(&self) -> Bytes {
        let events = self.past_events.iter();
        let left = self.members().filter(|member| member.status == Status::Left);
        let times = self.members.iter().map(|entry| {
            // While leaving, report an earlier time for ourselves. Peers record it as a join, and
            // would otherwise ignore our leave message, which has the same time.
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

    pub(crate) fn merge_state(&mut self, state: &[u8], sender: Sender, now: Instant) {
        let state = state.strip_prefix(&[raw::PUSH_PULL]).map(wire::decode::<raw::PushPull>);
        let Some(Ok(state)) = state else { return self.drops.malformed += 1 };
        // Subtract one, because a clock holds the time for the peer's next message.
        self.clock.witness(state.time.saturating_sub(1));
        self.event_clock.witness(state.event_time.saturating_sub(1));
        self.query_clock.witness(state.query_time.saturating_sub(1));
        self.merge_members(&state, sender, now);
        self.past_events.expected_since.get_or_insert(state.event_time.max(1));
        if sender == Sender::Seed && self.old_events.join_seed() {
            self.past_events.since = self.past_events.since.max(state.event_time);
        }
        for raw::EventsAt { events, time } in state.events {
            for raw::PastEvent { name, payload } in events {
                self.receive_event(raw::UserEvent { coalesce: false, time, name, payload });
            }
        }
        // Another newcomer's clock tells us nothing, so it only counts if no seed is expected.
        if state.event_time > 1 || self.pool_clock != PoolClock::AwaitsSeeds {
            self.release_events();
        }
    }

    fn merge_members(&mut self, state: &raw::PushPull, sender: Sender, now: Instant) {
        // A peer may still hold a leave from our previous run, which only a later join overrides. A
        // seed that doesn't list us yet could hold one with any time up to its clock.
        let stored = state.status_times.get(&self.name).copied().unwrap_or(0);
        let latest = if sender == Sender::Seed { stored.max(state.time) } else { stored };
        if latest > self.own_status_time() && !self.is_leaving {
            self.clock.witness(stored);
            self.announce_join(now);
        }
        let left: BTreeSet<&String> = state.left.iter().collect();
        for name in &left {
            // The state doesn't include the leave's time, but it must be later than the join's.
            let time = state.status_times.get(*name).copied().unwrap_or(0).saturating_add(1);
            self.receive_leave(&wire::Leave { time, node: (*name).clone(), prune: false }, now);
        }
        for (name, time) in state.status_times.iter().filter(|(name, _)| !left.contains(name)) {
            self.members.join(name, *time, now);
        }
    }
}
