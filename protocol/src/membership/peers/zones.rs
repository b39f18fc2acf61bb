//! Receivers of updates and user broadcasts in other zones.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::Selector;
use super::ring::distance_from;
use crate::membership::scale;
use crate::membership::table::digest::RING_KEY;
use crate::membership::table::members::Record;
use crate::membership::table::zones::ZoneId;
use crate::node::NodeState;

/// The number of copies of an update that a zone receives from all other zones together. With three
/// copies and 5 % loss, some updates reach a zone only by a state exchange.
const COPIES: f64 = 8.0;
/// The number of packets with which a zone gets an update at once. One of them may be lost.
const COPIES_AT_ONCE: usize = 2;
/// The maximum number of zones that get an update at once. In clusters of many small zones, the
/// others get it from there.
const MAX_ZONES_AT_ONCE: usize = 16;

impl Selector<'_> {
    /// Chooses the receivers that get an update or a broadcast from its author.
    pub(crate) fn in_each_zone(&mut self) -> Vec<usize> {
        let Some(own) = self.zone else { return Vec::new() };
        let mut receivers = Vec::new();
        for zone in self.other_zones(own, MAX_ZONES_AT_ONCE) {
            for _ in 0..COPIES_AT_ONCE {
                if let Some(position) = self.member_in(zone) {
                    receivers.push(position);
                }
            }
        }
        receivers
    }

    /// Chooses receivers for forwarded updates, given that `packets` packets go to the local zone.
    pub(crate) fn gossip_across_zones(&mut self, packets: usize) -> Vec<usize> {
        let Some(own) = self.zone else { return Vec::new() };
        let (others, _) = self.forwarding_zones(own);
        let limit = scale::update_limit(self.config.retransmit_mult, self.members.len());
        // The members of this zone send an update so often to each other.
        let transmissions = self.members.zones().live(own) as f64 * f64::from(limit);
        let chance = packets as f64 * COPIES / others.len() as f64 / transmissions;

        let mut receivers = Vec::new();
        for zone in others {
            if let Some(position) = self.member_by_chance(zone, chance) {
                receivers.push(position);
            }
        }
        receivers
    }

    /// Chooses receivers of user broadcasts.
    ///
    /// All forwarding members together send each zone about [`COPIES`], if each of them calls this
    /// that many `times`.
    pub(crate) fn broadcast_across_zones(&mut self, is_author: bool, times: u32) -> Vec<usize> {
        if is_author {
            return self.in_each_zone();
        }
        let Some(own) = self.zone else { return Vec::new() };

        let mut receivers = Vec::new();
        let (zones, weight) = self.forwarding_zones(own);
        for zone in zones {
            let senders = self.members.live() - self.members.zones().live(zone);
            let chance = weight * COPIES / senders as f64 / f64::from(times.max(1));
            if let Some(position) = self.member_by_chance(zone, chance) {
                receivers.push(position);
            }
        }
        receivers
    }

    /// Returns the other zones with a live member, but at most `most` random ones.
    fn other_zones(&mut self, own: ZoneId, most: usize) -> Vec<ZoneId> {
        let mut others: Vec<ZoneId> =
            self.members.zones().with_live().filter(|zone| *zone != own).collect();
        if others.len() > most {
            others.shuffle(self.rng);
            others.truncate(most);
        }
        others
    }

    fn member_by_chance(&mut self, zone: ZoneId, chance: f64) -> Option<usize> {
        if self.rng.random::<f64>() < chance { self.member_in(zone) } else { None }
    }

    /// Returns a member of a zone, if possible an alive one. Suspects may be healthy, so their zone
    /// is not skipped.
    fn member_in(&mut self, zone: ZoneId) -> Option<usize> {
        [NodeState::Alive, NodeState::Suspect].into_iter().find_map(|state| {
            self.one_member(|record| record.state() == state && record.zone() == zone)
        })
    }

    /// Returns a random member that `wanted` accepts. With a mesh, it is a partner or else always
    /// the same member.
    pub(super) fn one_member(&mut self, wanted: impl Fn(&Record) -> bool) -> Option<usize> {
        if !self.has_mesh() {
            return self.members.random(1, self.rng, wanted).pop();
        }
        self.partner_that(&wanted).or_else(|| {
            let distance = distance_from(self.id, RING_KEY);
            let others = self.live_beside(self.id, None).filter(|record| wanted(record));
            self.members.position(others.min_by_key(|record| distance(&record.id))?.id.as_str())
        })
    }

    /// Returns the zones that this node forwards to, and how many zones each one represents.
    ///
    /// With a mesh, these are the zones of the partners. Other members have partners in the
    /// remaining zones.
    fn forwarding_zones(&mut self, own: ZoneId) -> (Vec<ZoneId>, f64) {
        let all = self.other_zones(own, usize::MAX);
        if !self.has_mesh() {
            return (all, 1.0);
        }
        let partners = self.partner_positions();
        let has_partner =
            |zone: &ZoneId| partners.iter().any(|at| self.members.at(*at).zone() == *zone);
        let zones: Vec<ZoneId> = all.iter().copied().filter(has_partner).collect();
        match zones.len() {
            0 => (all, 1.0),
            count => (zones, all.len() as f64 / count as f64),
        }
    }

    /// Returns the members of the probe ring that must get each broadcast.
    ///
    /// Members without a zone don't forward along per-zone rings, so this uses the whole probe
    /// ring.
    pub(super) fn successors_in_any_zone(&mut self, count: usize) -> Vec<usize> {
        let zones = self.members.zones();
        let with_zone: usize = zones.with_live().map(|zone| zones.live(zone)).sum();
        if with_zone == 0 || with_zone == self.members.live() {
            return self.successors_in_other_zones(count);
        }
        let ring = self.probe_ring(count, true);
        self.positions(ring.iter().take(count))
    }

    /// Returns those of the next members on the probe ring that are in another zone. These links
    /// reach every zone.
    fn successors_in_other_zones(&mut self, count: usize) -> Vec<usize> {
        if self.members.zones().with_live().next().is_none() {
            return Vec::new();
        }
        let own = self.zone_of(self.id);
        let ring = self.probe_ring(count, true);
        let mut next = self.positions(ring.iter().take(count));
        next.retain(|at| self.members.at(*at).zone() != own);
        next
    }

    /// Chooses receivers of suspicions, deaths and refutations. A zone receives in proportion to
    /// its size.
    pub(crate) fn urgent_across_zones(&mut self) -> Vec<usize> {
        let Some(own) = self.zone else { return Vec::new() };
        let mut chosen = self.successors_in_other_zones(1);
        let far_share = 1.0 - self.members.zones().live(own) as f64 / self.members.live() as f64;
        if self.rng.random::<f64>() < 2.0 * far_share {
            let is_far =
                |record: &Record| record.state() == NodeState::Alive && !record.is_near(own);
            if let Some(position) = self.one_member(is_far) {
                chosen.push(position);
            }
        }
        chosen
    }
}
