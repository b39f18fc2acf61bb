//! Rings: orders of the members on which all nodes with the same member table agree.
//!
//! The *probe ring* is ordered by a hash of the zone, and within a zone by a hash of the name. So one link leads into each
//! zone, whatever its size. During a mass failure the order ignores zones, so that all members help to probe a lost zone.

use std::sync::Arc;

use super::Selector;
use crate::membership::table::digest::{self, RING_KEY, ViewDigest};
use crate::node::NodeId;

/// The next members on the probe ring, and the inputs from which they were computed.
#[derive(Debug)]
pub(super) struct CachedRing {
    view: ViewDigest,
    is_by_zone: bool,
    count: usize,
    names: Arc<[NodeId]>,
}

impl Selector<'_> {
    /// Returns at least `count` live members after this node on the probe ring, if there are so many.
    pub(super) fn probe_ring(&mut self, count: usize, is_by_zone: bool) -> Arc<[NodeId]> {
        let view = self.members.view();
        let fits = |ring: &&CachedRing| {
            ring.view == view && ring.is_by_zone == is_by_zone && ring.count >= count
        };
        if let Some(ring) = self.topology.ring.as_ref().filter(fits) {
            return Arc::clone(&ring.names);
        }
        let place = |zone, name: &NodeId| {
            let zone = if is_by_zone { self.members.zones().place(zone) } else { 0 };
            u128::from(zone) << 64 | u128::from(digest::hash(RING_KEY, name.as_str(), 0))
        };
        let start = place(self.zone_of(self.id), self.id);
        let others = self.live_beside(self.id, None);
        let distances =
            others.map(|record| (place(record.zone(), &record.id).wrapping_sub(start), &record.id));
        let count = count.next_power_of_two();
        let names: Arc<[NodeId]> = nearest(distances, count).into();
        self.topology.ring =
            Some(CachedRing { view, is_by_zone, count, names: Arc::clone(&names) });
        names
    }
}

/// Returns a function for the distance from `start` to a name, on the ring of the hashes with this key.
pub(super) fn distance_from(start: &NodeId, key: (u64, u64)) -> impl Fn(&NodeId) -> u64 + use<> {
    let place = move |name: &NodeId| digest::hash(key, name.as_str(), 0);
    let start = place(start);
    move |name| place(name).wrapping_sub(start)
}

/// Returns the `count` names with the lowest distances, the nearest first.
pub(super) fn nearest<'a, D: Ord>(
    distances: impl Iterator<Item = (D, &'a NodeId)>,
    count: usize,
) -> Vec<NodeId> {
    let mut found: Vec<(D, &NodeId)> = Vec::with_capacity(count + 1);
    for (distance, name) in distances {
        let at = found.partition_point(|(other, _)| *other < distance);
        if at < count {
            found.insert(at, (distance, name));
            found.truncate(count);
        }
    }
    found.iter().map(|(_, name)| NodeId::clone(name)).collect()
}
