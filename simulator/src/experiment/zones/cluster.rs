//! A cluster of several zones, with an observer of the traffic between them.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::{Config, Event, NodeState};
use rand::RngExt;

use super::super::dissemination::traffic::{packet_bytes, stream_bytes};
use crate::explore::actual_state::process_of;
use crate::network::{Delay, LinkModel, Network, ProcessId};
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World, process_at};

/// The size of the meta in bytes. The first bytes are the number of the update.
const META_BYTES: usize = 48;
/// The size of a user broadcast in bytes.
const BROADCAST_BYTES: usize = 200;

/// A cluster whose zones have the same size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) zones: usize,
    pub(super) members: usize,
    /// The delay between zones in one direction.
    pub(super) delay: Duration,
    /// The share of packets that any link loses.
    pub(super) loss: f64,
}

impl Shape {
    pub(super) fn size(&self) -> usize {
        self.zones * self.members
    }

    pub(super) fn zone_of(&self, id: ProcessId) -> usize {
        id as usize / self.members
    }

    /// Returns the members of a zone.
    pub(super) fn zone(&self, zone: usize) -> Vec<ProcessId> {
        (0..self.size() as ProcessId).filter(|id| self.zone_of(*id) == zone).collect()
    }

    fn link(&self, delay: Duration) -> LinkModel {
        let mut link = LinkModel::perfect(delay).with_loss(self.loss);
        link.packets.delay = Delay::Uniform(delay, delay.mul_f64(1.1));
        link.streams.delay = Delay::Repeated(delay, self.loss);
        link
    }
}

/// An update or broadcast that not all members have yet.
struct Open {
    author: ProcessId,
    number: u64,
    at: Time,
    missing: usize,
}

/// Measures the traffic between zones, and how soon updates and broadcasts reach all members.
pub(super) struct Observer {
    shape: Shape,
    /// The bytes of packets to other zones, with headers.
    packet_bytes: u64,
    /// The content of streams between zones, and their number.
    streams: (u64, u64),
    /// For each member, the number of the last update of each other member that it has.
    known: Vec<Vec<u64>>,
    open: Vec<Open>,
    /// The seconds until all members had an update or a broadcast.
    pub(super) times: Vec<f64>,
    /// Pairs of zones that cannot reach each other at all.
    pub(super) apart: Vec<(usize, usize)>,
    pub(super) false_deaths: usize,
    pub(super) false_suspicions: usize,
    made: u64,
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
}

fn numbered(number: u64, len: usize) -> Bytes {
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.resize(len, 7);
    bytes.into()
}

impl Observer {
    fn new(shape: Shape) -> Self {
        let n = shape.size();
        Self {
            shape,
            packet_bytes: 0,
            streams: (0, 0),
            known: vec![vec![0; n]; n],
            open: Vec::new(),
            times: Vec::new(),
            apart: Vec::new(),
            false_deaths: 0,
            false_suspicions: 0,
            made: 0,
        }
    }

    /// Returns the number of updates and broadcasts that some member lacks.
    pub(super) fn unfinished(&self) -> usize {
        self.open.len()
    }

    fn add(&mut self, author: ProcessId, at: Time) -> u64 {
        self.made += 1;
        let missing = self.shape.size() - 1;
        self.open.push(Open { author, number: self.made, at, missing });
        self.made
    }

    fn arrived(&mut self, at: Time, is_it: impl Fn(&Open) -> bool) {
        for open in self.open.iter_mut().filter(|open| is_it(open)) {
            open.missing -= 1;
            if open.missing == 0 {
                self.times.push((at - open.at).as_secs_f64());
            }
        }
        self.open.retain(|open| open.missing > 0);
    }

    fn can_reach(&self, one: ProcessId, other: ProcessId) -> bool {
        let (one, other) = (self.shape.zone_of(one), self.shape.zone_of(other));
        !self.apart.contains(&(one.min(other), one.max(other)))
    }
}

impl Watch for Observer {
    fn sent(&mut self, _: Time, from: &Process, to: SocketAddr, bytes: &[u8]) {
        let to = process_at(to);
        if to.is_some_and(|to| self.shape.zone_of(from.id) != self.shape.zone_of(to)) {
            self.packet_bytes += packet_bytes(bytes.len());
        }
    }

    fn streamed(&mut self, from: ProcessId, to: ProcessId, bytes: usize, is_new: bool) {
        if self.shape.zone_of(from) != self.shape.zone_of(to) {
            self.streams.0 += bytes as u64;
            self.streams.1 += u64::from(is_new);
        }
    }

    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        match event {
            Event::Updated(member) => {
                let Some((author, number)) = process_of(member.id()).zip(number(&member.node.meta))
                else {
                    return;
                };
                let known = &mut self.known[process.id as usize][author as usize];
                let before = std::mem::replace(known, number.max(*known));
                self.arrived(at, |open| {
                    open.author == author && open.number > before && open.number <= number
                });
            }
            Event::UserMessage { payload, .. } => {
                let arrived = number(payload);
                self.arrived(at, |open| Some(open.number) == arrived);
            }
            Event::Suspected(member) => {
                let about = process_of(member.id()).filter(|id| self.can_reach(process.id, *id));
                self.false_suspicions += usize::from(about.is_some());
            }
            Event::Gone(member) if member.state == NodeState::Dead => {
                let about = process_of(member.id()).filter(|id| self.can_reach(process.id, *id));
                self.false_deaths += usize::from(about.is_some());
            }
            _ => {}
        }
    }
}

pub(super) type Zones = World<Observer>;

/// Returns a cluster whose members list each other. The members name their zones if `named` accepts
/// them.
pub(super) fn cluster(
    shape: Shape,
    config: &Config,
    named: impl Fn(ProcessId) -> bool,
    seed: u64,
) -> Zones {
    let mut network = Network::new(shape.link(Duration::from_micros(500)));
    let of = (0..shape.size() as ProcessId).map(|id| shape.zone_of(id)).collect();
    network.set_zones(of, shape.link(shape.delay));
    let mut world = World::new(seed, network, Observer::new(shape));
    let configs = (0..shape.size() as ProcessId).map(|id| {
        let mut config = config.clone();
        if named(id) {
            config.zone = format!("zone-{}", shape.zone_of(id));
        }
        config
    });
    world.add_cluster_of(configs);
    world
}

/// Returns the bytes that were sent to other zones so far, with headers.
pub(super) fn crossing_bytes(world: &Zones) -> u64 {
    let (content, streams) = world.watch.streams;
    world.watch.packet_bytes + stream_bytes(content, streams)
}

/// Lets a random member change its meta.
pub(super) fn update(world: &mut Zones) {
    let size = world.processes().len() as ProcessId;
    let author = world.rng().random_range(0..size);
    let now = world.now();
    let number = world.watch.add(author, now);
    world.update_meta(author, numbered(number, META_BYTES));
}

/// Lets a random member send a broadcast.
pub(super) fn broadcast(world: &mut Zones) {
    let size = world.processes().len() as ProcessId;
    let author = world.rng().random_range(0..size);
    let now = world.now();
    let number = world.watch.add(author, now);
    world.broadcast(author, &numbered(number, BROADCAST_BYTES));
}

/// Returns whether every member lists all others as live.
pub(super) fn agrees(world: &Zones) -> bool {
    let n = world.processes().len();
    let machines = world.processes().iter().filter_map(Process::machine);
    machines.filter(|machine| machine.live_members() == n).count() == n
}
