//! Receivers of updates and user broadcasts in other zones.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::super::members::Record;
use super::super::scale;
use super::super::zones::table::ZoneId;
use super::Selector;
use crate::node::NodeState;

/// The number of copies of an update that a zone receives from all other zones together. With three copies and 5 % loss,
/// some updates reach a zone only by a state exchange.
const COPIES: f64 = 8.0;
/// The number of packets with which a zone gets an update at once. One of them may be lost.
const COPIES_AT_ONCE: usize = 2;
/// The maximum number of zones that get an update at once. In clusters of many small zones, the others get it from there.
const MAX_ZONES_AT_ONCE: usize = 16;

impl Selector<'_> {
    /// Chooses the receivers that get an update or a broadcast from its author.
    pub(crate) fn in_each_zone(&mut self) -> Vec<usize> {
        let Some(own) = self.zone else { return Vec::new() };
        let zones = self.other_zones(own, MAX_ZONES_AT_ONCE).into_iter();
        zones
            .flat_map(|zone| [zone; COPIES_AT_ONCE])
            .filter_map(|zone| self.member_in(zone))
            .collect()
    }

    /// Chooses receivers of forwarded updates, beside that number of packets to the own zone.
    pub(crate) fn gossip_across_zones(&mut self, packets: usize) -> Vec<usize> {
        let Some(own) = self.zone else { return Vec::new() };
        let others = self.other_zones(own, usize::MAX);
        let limit = scale::update_limit(self.config.retransmit_mult, self.members.len());
        // The members of this zone send an update so often to each other.
        let transmissions = self.members.zones().live(own) as f64 * f64::from(limit);
        let chance = packets as f64 * COPIES / others.len() as f64 / transmissions;
        others.into_iter().filter_map(|zone| self.member_by_chance(zone, chance)).collect()
    }

    /// Chooses receivers of user broadcasts.
    ///
    /// All forwarding members together send each zone about [`COPIES`], if each of them calls this that many `times`.
    pub(crate) fn broadcast_across_zones(&mut self, is_author: bool, times: u32) -> Vec<usize> {
        let Some(own) = self.zone.filter(|_| !is_author) else { return self.in_each_zone() };
        let mut receivers = Vec::new();
        for zone in self.other_zones(own, usize::MAX) {
            let senders = self.members.live() - self.members.zones().live(zone);
            let chance = COPIES / senders as f64 / f64::from(times.max(1));
            receivers.extend(self.member_by_chance(zone, chance));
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

    /// Returns an alive member of a zone: a partner if there is one, and a random member otherwise.
    fn member_in(&mut self, zone: ZoneId) -> Option<usize> {
        let is_there =
            |record: &Record| record.state() == NodeState::Alive && record.zone() == zone;
        let partner = if self.has_mesh() { self.partner_that(is_there) } else { None };
        partner.or_else(|| self.any_alive(1, is_there).pop())
    }
}
