//! Chooses who forwards a broadcast to whom, so that each member gets two copies.
//!
//! Nodes with the same live members compute the same graph, whose edges are the partners of the
//! [mesh](super::mesh). In it, each origin has a breadth-first tree in each zone, and every member
//! has a second parent in another branch. A lost packet or a failed member therefore costs about
//! one hop, and no message builds or repairs a tree. `docs/WIRE.md` specifies the algorithm.

use std::collections::{BTreeMap, BTreeSet};

use super::mesh::{MAX_OTHER_ZONES, RINGS};
use crate::membership::Membership;
use crate::membership::table::digest::{RING_KEY, hash};
use crate::membership::table::members::Record;
use crate::membership::table::zones::ZoneId;
use crate::node::NodeId;

/// Each node searches the graph for each origin, and again after every join or leave. In larger
/// clusters, that can take more CPU time than the extra copies of a round.
const MAX_MEMBERS: usize = 256;
/// How long members may disagree after a join or leave, in probe intervals.
const SETTLING_PROBES: u32 = 2;

/// The live members and this node. They are numbered in the order of the first ring.
#[derive(Debug)]
pub(super) struct Graph {
    /// The value of `Members::changes` for which we have built this.
    changes: u32,
    names: Vec<NodeId>,
    zones: Vec<ZoneId>,
    own: usize,
    /// The partners of each member of our zone.
    neighbours: Vec<Vec<u16>>,
    /// Our children for each live origin that has broadcast, and the fanout that it chose.
    children: BTreeMap<NodeId, (u8, Box<[u16]>)>,
}

/// A member's place in a tree. The search is faster with small fields.
#[derive(Clone, Copy)]
struct Place {
    depth: u8,
    parent: u16,
    /// The first member on its path that doesn't lead to all others.
    branch: u16,
    children: u8,
}

impl Graph {
    fn new(changes: u32, own: &NodeId, mut members: Vec<(NodeId, ZoneId)>) -> Self {
        members.sort_by_cached_key(|(name, _)| hash(RING_KEY, name, 0));
        let (names, zones): (Vec<_>, Vec<_>) = members.into_iter().unzip();
        let own = names.iter().position(|name| name == own).unwrap_or_default();
        let mut ring: Vec<_> = (0..names.len()).filter(|it| zones[*it] == zones[own]).collect();

        let mut neighbours = vec![Vec::new(); names.len()];
        // The other rings come first, since they lead further away.
        for (key, count) in RINGS.into_iter().rev() {
            ring.sort_by_cached_key(|member| hash(key, &names[*member], 0));
            for (place, &member) in ring.iter().enumerate() {
                for step in (1..=count).rev().flat_map(|step| [step, ring.len() * count - step]) {
                    let other = ring[(place + step) % ring.len()] as u16;
                    if usize::from(other) != member && !neighbours[member].contains(&other) {
                        neighbours[member].push(other);
                    }
                }
            }
        }
        Self { changes, names, zones, own, neighbours, children: BTreeMap::new() }
    }

    /// Returns our children in all zones.
    fn children_for(&self, origin: usize, fanout: u8) -> Box<[u16]> {
        let zone = self.zones[self.own];
        if zone != self.zones[origin] {
            let mut roots: Vec<_> = self.links(origin, zone).map(|(_, to)| to as u16).collect();
            roots.dedup();
            return self.children_in_zone(&roots, fanout).into();
        }

        let zones: BTreeSet<_> = self.zones.iter().filter(|other| **other != zone).collect();
        let links = zones.into_iter().flat_map(|zone| self.links(origin, *zone));
        let far = links.filter(|(exit, _)| *exit == self.own).map(|(_, entry)| entry as u16);
        far.chain(self.children_in_zone(&[origin as u16], fanout)).collect()
    }

    /// Returns all members in ring order, from `start` on.
    fn walk(&self, start: usize) -> impl Iterator<Item = usize> + Clone + use<> {
        (start..self.zones.len()).chain(0..start)
    }

    /// Returns a member's partner in another zone, if it has one there.
    fn partner_in(&self, member: usize, zone: ZoneId) -> Option<usize> {
        let mut zones = vec![self.zones[member]];
        for other in self.walk(member) {
            match self.zones[other] {
                found if found == zone => return Some(other),
                found if zones.contains(&found) => {}
                _ if zones.len() == MAX_OTHER_ZONES => break,
                found => zones.push(found),
            }
        }
        None
    }

