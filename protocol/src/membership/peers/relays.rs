//! Selects relays for an indirect probe.

use rand::seq::SliceRandom;

use super::Selector;
use crate::membership::table::members::Record;
use crate::membership::table::zones::ZoneId;
use crate::node::{NodeId, NodeState};

/// In a mesh, we ask at least this many relays even if that takes new connections.
const MIN_RELAYS: usize = 2;

impl Selector<'_> {
    /// Returns up to `count` relays for `target`, best first.
    ///
    /// With `spares_handshakes`, a mesh only uses relays that need a new connection to reach
    /// [`MIN_RELAYS`]. A handshake costs as many bytes as 25 probes, so handshakes would otherwise
    /// dominate the cost of packet loss.
    pub(crate) fn relays(
        &mut self,
        target: &NodeId,
        count: usize,
        spares_handshakes: bool,
    ) -> Vec<usize> {
        if self.has_mesh() {
            self.relays_to(target, count, spares_handshakes)
        } else {
            self.relays_by_zone(target, count)
        }
    }

    /// Chooses up to `k` relays in a mesh.
    ///
    /// Shared partners are best, since both connections already exist. Failing that, we use one of
    /// the target's partners, in case it is only reachable over existing connections. The rest are
    /// our own partners.
    fn relays_to(&mut self, member: &NodeId, k: usize, spares_handshakes: bool) -> Vec<usize> {
        let own = self.id.clone();
        let is_relay = |record: &Record| {
            let id = &record.id;
            record.state() == NodeState::Alive && *id != own && id != member
        };
        let theirs = self.neighbours(member, usize::MAX);
        let theirs = theirs.iter().filter_map(|name| self.members.position(name.as_str()));
        let mut theirs: Vec<usize> = theirs.filter(|at| is_relay(self.members.at(*at))).collect();
        let mut near = self.partner_positions();
        near.retain(|at| is_relay(self.members.at(*at)));
        near.shuffle(self.rng);
        theirs.shuffle(self.rng);

        let (mut chosen, near): (Vec<usize>, Vec<usize>) =
            near.into_iter().partition(|at| theirs.contains(at));
        let connected = chosen.len();
        if chosen.is_empty()
            && let Some(first) = theirs.first()
        {
            chosen.push(*first);
        }
        chosen.extend(near);
        if spares_handshakes {
            chosen.truncate(connected.max(MIN_RELAYS));
        }

        if let Some(third) = self.relay_in_third_zone(member) {
            chosen.retain(|at| *at != third);
            // Keep the best relay first if there is room for both.
            chosen.insert(usize::from(k > 1).min(chosen.len()), third);
        }
        chosen.truncate(k);
        chosen
    }

    /// For a cross-zone probe, picks a relay in a third zone, which may still reach both sides of a
    /// broken link.
    fn relay_in_third_zone(&mut self, target: &NodeId) -> Option<usize> {
        let ends = [self.zone_of(self.id), self.zone_of(target)];
        if ends[0] == ends[1] {
            return None;
        }
        self.one_member(|record| {
            record.state() == NodeState::Alive && !ends.contains(&record.zone())
        })
    }

    /// Chooses up to `k` random relays when there is no mesh, best first.
    fn relays_by_zone(&mut self, target: &NodeId, k: usize) -> Vec<usize> {
        let id = self.id.clone();
        let is_relay = |record: &Record| {
            record.state() == NodeState::Alive && record.id != id && record.id != *target
        };
        let Some(own) = self.zone else {
            return self.members.random(k, self.rng, is_relay);
        };
        let theirs = self.members.get(target.as_str()).map_or(ZoneId::NONE, Record::zone);

        // Relays in order of preference, each with a limit and a zone filter. A third zone may
        // reach both sides of a broken link, and local relays show that we aren't at fault if the
        // target's zone is cut off.
        let beside_target = if theirs == own { k } else { 1 };
        let kinds: [(usize, &dyn Fn(ZoneId) -> bool); 4] = [
            (beside_target, &|zone| zone == theirs),
            (1, &|zone| zone != theirs && zone != own),
            (k, &|zone| zone == own),
            (k, &|_| true),
        ];

        let mut chosen: Vec<usize> = Vec::new();
        let mut names: Vec<NodeId> = Vec::new();
        for (most, fits) in kinds {
            let wanted = most.min(k - chosen.len());
            let found = self.members.random(wanted, self.rng, |record| {
                is_relay(record) && fits(record.zone()) && !names.contains(&record.id)
            });
            names.extend(found.iter().map(|at| self.members.at(*at).id.clone()));
            chosen.extend(found);
        }
        chosen
    }
}
