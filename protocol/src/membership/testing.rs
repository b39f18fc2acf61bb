//! Access to the state machine for conformance tests. It is not for applications and may change at
//! any time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

pub use super::gossip::encoded::Part;
pub use super::gossip::queue::{BroadcastQueue, Space};
pub use super::scale::{push_pull_interval, retransmit_limit};
use super::sync::SyncReason;
use super::table::members::Record;
pub use super::table::reap::partition_to_end;
use super::table::suspicion::Cause;
pub use super::table::suspicion::{suspicion_timeout, suspicion_timeout_after};
use super::{Membership, Relation};
use crate::message::{Alive, Dead, Message, Suspect};
use crate::node::{Node, NodeState, Peer};
use crate::wire::Dialect;
use crate::wire::stream::RemoteRecord;

/// A running suspicion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SuspicionView {
    /// Independent confirmations so far.
    pub confirmations: u32,
    /// Confirmations that shorten the timeout to its minimum.
    pub wanted: u32,
    /// The timeout with all confirmations.
    pub min: Duration,
    /// The timeout without confirmations.
    pub max: Duration,
}

#[doc(hidden)]
impl Membership {
    /// Checks the invariants that hold between any two calls, and panics if one is broken. The
    /// state machine never calls this itself.
    ///
    /// Returns about how many items it visited, so that a long simulation can space its checks.
    pub fn check_invariants(&self, now: Instant) -> usize {
        let own = self.own_record();
        assert_eq!(own.incarnation(), self.local.incarnation());
        assert_eq!(own.state(), if self.has_left() { NodeState::Left } else { NodeState::Alive });

        self.timers.assert_armed(self.leaving.timer, !self.leaving.calls.is_empty());
        self.prober.check_invariants(&self.timers, &self.config);
        self.sync.check_invariants(&self.timers);
        self.members.check_invariants(&self.timers, &self.config)
            + self.gossip.check_invariants(&self.timers)
            + self.io.check_invariants()
            + self.check_user_invariants(now)
            + self.check_member_state_invariants()
    }

    /// Applies one alive message.
    pub fn testing_alive(&mut self, alive: &Alive<'_>, now: Instant) {
        self.alive(alive, &[], now);
    }

    /// Applies one suspect message.
    pub fn testing_suspect(&mut self, suspect: &Suspect<'_>, now: Instant) {
        self.suspect(suspect, Cause::Gossip, now);
    }

    /// Applies one dead message.
    pub fn testing_dead(&mut self, dead: &Dead<'_>, now: Instant) {
        self.dead(dead, now);
    }

    /// Merges one record of a push/pull.
    pub fn testing_merge(&mut self, record: &RemoteRecord, now: Instant) {
        self.merge_record(record, now);
    }

    /// Adds these nodes as alive members as in a converged cluster, without sending anything.
    /// `at` returns the incarnation for each index.
    ///
    /// None of them may be in the table yet, except for this node.
    pub fn testing_adopt(&mut self, nodes: &[Arc<Node>], at: impl Fn(usize) -> u32, now: Instant) {
        let own = self.local.id().clone();
        let others = nodes.iter().enumerate().filter(|(_, node)| node.id != own);
        let record =
            |(index, node)| Record::new(Arc::clone(node), at(index), NodeState::Alive, now);
        self.members.extend(nodes.len(), others.map(record), &mut self.rng);
        // The view is converged, so no member has to confirm it.
        self.testing_mark_confirmed();
    }

    /// Returns the digest of this node's view.
    pub fn testing_view(&self) -> u64 {
        self.members.view().to_u64()
    }

    /// Starts a delta sync with this peer.
    pub fn testing_sync(&mut self, peer: Peer, now: Instant) {
        self.begin_sync(peer, (0, 0), SyncReason::ViewsDiffer, now);
    }

    /// Merges all received states.
    pub fn testing_merge_all(&mut self, now: Instant) {
        while self.sync.merge_due().is_some() {
            self.merge_slice(now);
        }
    }

    /// Returns the positions of up to `k` different random members that are alive.
    pub fn testing_random(&mut self, k: usize) -> Vec<usize> {
        self.members.random(k, &mut self.rng, |record| record.state() == NodeState::Alive)
    }

    /// Returns the position of the next probe target.
    pub fn testing_next_to_probe(&mut self, now: Instant) -> Option<usize> {
        self.next_to_probe(now)
    }

    /// Returns the running suspicion of a member.
    pub fn testing_suspicion(&self, name: &str) -> Option<SuspicionView> {
        let suspicion = self.members.get(name)?.suspicion()?;
        Some(SuspicionView {
            confirmations: suspicion.confirmations(),
            wanted: suspicion.plan.wanted,
            min: suspicion.plan.min,
            max: suspicion.plan.max,
        })
    }

    /// Returns when the next suspicion ends.
    pub fn testing_next_suspicion(&self) -> Option<Instant> {
        self.timers.next_suspicion()
    }

    /// Fires only the suspicion timers that are due, simulating a process that can't send.
    pub fn testing_expire_suspicions(&mut self, now: Instant) {
        while let Some(id) = self.timers.pop_due_suspicion(now) {
            self.suspicion_expired(&id, now);
        }
    }

    /// Sets this node's incarnation.
    pub fn testing_set_incarnation(&mut self, incarnation: u32) {
        self.local.testing_set_incarnation(incarnation);
        self.store_own_incarnation();
    }

    /// Returns the queued updates in send order, encoded for `dialect`.
    pub fn testing_queued(&self, dialect: Dialect) -> Vec<Bytes> {
        self.gossip
            .updates()
            .iter()
            .filter_map(|(encoded, _)| encoded.get(dialect))
            .map(|part| match part {
                Part::Encoded(bytes) => Bytes::copy_from_slice(bytes),
                Part::Alive(node, incarnation) => {
                    let mut bytes = Vec::new();
                    dialect.encode(&Message::announcing(node, incarnation), &mut bytes);
                    bytes.into()
                }
            })
            .collect()
    }

    /// Removes queued updates and events, and resets the health score.
    pub fn testing_clear(&mut self) {
        self.gossip.testing_prune(0);
        while self.io.poll_event().is_some() {}
        self.prober.reset_health();
        self.local.stop_tracking_update();
    }
}

/// Returns the queue relation for an update about `name`.
pub fn named(name: &str) -> Relation<String> {
    Relation::Named(name.to_owned())
}
