//! The member table, in probe order, with lookup by name and address. It also holds the tombstones,
//! so all facts about a name are in one place.
//!
//! Probes walk the records in order and shuffle them after each pass, which bounds the time between
//! probes of any member (SWIM §4.3). New records are inserted at a random position.
//!
//! - `by_name` and `by_addr` have the position of every record.
//! - `live` is the number of alive and suspect members, and `view` is their digest.
//! - A name is in the table or among the tombstones, never in both.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::quality::SeedableRandomState;
use hashbrown::HashTable;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::digest::ViewDigest;
use super::early_leaves::EarlyLeaves;
use super::reap::partition_to_end;
use super::suspicion::Suspicion;
use super::tombstones::{Tombstone, Tombstones};
use super::zones::{ZoneId, Zones};
use crate::compact_instant::CompactInstant;
use crate::membership::event::{Death, Member};
use crate::membership::growth;
use crate::node::{Node, NodeId, NodeState};

/// What is stored about a member.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The name of `node`. Searches through all records read it here, without access to each node.
    pub(crate) id: NodeId,
    pub(crate) node: Arc<Node>,
    incarnation: u32,
    state: NodeState,
    /// When the member entered its state.
    pub(crate) since: Instant,
    /// When this node last accepted an announcement from the member.
    pub(super) announced_at: CompactInstant,
    pub(super) suspicion: Option<Box<Suspicion>>,
    pub(crate) death: Option<Arc<Death>>,
    /// Whether the member has shown that it reads the native format.
    pub(super) native: bool,
    /// Whether the member shows the digest of its view. `None` if unknown.
    pub(crate) sends_digest: Option<bool>,
    /// How often the member was asked for the extensions of this incarnation.
    pub(crate) extension_requests: u8,
    /// Whether this node has sent the member a [stale](super::stale) report at this incarnation.
    pub(super) got_stale_report: bool,
    /// The result of the last check of the member's address. The check starts when another node
    /// claims the name.
    pub(crate) tenancy: Tenancy,
    /// Whether the member has returned from a death while another member had its address. See
    /// `admission`.
    pub(crate) shares_address: bool,
    /// Whether the record is from the table of a seed, and this node has not forwarded it.
    pub(crate) is_unforwarded: bool,
    /// Whether the application has ended the reconnects to this dead member.
    is_abandoned: bool,
    /// When the last packet came from the member's address.
    pub(crate) received_at: Option<CompactInstant>,
    /// The last round trip in microseconds, rounded up.
    rtt: Option<NonZeroU32>,
    /// The zone that the member names. The member table sets it.
    zone: ZoneId,
}

impl Record {
    pub(crate) fn new(node: Arc<Node>, incarnation: u32, state: NodeState, since: Instant) -> Self {
        Self {
            id: node.id.clone(),
            node,
            incarnation,
            state,
            since,
            announced_at: since.into(),
            suspicion: None,
            death: None,
            native: false,
            sends_digest: None,
            extension_requests: 0,
            got_stale_report: false,
            tenancy: Tenancy::Unchecked,
            shares_address: false,
            is_unforwarded: false,
            is_abandoned: false,
            received_at: None,
            rtt: None,
            zone: ZoneId::NONE,
        }
    }

    pub(crate) fn zone(&self) -> ZoneId {
        self.zone
    }

    /// Returns whether the member is in this zone. Members without a zone count as members of every
    /// zone.
    pub(crate) fn is_near(&self, zone: ZoneId) -> bool {
        self.zone == zone || self.zone == ZoneId::NONE || zone == ZoneId::NONE
    }

    pub(crate) fn suspicion(&self) -> Option<&Suspicion> {
        self.suspicion.as_deref()
    }

    /// Returns whether the member has shown that it reads the native format.
    pub(crate) fn reads_native(&self) -> bool {
        self.native
    }

    pub(crate) fn set_reads_native(&mut self, reads_native: bool) {
        self.native = reads_native;
    }

