//! A running cluster, and the events and traffic of its members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use memberlist_protocol::{Config, Event, Member, NodeState};
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::experiment::dissemination::traffic::{packet_bytes, stream_bytes};
use crate::experiment::limits::Features;
use crate::explore::actual_state::process_of;
use crate::network::{Delay, LinkModel, Network, ProcessId};
use crate::parallel::Stop;
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const ZONES: ProcessId = 3;
const LAN_DELAY: Duration = Duration::from_micros(500);

/// Returns a link with this loss and this additional delay. Streams repeat lost segments.
pub(super) fn link(loss: f64, extra: Duration) -> LinkModel {
    let delay = LAN_DELAY + extra;
    let mut link = LinkModel::perfect(delay).with_loss(loss);
    link.packets.delay = Delay::Uniform(delay, delay.mul_f64(1.2));
    link.streams.delay = Delay::Repeated(delay, loss);
    link
}

/// The results of a run. Each row of the table says what they count.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Figures {
    pub(super) seconds: f64,
    pub(super) suspicions: f64,
    pub(super) kilobytes: f64,
    pub(super) members: f64,
    /// The seconds from the recovery until all list the member as steady.
    pub(super) cleared: f64,
    /// The healthy members that were marked as not steady.
    pub(super) marked: f64,
}

/// The counters of a run.
#[derive(Default)]
pub(super) struct Counts {
    /// The members whose events, and events about whom, count as no wrong suspicion.
    pub(super) sick: BTreeSet<ProcessId>,
    crashed_at: BTreeMap<ProcessId, Time>,
    pub(super) wrong_suspicions: u64,
    /// Running members that another one has listed as dead.
    pub(super) victims: BTreeSet<ProcessId>,
    /// The time from a crash until each removal.
    pub(super) removals: Vec<Duration>,
    /// The members that have announced that they are not steady.
    pub(super) marked: BTreeSet<ProcessId>,
    pub(super) bytes: BTreeMap<ProcessId, u64>,
}

impl Watch for Counts {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        if let Event::Refuted { .. } = event {
            let is_marked = process.machine().is_some_and(|machine| !machine.own().is_steady());
            self.marked.extend(is_marked.then_some(process.id));
        }
        let (Event::Suspected(member) | Event::Gone(member)) = event else { return };
        let Some(about) = process_of(member.id()) else { return };
        match (member.state, self.crashed_at.get(&about)) {
            (NodeState::Dead, Some(crashed_at)) => self.removals.push(at - *crashed_at),
            (NodeState::Dead, None) => _ = self.victims.insert(about),
            (NodeState::Suspect, None) => {
                let is_wrong = !self.sick.contains(&process.id) && !self.sick.contains(&about);
                self.wrong_suspicions += u64::from(is_wrong);
            }
            _ => {}
        }
    }

    fn sent(&mut self, _: Time, from: &Process, _: SocketAddr, bytes: &[u8]) {
        *self.bytes.entry(from.id).or_default() += packet_bytes(bytes.len());
    }

    fn streamed(&mut self, from: ProcessId, _: ProcessId, bytes: usize, is_new: bool) {
        *self.bytes.entry(from).or_default() += stream_bytes(bytes as u64, is_new.into());
    }

    fn changed(&mut self, at: Time, process: &Process) {
        if process.is_up() {
            self.crashed_at.remove(&process.id)
        } else {
            self.crashed_at.insert(process.id, at)
        };
    }
}

/// The start of a cluster.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    pub(super) features: Features,
    pub(super) seed: u64,
    pub(super) stop: &'a Stop,
}

pub(super) struct Cluster {
    pub(super) world: World<Counts>,
    config: Config,
    names_zones: bool,
}

impl Cluster {
    /// Returns a cluster whose members agree, and have done their first push/pull.
    pub(super) fn start(members: usize, config: Config, setup: Setup<'_>) -> Self {
        let mut network = Network::new(link(0.0, Duration::ZERO));
        if setup.features.has_mesh {
            network = network.with_connections();
        }
        let world = World::new(setup.seed, network, Counts::default());
        let mut cluster = Self { world, config, names_zones: setup.features.names_zones };
        let configs: Vec<_> = (0..members as ProcessId).map(|id| cluster.config_of(id)).collect();
        cluster.world.add_cluster_of(configs);
        cluster.world.set_stop(setup.stop.clone());
        let offset = SECOND.mul_f64(cluster.world.rng().random());
        cluster.world.run_for(cluster.config.push_pull_interval + offset);
        cluster.world.watch = Counts::default();
        cluster
    }

    fn config_of(&self, id: ProcessId) -> Config {
        let mut config = self.config.clone();
        if self.names_zones {
            config.zone = format!("zone-{}", id % ZONES);
        }
        config
    }

    pub(super) fn running(&self) -> Vec<ProcessId> {
        self.world.processes().iter().filter(|it| it.is_up()).map(|it| it.id).collect()
    }

    /// Returns the running processes that are not sick.
    pub(super) fn healthy(&self) -> Vec<ProcessId> {
        self.running().into_iter().filter(|id| !self.world.watch.sick.contains(id)).collect()
    }

    pub(super) fn any_healthy(&mut self) -> ProcessId {
        self.healthy().choose(self.world.rng()).copied().unwrap_or_default()
    }

    /// Chooses a healthy process for a fault.
    pub(super) fn choose_sick(&mut self) -> ProcessId {
        let id = self.any_healthy();
        self.world.watch.sick.insert(id);
        id
    }

    /// Starts a process that joins through a healthy one.
    pub(super) fn add_member(&mut self) -> ProcessId {
        let seed = self.any_healthy();
        let id = self.world.add(self.config_of(self.world.processes().len() as ProcessId));
        self.world.join(id, seed);
        id
    }

    pub(super) fn set_links(&mut self, from: &[ProcessId], to: &[ProcessId], link: LinkModel) {
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))) {
            self.world.network.set_link(from, to, link);
        }
    }

    /// Returns the record of a process at each of the observers that has one.
    pub(super) fn records<'a>(
        world: &'a World<Counts>,
        observers: &'a [ProcessId],
        of: ProcessId,
    ) -> impl Iterator<Item = Member> + 'a {
        let name = &world.process(of).name;
        observers.iter().filter_map(move |id| world.machine(*id)?.member(name.as_str()))
    }

    /// Returns the seconds until the condition holds, or infinity after ten minutes.
    pub(super) fn seconds_until(&mut self, holds: impl Fn(&World<Counts>) -> bool) -> f64 {
        let began = self.world.now();
        let ended = self.world.run_until_holds(SECOND * 600, SECOND / 10, |world| holds(world));
        ended.map_or(f64::INFINITY, |ended| (ended - began).as_secs_f64())
    }
}
