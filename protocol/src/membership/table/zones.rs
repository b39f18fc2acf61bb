//! The members' zones, and how many live and suspect members each one has.

use ecow::EcoString;

use super::digest::{RING_KEY, hash};
use crate::node::{Node, NodeState};

/// The maximum number of zones. Members of further zones count as members without a zone.
const MAX_ZONES: usize = u8::MAX as usize;

/// The number of a zone in the table of this node. It stays the same while the zone has a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ZoneId(u8);

impl ZoneId {
    /// Stands for members that name no zone.
    pub(crate) const NONE: Self = Self(0);
}

#[derive(Debug, Default)]
struct Zone {
    name: EcoString,
    /// The place of the zone on the probe ring.
    place: u64,
    /// The number of records, dead and left members included.
    records: u32,
    live: u32,
    suspects: u32,
}

/// All zones. The zone with the number `n` is at the position `n - 1`.
#[derive(Debug, Default)]
pub(crate) struct Zones(Vec<Zone>);

impl Zones {
    /// Adds a record, and returns its zone.
    pub(crate) fn add(&mut self, node: &Node) -> ZoneId {
        let Some(name) = node.zone() else { return ZoneId::NONE };
        let known = self.0.iter().position(|zone| zone.records > 0 && zone.name == name);
        let free = || self.0.iter().position(|zone| zone.records == 0);
        let at = match known.or_else(free) {
            Some(at) => at,
            None if self.0.len() == MAX_ZONES => return ZoneId::NONE,
            None => {
                self.0.push(Zone::default());
                self.0.len() - 1
            }
        };

        let zone = &mut self.0[at];
        if zone.records == 0 {
            zone.name = name.into();
            zone.place = hash(RING_KEY, name, 0);
        }
        zone.records += 1;
        ZoneId(at as u8 + 1)
    }

    /// Removes a record of that zone.
    pub(crate) fn remove(&mut self, zone: ZoneId) {
        if let Some(zone) = self.get_mut(zone) {
            zone.records -= 1;
        }
    }

    /// Counts a member in this state.
    pub(crate) fn count(&mut self, zone: ZoneId, state: NodeState) {
        if let Some(zone) = self.get_mut(zone) {
            zone.live += u32::from(state.is_live());
            zone.suspects += u32::from(state == NodeState::Suspect);
        }
    }

    /// Reverts [`count`](Self::count), before a member changes its state or zone.
    pub(crate) fn uncount(&mut self, zone: ZoneId, state: NodeState) {
        if let Some(zone) = self.get_mut(zone) {
            zone.live -= u32::from(state.is_live());
            zone.suspects -= u32::from(state == NodeState::Suspect);
        }
    }

    fn get_mut(&mut self, zone: ZoneId) -> Option<&mut Zone> {
        self.0.get_mut(usize::from(zone.0.checked_sub(1)?))
    }

    /// Returns the number of live members in a zone. It is 0 for [`ZoneId::NONE`].
    pub(crate) fn live(&self, zone: ZoneId) -> usize {
        self.get(zone).map_or(0, |zone| zone.live as usize)
    }

    /// Returns the number of suspects in a zone. It is 0 for [`ZoneId::NONE`].
    pub(crate) fn suspects(&self, zone: ZoneId) -> usize {
        self.get(zone).map_or(0, |zone| zone.suspects as usize)
    }

    /// Returns the place of a zone on the probe ring. Unlike its number, this is the same at all
    /// nodes.
    pub(crate) fn place(&self, zone: ZoneId) -> u64 {
        self.get(zone).map_or(0, |zone| zone.place)
    }

    fn get(&self, zone: ZoneId) -> Option<&Zone> {
        self.0.get(usize::from(zone.0.checked_sub(1)?))
    }

    /// Returns the zones with a live member.
    pub(crate) fn with_live(&self) -> impl Iterator<Item = ZoneId> {
        let live = self.0.iter().enumerate().filter(|(_, zone)| zone.live > 0);
        live.map(|(at, _)| ZoneId(at as u8 + 1))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::extensions::Extensions;
    use crate::node::{NodeId, Versions};

    fn node(zone: &str) -> Node {
        let id = NodeId::new("a").unwrap();
        let mut node = Node::new(id, ([10, 0, 0, 1], 1).into(), Bytes::new(), Versions::default());
        node.extensions = Extensions::own(&[], false, zone, crate::RunId::new(1), None);
        node
    }

    #[test]
    fn live_members_are_counted_by_zone() {
        let mut zones = Zones::default();
        let (a, b) = (zones.add(&node("a")), zones.add(&node("b")));
        assert_eq!((zones.add(&node("a")), zones.add(&node(""))), (a, ZoneId::NONE));
        for zone in [a, a, b, ZoneId::NONE] {
            zones.count(zone, NodeState::Alive);
        }
        zones.uncount(b, NodeState::Alive);
        assert_eq!([a, b, ZoneId::NONE].map(|zone| zones.live(zone)), [2, 0, 0]);
        assert_eq!(zones.with_live().collect::<Vec<_>>(), [a]);
    }

    #[test]
    fn an_empty_zone_is_replaced_and_the_number_of_zones_is_limited() {
        let mut zones = Zones::default();
        let first = zones.add(&node("first"));
        zones.remove(first);
        assert_eq!(zones.add(&node("second")), first);
        for i in 1..MAX_ZONES {
            assert_ne!(zones.add(&node(&format!("z{i}"))), ZoneId::NONE);
        }
        assert_eq!(zones.add(&node("one more")), ZoneId::NONE);
        assert_eq!(zones.add(&node("second")), first);
    }
}