    /// Returns the last round trip.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt.map(|micros| Duration::from_micros(micros.get().into()))
    }

    pub(crate) fn set_rtt(&mut self, rtt: Duration) {
        let micros = u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX);
        self.rtt = NonZeroU32::new(micros.max(1));
    }

    pub(crate) fn incarnation(&self) -> u32 {
        self.incarnation
    }

    pub(crate) fn state(&self) -> NodeState {
        self.state
    }

    fn into_tombstone(self, now: Instant) -> Tombstone {
        Tombstone {
            node: self.node,
            incarnation: self.incarnation,
            state: self.state,
            since: self.since,
            death: self.death,
            reaped_at: now,
            asked_at: None,
            is_abandoned: self.is_abandoned,
        }
    }

    pub(crate) fn to_member(&self) -> Member {
        Member {
            node: Arc::clone(&self.node),
            state: self.state,
            incarnation: self.incarnation,
            since: self.since,
            death: self.death.clone(),
        }
    }
}

/// Whether a member still answers at its address. See `admission`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tenancy {
    Unchecked,
    /// The pings have no answer yet.
    Checking,
    /// The member has answered.
    Occupied,
    /// No answer came, or another member answered.
    Vacant,
}

/// The stored facts about a name, from the table or from a tombstone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) incarnation: u32,
    pub(crate) state: NodeState,
    /// When the member entered its state.
    pub(crate) since: Instant,
    pub(crate) is_reaped: bool,
    /// Whether the application has ended the reconnects to this dead member.
    pub(crate) is_abandoned: bool,
}

impl<'a> From<&'a Record> for Known<'a> {
    fn from(record: &'a Record) -> Self {
        let Record { ref node, incarnation, state, since, is_abandoned, .. } = *record;
        Self { node, incarnation, state, since, is_reaped: false, is_abandoned }
    }
}

impl<'a> From<&'a Tombstone> for Known<'a> {
    fn from(tombstone: &'a Tombstone) -> Self {
        let Tombstone { ref node, incarnation, state, since, is_abandoned, .. } = *tombstone;
        Self { node, incarnation, state, since, is_reaped: true, is_abandoned }
    }
}

/// The member table and the tombstones.
#[derive(Debug)]
pub(crate) struct Members {
    ring: Vec<Record>,
    pub(super) tombstones: Tombstones,
    pub(super) early_leaves: EarlyLeaves,
    /// Positions in the ring, by the hash of the name. The names are in the records.
    by_name: HashTable<u32>,
    /// Positions in the ring, by the hash of the address. Two names can have one address.
    by_addr: HashTable<u32>,
    hasher: SeedableRandomState,
    live: usize,
    suspects: usize,
    zones: Zones,
    view: ViewDigest,
    /// The position of the next probe.
    probe_index: usize,
    /// The position of the next gossip target.
    gossip_index: usize,
}

impl Members {
    pub(crate) fn new(max_tombstones: usize, rng: &mut StdRng) -> Self {
        let hasher =
            SeedableRandomState::with_seed(rng.random(), foldhash::SharedSeed::global_fixed());
        Self {
            ring: Vec::new(),
            tombstones: Tombstones::new(max_tombstones, rng.random()),
            early_leaves: EarlyLeaves::default(),
            by_name: HashTable::new(),
            by_addr: HashTable::new(),
            hasher,
            live: 0,
            suspects: 0,
            zones: Zones::default(),
            view: ViewDigest::default(),
            probe_index: 0,
            gossip_index: 0,
        }
    }

    /// Returns the number of records, dead and left members included. The formulas in `scale` call
    /// this number `n`.
    pub(crate) fn len(&self) -> usize {
        self.ring.len()
    }

    /// Returns the number of alive and suspect members, including this node.
    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// Returns the number of suspect members.
    pub(crate) fn suspects(&self) -> usize {
        self.suspects
    }

    pub(crate) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    pub(crate) fn tombstone_mut(&mut self, name: &str) -> Option<&mut Tombstone> {
        self.tombstones.get_mut(name)
    }

    /// Returns the zones of the members.
    pub(crate) fn zones(&self) -> &Zones {
        &self.zones
    }

