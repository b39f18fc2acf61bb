//! Rings: orders of the members on which all nodes with the same member table agree.

use super::super::digest;
use crate::node::NodeId;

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
