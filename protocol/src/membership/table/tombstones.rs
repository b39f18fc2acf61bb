//! Remembers reaped members, in order to reconnect, explain deaths and reject stale updates.
//!
//! The list is bounded. Go `memberlist` forgets reaped members entirely.
//!
//! An alive message is stale if it has the member's last address and no newer incarnation. It could
//! be a delayed duplicate or come from a restarted process, so this node asks the process to
//! refute. A running process rejoins immediately, while a duplicate has no effect.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::quality::SeedableRandomState;

use crate::membership::event::Death;
use crate::message::Alive;
use crate::node::{Node, NodeId, NodeState, canonical};

/// The record of a reaped member.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Tombstone {
    /// The member's last announcement.
    pub node: Arc<Node>,
    /// The member's last known incarnation.
    pub incarnation: u32,
    /// The member's last state: dead or left.
    pub state: NodeState,
    /// When the member entered that state.
    pub since: Instant,
    /// Why the member was declared dead or left.
    pub death: Option<Arc<Death>>,
    /// When the record was removed from the table.
    pub reaped_at: Instant,
    pub(crate) asked_at: Option<Instant>,
    /// Set if the application told us to stop reconnecting to the member.
    pub(crate) is_abandoned: bool,
}

/// How long we reject stale updates about a reaped member, in multiples of
/// `gossip_to_the_dead_time`.
///
/// Delayed duplicates arrive much sooner. The rejection has to expire because another node may have
/// raised the recorded incarnation beyond what the restarted member can refute.
const REJECTION_WINDOWS: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    by_age: BTreeMap<u64, Tombstone>,
    by_name: HashMap<NodeId, u64, SeedableRandomState>,
    next: u64,
    max: usize,
}

impl Tombstones {
    pub(crate) fn new(max: usize, seed: u64) -> Self {
        let hasher = SeedableRandomState::with_seed(seed, foldhash::SharedSeed::global_fixed());
        Self { by_age: BTreeMap::new(), by_name: HashMap::with_hasher(hasher), next: 0, max }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Tombstone> {
        self.by_age.values()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Tombstone> {
        self.by_age.get(self.by_name.get(name)?)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Tombstone> {
        self.by_age.get_mut(self.by_name.get(name)?)
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(age) = self.by_name.remove(name) {
            self.by_age.remove(&age);
        }
    }

    pub(crate) fn rejects(&self, alive: &Alive<'_>, dead_window: Duration, now: Instant) -> bool {
        self.get(alive.node).is_some_and(|tombstone| {
            let is_same_address = tombstone.node.addr == canonical(alive.addr);
            let age = now.saturating_duration_since(tombstone.reaped_at);
            is_same_address
                && alive.incarnation <= tombstone.incarnation
                && age <= dead_window.saturating_mul(REJECTION_WINDOWS)
        })
    }

    pub(crate) fn add(&mut self, tombstone: Tombstone) {
        if self.max == 0 {
            return;
        }
        if self.by_age.len() == self.max {
            self.evict();
        }
        self.by_name.insert(tombstone.node.id.clone(), self.next);
        self.by_age.insert(self.next, tombstone);
        self.next += 1;
    }

    pub(super) fn check_invariants(&self) -> usize {
        assert!(self.by_name.len() == self.by_age.len() && self.by_age.len() <= self.max);
        self.by_age.len()
    }

    /// Evicts an old tombstone, preferring left members because a dead one may just be partitioned.
    fn evict(&mut self) {
        // Spare the newer half, which we still need to reject delayed updates.
        let mut older = self.by_age.values().take(self.max.div_ceil(2));
        let left = older.find(|it| it.state == NodeState::Left);
        let name = left.or(self.iter().next()).map(|it| it.node.id.clone());
        if let Some(name) = name {
            self.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tombstone(number: u16, state: NodeState) -> Tombstone {
        let now = Instant::now();
        let id = format!("n{number}").parse().unwrap();
        let node =
            Node::new(id, ([10, 0, 0, 1], number).into(), Default::default(), Default::default());
        Tombstone {
            node: Arc::new(node),
            incarnation: 1,
            state,
            since: now,
            death: None,
            reaped_at: now,
            asked_at: None,
            is_abandoned: false,
        }
    }

    #[test]
    fn left_members_do_not_displace_one_behind_a_partition() {
        let mut all = Tombstones::new(4, 1);
        all.add(tombstone(0, NodeState::Dead));
        for number in 1..9 {
            all.add(tombstone(number, NodeState::Left));
        }
        let names: Vec<_> = all.iter().map(|it| it.node.id.as_str()).collect();
        assert_eq!(names, ["n0", "n6", "n7", "n8"]);
    }

    #[test]
    fn members_that_left_recently_outlast_old_dead_ones() {
        use NodeState::{Dead, Left};
        let mut all = Tombstones::new(4, 1);
        for (number, state) in (0..).zip([Dead, Dead, Left, Left, Dead]) {
            all.add(tombstone(number, state));
        }
        let names: Vec<_> = all.iter().map(|it| it.node.id.as_str()).collect();
        assert_eq!(names, ["n1", "n2", "n3", "n4"]);
    }
}
