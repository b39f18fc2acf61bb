//! Selects receivers for updates and user broadcasts in the local zone.

use std::time::Instant;

use super::ring::{distance_from, nearest};
use super::{Selector, is_in};
use crate::membership::table::digest::{RING_KEY, ViewDigest};
use crate::membership::table::members::Record;
use crate::node::{NodeId, NodeState};
use crate::wire::WireFormat;

/// How many of our ring successors receive every broadcast round.
pub(crate) const SUCCESSORS: usize = 2;

#[derive(Debug)]
pub(super) struct Successors {
    view: ViewDigest,
    found_at: Instant,
    names: Vec<NodeId>,
}

/// A broadcast round's receivers, as positions in the member table.
pub(crate) struct Receivers {
    pub(crate) now: Vec<usize>,
    /// Members that get the delayed repeat. They may also appear in `now`.
    pub(crate) late: Vec<usize>,
}

impl Selector<'_> {
    /// Chooses up to `count` gossip targets that satisfy `wanted`. Successive calls reach different
    /// members.
    pub(crate) fn gossip(&mut self, count: usize, wanted: impl Fn(&Record) -> bool) -> Vec<usize> {
        let Self { id, zone, .. } = *self;
        // Include dead members from any zone, so that one declared dead by mistake can refute.
        let is_near = |record: &Record| is_in(zone, record) || record.state() == NodeState::Dead;
        let wanted = |record: &Record| record.id != *id && is_near(record) && wanted(record);
        if self.has_mesh() {
            self.gossip_partners(count, wanted)
        } else {
            self.members.next_in_ring(count, wanted)
        }
    }

    pub(crate) fn everyone(&mut self) -> Vec<usize> {
        self.members.random(usize::MAX, self.rng, |record| {
            record.state().is_live() && record.id != *self.id
        })
    }

    /// Chooses the receivers for a round of forwarded broadcasts.
    ///
    /// The first `successors_at_once` successors get it immediately, and the last successor gets
    /// the delayed repeat.
    pub(crate) fn broadcast(&mut self, successors_at_once: usize) -> Receivers {
        let Self { id, zone, config, .. } = *self;
        // In a mixed cluster, only members that read the native format forward broadcasts.
        let reads =
            |record: &Record| config.wire_format == WireFormat::Native || record.reads_native();
        let successors =
            if self.is_stable() { self.successors() } else { self.next_partners(SUCCESSORS) };
        let mut successors = self.positions(&successors);
        successors.retain(|at| reads(self.members.at(*at)));
        let mut late = Vec::from_iter(successors.last().copied());
        let mut chosen = successors;
        chosen.truncate(successors_at_once);

        let names: Vec<NodeId> = chosen.iter().map(|at| self.members.at(*at).id.clone()).collect();
        let is_other = |record: &Record| {
            let is_new = record.id != *id && !names.contains(&record.id);
            record.state().is_live() && is_new && reads(record) && is_in(zone, record)
        };
        // The partners don't form a ring until a join burst settles, so meanwhile use every open
        // connection.
        let fanout = if self.is_stable() { config.gossip_nodes } else { usize::MAX };
        chosen.extend(if self.has_mesh() {
            self.gossip_partners(fanout, is_other)
        } else {
            self.members.random(config.gossip_nodes, self.rng, is_other)
        });

        // Cross-zone links get both copies, since partitions often cut off a whole zone.
        for position in self.successors_in_any_zone(SUCCESSORS) {
            for receivers in [&mut chosen, &mut late] {
                if reads(self.members.at(position)) && !receivers.contains(&position) {
                    receivers.push(position);
                }
            }
        }
        Receivers { now: chosen, late }
    }

    /// Returns our successors that read the native format, both within our zone and across zones.
    pub(crate) fn all_successors(&mut self) -> Vec<usize> {
        let names = self.successors();
        let mut positions = self.positions(&names);
        positions.extend(self.successors_in_any_zone(SUCCESSORS));
        if self.config.wire_format != WireFormat::Native {
            positions.retain(|at| self.members.at(*at).reads_native());
        }

        positions.sort_unstable();
        positions.dedup();
        positions
    }

    /// Returns the next two live members in name order, or on the mesh's first ring. We don't use
    /// the mesh partners, which lag behind the table and would miss new members.
    ///
    /// This scans the whole table, so during churn we reuse the result for a gossip interval.
    pub(super) fn successors(&mut self) -> Vec<NodeId> {
        let view = self.members.view();
        if let Some(known) = &self.topology.successors {
            let is_recent = self.now < known.found_at + self.config.gossip_interval;
            let may_reuse = is_recent && known.names.iter().all(|name| self.members.is_live(name));
            if known.view == view || may_reuse {
                return known.names.clone();
            }
        }

        let others = self.live_beside(self.id, self.zone).map(|record| &record.id);
        let on_ring = distance_from(self.id, RING_KEY);
        let by_name = |id| ((NodeId::as_str(id) < self.id.as_str(), NodeId::as_str(id)), id);
        let names = if self.has_mesh() {
            nearest(others.map(|id| (on_ring(id), id)), SUCCESSORS)
        } else {
            nearest(others.map(by_name), SUCCESSORS)
        };
        self.topology.successors =
            Some(Successors { view, found_at: self.now, names: names.clone() });
        names
    }
}
