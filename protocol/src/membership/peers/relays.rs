//! Selects relays for an indirect probe.

use rand::seq::SliceRandom;

use super::Selector;
use crate::membership::table::members::Record;
use crate::membership::table::zones::ZoneId;
use crate::node::{NodeId, NodeState};

/// The number of relays that a probe in a mesh asks even if they need new connections.
const MIN_RELAYS: usize = 2;

impl Selector<'_> {
    /// Returns up to `count` relays to a member, the best ones first.
    ///
    /// With `spares_handshakes`, relays in a mesh that need a new connection only fill the list up
    /// to [`MIN_RELAYS`]. A handshake costs as many bytes as 25 probes, so the handshakes would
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

    /// Returns the positions of up to `k` relays to a member.
    ///
    /// The best ones are partners of both nodes, since both connections exist. Otherwise, one relay
    /// is a partner of the member, which may be reachable over its own connections only. The others
    /// are partners of this node.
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
        if chosen.is_empty() {
            if let Some(first) = theirs.first() {
                chosen.push(*first);
            }
        }
        chosen.extend(near);
        if spares_handshakes {
            chosen.truncate(connected.max(MIN_RELAYS));
        }

        if let Some(third) = self.relay_in_third_zone(member) {
            chosen.retain(|at| *at != third);
            // The first relay keeps its place if there is room for both.
            chosen.insert(usize::from(k > 1).min(chosen.len()), third);
        }
        chosen.truncate(k);
        chosen
    }

    /// Returns a relay to a member of another zone that may reach both zones if their link is cut.
    fn relay_in_third_zone(&mut self, target: &NodeId) -> Option<usize> {
        let ends = [self.zone_of(self.id), self.zone_of(target)];
        if ends[0] == ends[1] {
            return None;
        }
        self.one_member(|record| {
            record.state() == NodeState::Alive && !ends.contains(&record.zone())
        })
    }

    /// Returns the positions of up to `k` random relays to a member, the best ones first.
    fn relays_by_zone(&mut self, target: &NodeId, k: usize) -> Vec<usize> {
        let id = self.id.clone();
        let is_relay = |record: &Record| {
            record.state() == NodeState::Alive && record.id != id && record.id != *target
        };
        let Some(own) = self.zone else {
            return self.members.random(k, self.rng, is_relay);
        };
        let theirs = self.members.get(target.as_str()).map_or(ZoneId::NONE, Record::zone);

        // For each kind of relay, the maximum number of them, and the zones from which they come. A
        // third zone may reach both ends of a cut link. If the target's zone is cut off, relays in
        // the own zone show that this node is not the cause. Any zone fills the rest.
        let beside_target = if theirs == own { k } else { 1 };
        let kinds: [(usize, &dyn Fn(ZoneId) -> bool); 4] = [
            (beside_target, &|zone| zone == theirs),
            (1, &|zone| zone != theirs && zone != own),
            (k, &|zone| zone == own),
            (k, &|_| true),
        ];

        let mut chosen: Vec<usize> = Vec::with_capacity(k);
        let mut names: Vec<NodeId> = Vec::with_capacity(k);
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