    /// Returns a hash of these bytes. It differs between nodes.
    pub(crate) fn hash(&self, bytes: &[u8]) -> u64 {
        self.hasher.hash_one(bytes)
    }

    /// Returns the digest of the live members.
    pub(crate) fn view(&self) -> ViewDigest {
        self.view
    }

    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        let found = self.by_name.find(self.hasher.hash_one(name), |&at| self.is_named(at, name));
        found.map(|&at| at as usize)
    }

    fn is_named(&self, at: u32, name: &str) -> bool {
        self.ring[at as usize].id.as_str() == name
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Record> {
        self.position(name).map(|at| &self.ring[at])
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Record> {
        self.position(name).map(|at| &mut self.ring[at])
    }

    pub(crate) fn at(&self, position: usize) -> &Record {
        &self.ring[position]
    }

    pub(crate) fn at_mut(&mut self, position: usize) -> &mut Record {
        &mut self.ring[position]
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Record> {
        self.ring.iter()
    }

    /// Returns the stored facts about a name.
    pub(crate) fn known(&self, name: &str) -> Option<Known<'_>> {
        let record = self.get(name).map(Known::from);
        record.or_else(|| self.tombstones.get(name).map(Known::from))
    }

    /// Returns the records with that address. There can be two if a process was replaced by one of
    /// another name.
    pub(crate) fn at_addr(&self, addr: SocketAddr) -> impl Iterator<Item = &Record> {
        let positions = self.by_addr.iter_hash(self.hasher.hash_one(addr));
        positions.map(|&at| &self.ring[at as usize]).filter(move |record| record.node.addr == addr)
    }

    /// Returns all dead and left members, including reaped ones.
    pub(crate) fn gone(&self) -> impl Iterator<Item = Known<'_>> {
        let gone = self.ring.iter().filter(|record| record.state.is_gone()).map(Known::from);
        gone.chain(self.tombstones.iter().map(Known::from))
    }

    /// Marks a dead member as abandoned, until its state changes.
    pub(crate) fn abandon(&mut self, name: &str) {
        if let Some(record) = self.get_mut(name) {
            record.is_abandoned = record.state == NodeState::Dead;
        } else if let Some(tombstone) = self.tombstones.get_mut(name) {
            tombstone.is_abandoned = tombstone.state == NodeState::Dead;
        }
    }

    /// Adds a record at a random position, and returns this position. Removes the tombstone of the
    /// name, if any.
    pub(crate) fn insert(&mut self, mut record: Record, rng: &mut StdRng) -> usize {
        debug_assert!(self.position(record.id.as_str()).is_none());
        self.tombstones.remove(record.id.as_str());
        self.count(&mut record);

        let last = self.ring.len();
        let at = rng.random_range(0..=last);
        if last == self.ring.capacity() {
            self.ring.reserve_exact(growth(last));
        }
        self.ring.push(record);
        if at != last {
            // The record at this position moves to the end.
            self.remove_from_tables(at);
            self.ring.swap(at, last);
            self.add_to_tables(last);
        }
        self.add_to_tables(at);
        at
    }

    /// Replaces the announcement of a member. The name must not change.
    pub(crate) fn set_node(&mut self, position: usize, node: Arc<Node>) {
        debug_assert!(self.ring[position].node.id == node.id);
        self.move_to_zone(position, &node);
        if self.ring[position].node.addr == node.addr {
            self.ring[position].node = node;
            return;
        }

        self.remove_from_tables(position);
        let record = &mut self.ring[position];
        record.node = node;
        // These values were found out about the former address.
        record.tenancy = Tenancy::Unchecked;
        record.sends_digest = None;
        self.add_to_tables(position);
    }

    /// Changes the zone of a member to the one in its new announcement.
    fn move_to_zone(&mut self, position: usize, node: &Node) {
        let record = &mut self.ring[position];
        let former = record.zone;
        record.zone = self.zones.add(node);
        self.zones.uncount(former, record.state);
        self.zones.count(record.zone, record.state);
        self.zones.remove(former);
    }

    /// Adds the position of a record to the lookup tables.
    fn add_to_tables(&mut self, at: usize) {
        let ring = &self.ring;
        let hasher = &self.hasher;
        let name = |&at: &u32| hasher.hash_one(ring[at as usize].id.as_str());
        let addr = |&at: &u32| hasher.hash_one(ring[at as usize].node.addr);
        let position = at as u32;
        self.by_name.insert_unique(name(&position), position, name);
        self.by_addr.insert_unique(addr(&position), position, addr);
    }

    /// Removes the position of a record from the lookup tables.
    fn remove_from_tables(&mut self, at: usize) {
        let node = &self.ring[at].node;
        let hashes = [self.hasher.hash_one(node.id.as_str()), self.hasher.hash_one(node.addr)];
        for (table, hash) in [&mut self.by_name, &mut self.by_addr].into_iter().zip(hashes) {
            if let Ok(entry) = table.find_entry(hash, |&position| position as usize == at) {
                entry.remove();
            }
        }
    }

    /// Adds new records in random order. `count` is an estimate of their number.
    pub(crate) fn extend(
        &mut self,
        count: usize,
        records: impl Iterator<Item = Record>,
        rng: &mut StdRng,
    ) {
        self.ring.reserve_exact(count);
        for mut record in records {
            debug_assert!(self.position(record.id.as_str()).is_none());
            self.count(&mut record);
            self.ring.push(record);
            self.add_to_tables(self.ring.len() - 1);
        }
        self.shuffle(rng);
    }

    /// Sets the zone of a new record. If the member is live, counts it and adds it to the view.
    fn count(&mut self, record: &mut Record) {
        record.zone = self.zones.add(&record.node);
        self.zones.count(record.zone, record.state);
        if record.state.is_live() {
            self.live += 1;
            self.view.add(record.id.as_str(), record.incarnation);
        }
    }

    /// Changes the state, and stores the time of the change.
    pub(crate) fn set_state(&mut self, position: usize, state: NodeState, now: Instant) {
        let record = &mut self.ring[position];
        self.suspects -= usize::from(record.state == NodeState::Suspect);
        self.suspects += usize::from(state == NodeState::Suspect);
        let was_live = record.state.is_live();
        let is_live = state.is_live();
        self.live -= usize::from(was_live);
        self.live += usize::from(is_live);
        self.zones.uncount(record.zone, record.state);
        self.zones.count(record.zone, state);
        match (was_live, is_live) {
            (false, true) => self.view.add(record.id.as_str(), record.incarnation),
            (true, false) => self.view.remove(record.id.as_str(), record.incarnation),
            _ => {}
        }

        record.state = state;
        record.since = now;
        record.is_abandoned = false;
        // A refutation or a return makes the last check of the address outdated.
        if state == NodeState::Alive {
            record.tenancy = Tenancy::Unchecked;
        }
        // A member that returns may be another process, with another wire format.
        record.native &= is_live;
        if !is_live {
            record.sends_digest = None;
        }
    }

    pub(crate) fn set_incarnation(&mut self, position: usize, incarnation: u32) {
        let record = &mut self.ring[position];
        if record.state.is_live() && record.incarnation != incarnation {
            self.view.remove(record.id.as_str(), record.incarnation);
            self.view.add(record.id.as_str(), incarnation);
        }
        record.incarnation = incarnation;
        record.extension_requests = 0;
        record.got_stale_report = false;
    }

    /// Moves the dead and left members that `expired` accepts to the tombstones. Returns their
    /// names.
    pub(crate) fn reap(
        &mut self,
        expired: impl FnMut(&Record) -> bool,
        now: Instant,
    ) -> Vec<NodeId> {
        let removed = self.remove(expired);
        let names = removed.iter().map(|record| record.id.clone()).collect();
        for record in removed {
            self.tombstones.add(record.into_tombstone(now));
        }
        names
    }

    /// Removes the dead and left members that `expired` accepts, without tombstones. Returns their
    /// names.
    pub(crate) fn discard(&mut self, expired: impl FnMut(&Record) -> bool) -> Vec<NodeId> {
        self.remove(expired).into_iter().map(|record| record.id.clone()).collect()
    }

    fn remove(&mut self, expired: impl FnMut(&Record) -> bool) -> Vec<Record> {
        let keep = partition_to_end(&mut self.ring, expired);
        let removed: Vec<Record> = self.ring.drain(keep..).collect();
        debug_assert!(removed.iter().all(|record| record.state.is_gone()));
        for record in &removed {
            self.zones.remove(record.zone);
        }
        if !removed.is_empty() {
            self.reindex();
        }
        removed
    }

    /// Chooses a new random probe order.
    pub(crate) fn shuffle(&mut self, rng: &mut StdRng) {
        self.ring.shuffle(rng);
        self.reindex();
    }

    /// Returns the next position of the round robin, or `None` at the end of its round.
    pub(crate) fn advance_round_robin(&mut self) -> Option<usize> {
        let position = Some(self.probe_index).filter(|position| *position < self.len())?;
        self.probe_index += 1;
        Some(position)
    }

    /// Starts the next round of the round robin, in a new random order.
    pub(crate) fn restart_round_robin(&mut self, rng: &mut StdRng) {
        self.shuffle(rng);
        self.probe_index = 0;
    }

    /// Stores the time of a member's last packet. The mesh and the contact check select peers by
    /// this time.
    pub(crate) fn note_received(&mut self, name: &str, now: Instant) {
        if let Some(record) = self.get_mut(name) {
            record.received_at = Some(now.into());
        }
    }

    /// Returns the positions of up to `k` different random records that `wanted` accepts (Go
    /// `kRandomNodes`).
    ///
    /// First checks a few random records. If they are not enough, checks all records.
    pub(crate) fn random(
        &self,
        k: usize,
        rng: &mut StdRng,
        wanted: impl Fn(&Record) -> bool,
    ) -> Vec<usize> {
        // As a trait object, so that each caller does not compile the search again.
        self.draw(k, rng, &wanted)
    }

    fn draw(&self, k: usize, rng: &mut StdRng, wanted: &dyn Fn(&Record) -> bool) -> Vec<usize> {
        let n = self.ring.len();
        let k = k.min(n);
        let mut chosen = Vec::with_capacity(k);

        // In a small table, random draws would often repeat a record.
        if n >= 3 * k {
            // The number of draws is limited, since `wanted` may accept few records or none.
            for _ in 0..8 * k {
                let at = rng.random_range(0..n);
                if !chosen.contains(&at) && wanted(&self.ring[at]) {
                    chosen.push(at);
                }
                if chosen.len() == k {
                    return chosen;
                }
            }
        }

        let is_left = |at: &usize| !chosen.contains(at) && wanted(&self.ring[*at]);
        let mut rest: Vec<usize> = (0..n).filter(is_left).collect();
        rest.shuffle(rng);
        rest.truncate(k - chosen.len());
        chosen.extend(rest);
        chosen
    }

    /// Returns the positions of the next `k` records of the ring that `wanted` accepts.
    ///
    /// Successive calls reach different members, so fewer members miss an update than with random
    /// choice.
    pub(crate) fn next_in_ring(
        &mut self,
        k: usize,
        mut wanted: impl FnMut(&Record) -> bool,
    ) -> Vec<usize> {
        let n = self.ring.len();
        let mut chosen = Vec::with_capacity(k.min(n));
        for _ in 0..n {
            if chosen.len() == k {
                break;
            }
            let at = self.gossip_index % n;
            self.gossip_index = at + 1;
            if wanted(&self.ring[at]) {
                chosen.push(at);
            }
        }
        chosen
    }

    /// Rebuilds the lookup tables.
    fn reindex(&mut self) {
        self.by_name.clear();
        self.by_addr.clear();
        for at in 0..self.ring.len() {
            self.add_to_tables(at);
        }
    }
}

/// Returns the random generator behind all random choices of a state machine.
pub(crate) fn seeded_rng(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}

#[cfg(test)]
mod tests;