    /// Returns the senders and receivers of the two copies that another zone gets. They are
    /// partners if there are enough, and share no member unless a zone has only one.
    fn links(&self, origin: usize, zone: ZoneId) -> impl Iterator<Item = (usize, usize)> {
        let home = self.zones[origin];
        let members_of = |zone| self.walk(origin).filter(move |it| self.zones[*it] == zone);
        let (near, far) = (members_of(home), members_of(zone));
        let ours = near.clone().filter_map(|exit| Some((exit, self.partner_in(exit, zone)?)));
        let theirs = far.clone().filter_map(move |it| Some((self.partner_in(it, home)?, it)));
        let mut all = ours.chain(theirs).chain(near.cycle().zip(far.cycle()).take(2));

        let first = all.next();
        let is_apart = |link: &(_, _)| first.is_some_and(|it| it.0 != link.0 && it.1 != link.1);
        let second = all.clone().find(is_apart).or_else(|| all.find(|link| Some(*link) != first));
        first.into_iter().chain(second)
    }

    /// Returns the members to which we forward what enters our zone at `roots`.
    fn children_in_zone(&self, roots: &[u16], fanout: u8) -> Vec<u16> {
        let unreached = Place { depth: u8::MAX, parent: u16::MAX, branch: 0, children: 0 };
        let mut places = vec![unreached; self.names.len()];
        let mut order = roots.to_vec();
        for &root in roots {
            places[usize::from(root)] = Place { depth: 0, branch: root, ..unreached };
        }

        // The second pass reaches the members whose partners all had enough children.
        for limit in [fanout, u8::MAX] {
            let mut next = 0;
            while let Some(&parent) = order.get(next).filter(|_| order.len() < places.len()) {
                next += 1;
                for &other in &self.neighbours[usize::from(parent)] {
                    let Place { depth, branch, children, .. } = places[usize::from(parent)];
                    if places[usize::from(other)].depth == u8::MAX && children < limit {
                        let branch = if roots == [parent] { other } else { branch };
                        let depth = depth.saturating_add(1).min(u8::MAX - 1);
                        places[usize::from(other)] = Place { depth, parent, branch, children: 0 };
                        places[usize::from(parent)].children += 1;
                        order.push(other);
                    }
                }
            }
        }

        let mut children = Vec::new();
        for member in (0..places.len() as u16).filter(|member| roots != [*member]) {
            let Place { parent, branch, .. } = places[usize::from(member)];
            let others = self.neighbours[usize::from(member)].iter().filter(|it| **it != parent);
            let second = others.map(|other| usize::from(*other)).min_by_key(|other| {
                let Place { depth, branch: theirs, children, .. } = places[*other];
                // A member with many partners has more children in the other origins' trees.
                let load = 2 * children + self.neighbours[*other].len() as u8;
                let flags = u8::from(theirs == branch) << 1 | u8::from(children >= fanout);
                u32::from_be_bytes([0, flags, depth, load])
            });
            if let Some(second) = second {
                places[second].children += 1;
            }
            if usize::from(parent) == self.own || second == Some(self.own) {
                children.push(member);
            }
        }
        children
    }
}

impl Membership {
    /// Returns whether the members probably agree on the graph, and nearly all of them work.
    pub(crate) fn trusts_trees(&self) -> bool {
        let members = &self.members;
        let is_older = |probes, at| at + self.config.probe_interval * probes <= self.clock;
        let has_settled = members.changed_at.is_none_or(|at| is_older(SETTLING_PROBES, at));
        let views_differ = self.sync.differs_since().is_some_and(|at| is_older(1, at));
        let views_agree = has_settled && self.uses_delta_sync() && !views_differ;
        // Two disjoint paths require three members, and a second member in our zone.
        let has_exits = self.lacks_zones() || members.zones().live(self.own_record().zone()) > 1;
        let has_shape = (3..=MAX_MEMBERS).contains(&members.live()) && has_exits;
        views_agree && has_shape && members.suspects() < 2 && !self.has_left()
    }

    /// Returns the positions of our children in the tree of an origin with this fanout, or `None`
    /// if there is no such tree.
    pub(crate) fn tree_children(&mut self, (origin, fanout): &(NodeId, u8)) -> Option<Vec<usize>> {
        if self.members.live() > MAX_MEMBERS || !self.members.is_live(origin) {
            return None;
        }
        let known = self.topology.graph.take().filter(|it| it.changes == self.members.changes);
        let graph = known.unwrap_or_else(|| {
            let has_zones = !self.lacks_zones();
            let zone = |record: &Record| if has_zones { record.zone() } else { ZoneId::NONE };
            // After our leave, members that don't know of it yet still count on us.
            let is_listed = |record: &&Record| record.state().is_live() || self.is_self(&record.id);
            let members = self.members.iter().filter(is_listed).map(|it| (it.id.clone(), zone(it)));
            Box::new(Graph::new(self.members.changes, self.id(), members.collect()))
        });

        let graph = self.topology.graph.insert(graph);
        if graph.children.get(origin).is_none_or(|(known, _)| known != fanout) {
            let root = graph.names.iter().position(|name| name == origin)?;
            graph.children.insert(origin.clone(), (*fanout, graph.children_for(root, *fanout)));
        }
        let position = |child: &u16| self.members.position(&graph.names[usize::from(*child)]);
        Some(graph.children[origin].1.iter().filter_map(position).collect())
    }
}
