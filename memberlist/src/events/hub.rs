//! Publishes events to the view and to subscribers.
//!
//! A subscriber's events must continue exactly where its snapshot ends. The driver therefore
//! applies each event to the *view* (the published member list) and to every subscriber's queue
//! under one lock, which is never held across a callback or an await.
//!
//! The driver holds the lock for one batch of events, which has at most 256 merged records. The
//! only other long hold is by the first reader after a change, which copies the member list (two
//! `Arc`s per member) while the driver waits. Later readers share that copy.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use memberlist_protocol::{Event as MembershipEvent, Finding, Member, MemberState, NodeId};
use memberlist_transport::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Notice;
use super::join_failure::JoinFailure;
use super::left_seeds::LeftSeeds;
use super::marks::Followers;
use super::queue::{Pushed, Queue};
use super::view::View;
use crate::metrics::Meter;
use crate::metrics::sample::Counters;

#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Hub {
    pub(super) state: Mutex<HubState>,
    pub(crate) drops: Arc<Counters>,
    pub(crate) meter: Meter,
    closing: Notify,
}

#[derive(Debug, Default)]
pub(super) struct HubState {
    pub(super) view: View,
    pub(super) subscribers: Vec<Arc<Queue>>,
    pub(super) followers: Followers,
    health_score: u32,
    join_failure: JoinFailure,
    first_peer_at: Option<Instant>,
    left_seeds: LeftSeeds,
    pub(super) closed: bool,
}

impl Hub {
    pub(crate) fn new(meter: Meter, drops: Arc<Counters>) -> Self {
        Self { state: Mutex::default(), drops, meter, closing: Notify::new() }
    }

    /// Returns the slowest subscriber's backlog.
    pub(crate) fn waiting_events(&self) -> usize {
        let state = lock(&self.state);
        state.subscribers.iter().map(|queue| lock(&queue.state).events).max().unwrap_or(0)
    }

    /// Returns all known members sorted by name, including those that died or left.
    pub(crate) fn members(&self) -> Arc<[Member]> {
        lock(&self.state).view.list()
    }

    pub(crate) fn live_members(&self) -> Vec<Member> {
        self.members().iter().filter(|member| member.state.is_live()).cloned().collect()
    }

    pub(crate) fn member(&self, name: &str) -> Option<Member> {
        lock(&self.state).view.get(name).cloned()
    }

    pub(crate) fn live_count(&self) -> usize {
        lock(&self.state).view.live()
    }

    pub(crate) fn health_score(&self) -> u32 {
        lock(&self.state).health_score
    }

    /// Returns when this node first had another member.
    pub(crate) fn first_peer_at(&self) -> Option<Instant> {
        lock(&self.state).first_peer_at
    }

    pub(crate) fn join_failure(&self) -> Option<Finding> {
        lock(&self.state).join_failure.finding()
    }

    /// Updates the join failure, unless we have found other members meanwhile.
    pub(crate) fn note_join_failure(&self, change: impl FnOnce(&mut JoinFailure)) {
        let mut state = lock(&self.state);
        if state.view.live() <= 1 {
            change(&mut state.join_failure);
        }
    }

    pub(crate) fn with_left_seeds<R>(&self, access: impl FnOnce(&mut LeftSeeds) -> R) -> R {
        access(&mut lock(&self.state).left_seeds)
    }

    /// Records the addresses that a seed resolved to. `group` is the priority group for an SRV
    /// seed.
    pub(crate) fn note_seed_lookup(&self, seed: &str, group: usize, addrs: &[SocketAddr]) {
        let HubState { view, left_seeds, .. } = &mut *lock(&self.state);
        left_seeds.note_lookup(seed, group, addrs, view.unsorted());
    }

    /// Applies and queues one state machine turn's events under a single lock, so that readers
    /// never see a partial change, such as a live member whose state is already gone.
    pub(crate) fn apply(&self, own: &NodeId, events: &[MembershipEvent]) {
        let mut state = lock(&self.state);
        for event in events {
            match event {
                MembershipEvent::MemberState { member, state: map } => {
                    state.followers.mark(member);
                    state.view.set_state(member, map.clone());
                }
                MembershipEvent::Renewed(member) => {
                    state.followers.mark(member.id());
                    state.view.put(member.clone());
                }
                MembershipEvent::Refuted { incarnation, .. } => state.view.renew(own, *incarnation),
                MembershipEvent::HealthChanged(score) => state.health_score = *score,
                MembershipEvent::Joined(_) => state.join_failure = JoinFailure::default(),
                MembershipEvent::Gone(member) => {
                    // If this is our own leave, we stop trying to join, so clear the failure.
                    state.join_failure = JoinFailure::default();
                    state.left_seeds.note_departure(member);
                }
                _ => {}
            }
            if let Some(notice) = Notice::of(event) {
                state.publish(&notice, &self.drops);
            }
        }
        if state.view.live() > 1 {
            state.first_peer_at.get_or_insert_with(Instant::now);
        }
    }

    /// Queues a notification for all subscribers. Returns `false` if a full queue dropped it.
    pub(crate) fn publish(&self, notice: Notice) -> bool {
        lock(&self.state).publish(&notice, &self.drops)
    }

    pub(crate) fn member_state(&self, name: &str) -> MemberState {
        lock(&self.state).view.state(name)
    }

    /// Ends every subscription once its queue has been drained.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.state);
        state.closed = true;
        state.followers.close();
        for queue in state.subscribers.drain(..) {
            lock(&queue.state).closed = true;
            queue.waker.wake();
        }
        self.closing.notify_waiters();
    }

    /// Waits until the driver has stopped.
    pub(crate) async fn closed(&self) {
        let closing = self.closing.notified();
        if !lock(&self.state).closed {
            closing.await;
        }
    }
}

impl HubState {
    /// Returns `false` if a subscriber's queue was full.
    fn publish(&mut self, notice: &Notice, drops: &Counters) -> bool {
        if let Notice::Event(event) = notice
            && let Some(name) = self.view.apply(event)
        {
            self.followers.mark(name);
        }
        let mut all_had_room = true;
        self.subscribers.retain(|queue| {
            let pushed = queue.push(notice, drops);
            all_had_room &= !matches!(pushed, Pushed::Dropped);
            !matches!(pushed, Pushed::Abandoned)
        });
        all_had_room
    }
}
