//! Zones: most traffic stays in the own zone, since traffic between zones costs money or time.
//!
//! A node announces the name of its zone. If nearly all members do, gossip goes to members of the
//! own zone. Beside it, an occasional packet goes to a random member of another zone, so that each
//! zone receives about 8 copies of an update from all other zones together. `zones` chooses the
//! receivers.
//!
//! - A node sends an update about itself to two members of each other zone at once.
//! - *Urgent* updates are suspicions, deaths and refutations. While one waits, each round of gossip
//!   also goes to another zone. A refutation that is late costs a live member.
//! - Packets to other zones are written before the others, and do not count towards the retransmit
//!   limit. Otherwise they would often be empty.
//! - A tenth of the round robin goes to other zones. After a failed one, all members are probed
//!   equally often for a while. Zones with one or two members probe, and are probed, as without
//!   zones.
//! - Relays come from the zone of the probed member. If it is another zone than the own one, one
//!   relay comes from there, one from a third zone, which may reach both, and the others from the
//!   own zone. If a zone is cut off, they show that this node is not the cause.
//! - A tenth of the periodic state exchanges go to other zones.
//!
//! Without a zone, or while too many members name none, all members are treated alike. Members
//! without a zone count as members of every zone.

use std::time::Instant;

use crate::membership::Membership;
use crate::membership::table::members::Record;
use crate::membership::table::zones::ZoneId;
use crate::node::{NodeId, Peer};
use crate::observe::Finding;

/// If more than this part of the members names no zone, all members are treated alike. Gossip by
/// zones would be slower.
const MAX_WITHOUT_ZONE: f64 = 0.05;

impl Membership {
    /// Returns this node's zone if most traffic stays in it, and `None` if all members are treated
    /// alike.
    pub(crate) fn active_zone(&self) -> Option<ZoneId> {
        if self.config.zone.is_empty() {
            return None;
        }
        let own = self.own_record().zone();
        let near = self.members.zones().live(own);
        // A member that is alone in its zone has nobody else to gossip with.
        let has_both = near > 1 && self.members_with_zone() > near;
        (has_both && !self.lacks_zones()).then_some(own)
    }

    /// Returns the number of live members that name a zone.
    pub(crate) fn members_with_zone(&self) -> usize {
        let zones = self.members.zones();
        zones.with_live().map(|zone| zones.live(zone)).sum()
    }

    /// Returns whether too many members name no zone.
    fn lacks_zones(&self) -> bool {
        let live = self.members.live();
        (live - self.members_with_zone()) as f64 > live as f64 * MAX_WITHOUT_ZONE
    }

    /// Returns the reason if this node names a zone, but treats all members alike.
    pub(crate) fn zone_finding(&self, now: Instant) -> Option<Finding> {
        let own = self.own_record().zone();
        let live = self.members.live();
        if self.config.zone.is_empty() || self.active_zone().is_some() {
            return None;
        }
        if self.lacks_zones() {
            let has_none =
                |record: &&Record| record.state().is_live() && record.zone() == ZoneId::NONE;
            let node = self.members.iter().find(has_none)?.id.clone();
            let count = live - self.members_with_zone();
            return Some(Finding::MembersWithoutZone { node, count, of: live });
        }

        // The other members of the zone may still be starting, or may restart.
        let age = now.saturating_duration_since(self.own_record().since);
        let is_new = age < self.config.gossip_to_the_dead_time;
        let in_zone = self.members.iter().filter(|record| record.zone() == own).count();
        let is_alone = in_zone == 1 && live > 1;
        (is_alone && !is_new).then(|| Finding::AloneInZone(self.config.zone.clone()))
    }

    /// Returns whether a peer is a member of another zone.
    pub(crate) fn is_in_other_zone(&self, to: &Peer) -> bool {
        if self.config.zone.is_empty() {
            return false;
        }
        let own = self.own_record().zone();
        let record = to.name.as_ref().and_then(|name| self.members.get(name.as_str()));
        record.is_some_and(|record| !record.is_near(own))
    }

    /// Returns whether the first member is in this node's zone, and the second one is not.
    pub(crate) fn is_nearer(&self, one: &NodeId, other: &NodeId) -> bool {
        let Some(own) = self.active_zone() else { return false };
        let is_near = |name: &NodeId| {
            self.members.get(name.as_str()).is_some_and(|record| record.is_near(own))
        };
        is_near(one) && !is_near(other)
    }
}
