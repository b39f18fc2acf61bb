//! One run of a fault in a cluster of 200 members with LAN settings.

use std::time::Duration;

use memberlist_protocol::{Config, SeedSchedule};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::super::limits::{self, Features};
use super::super::{as_published, lan_link};
use super::observer::Observer;
use crate::network::{Delay, LinkModel, Network, ProcessId};
use crate::parallel::Stop;
use crate::world::World;

const MEMBERS: usize = 200;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// The time in which the members open their connections and idle streams.
const WARM_UP: Duration = Duration::from_secs(20);
/// A condition that takes longer counts as never met.
const LIMIT: Duration = Duration::from_secs(300);
const RESOLUTION: Duration = Duration::from_millis(10);

/// A fault, and the placement of the members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Case {
    /// No member reaches any other one for this number of seconds.
    Outage(u32),
    /// One of three zones is cut off for this number of seconds.
    Partition(u32),
    /// The hosts of one of this many zones are lost.
    LostZone(usize),
    /// All processes of one of three zones are killed.
    KilledZone,
    LostHosts {
        count: usize,
        zones: usize,
    },
    /// One host is lost. Links between the three zones have 20 to 100 ms of delay.
    LostRemoteHost,
    KilledProcess,
    /// Two of three zones cannot reach each other.
    CutLink,
    /// Two halves with the same seed have started during a partition.
    Islands,
    Idle,
}

impl limits::Case for Case {
    type Figures = Figures;

    /// Only members that name their zones can choose a relay in a third zone.
    fn applies_to(self, features: Features) -> bool {
        self != Self::CutLink || features.names_zones
    }

    fn measure(self, features: Features, seed: u64, stop: &Stop) -> Figures {
        measure(self, features, seed, stop)
    }
}

/// The results of a run. Times are in seconds.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Figures {
    pub(super) victims: f64,
    pub(super) suspect_at_all: f64,
    pub(super) dead_at_all: f64,
    /// The time from the heal until all members list each other as alive.
    pub(super) healed: f64,
    /// Suspicions for each member.
    pub(super) suspicions: f64,
    pub(super) handshakes: f64,
    /// Bytes above those of the papers' failure detector, in percent.
    pub(super) extra_bytes: f64,
}

struct Run {
    world: World<Observer>,
    all: Vec<ProcessId>,
    zones: Vec<usize>,
    figures: Figures,
}

fn measure(case: Case, features: Features, seed: u64, stop: &Stop) -> Figures {
    let mut run = Run::start(case, features, &Config::lan(), seed, stop);
    let handshakes = run.world.network.handshakes();
    let zone = run.zone(run.zones[run.all[0] as usize]);
    let random = run.all.clone();
    match case {
        Case::Outage(seconds) => {
            run.world.network.block_groups(&random, &random);
            run.heal_after(SECOND * seconds);
        }
        Case::Partition(seconds) => {
            run.cut_off(&zone);
            run.heal_after(SECOND * seconds);
        }
        Case::LostZone(_) => run.lose(&zone),
        Case::KilledZone => run.kill(&zone),
        Case::LostHosts { count, .. } => run.lose(&random[..count]),
        Case::LostRemoteHost => run.lose(&random[..1]),
        Case::KilledProcess => run.kill(&random[..1]),
        Case::CutLink => {
            run.world.network.partition(&run.zone(0), &run.zone(1));
            run.world.run_for(MINUTE);
        }
        Case::Islands => run.heal_by_seed(),
        Case::Idle => {
            let mut published =
                Run::start(case, features, &as_published(Config::lan()), seed, stop);
            run.figures.extra_bytes = 100.0 * (run.idle_bytes() / published.idle_bytes() - 1.0);
        }
    }
    Figures {
        victims: run.world.watch.victims.len() as f64,
        suspicions: run.world.watch.suspicions as f64 / MEMBERS as f64,
        handshakes: (run.world.network.handshakes() - handshakes) as f64,
        ..run.figures
    }
}

impl Run {
    fn start(case: Case, features: Features, config: &Config, seed: u64, stop: &Stop) -> Self {
        let zones = match case {
            Case::LostZone(zones) | Case::LostHosts { zones, .. } => zones,
            _ => 3,
        };
        let zones: Vec<usize> = (0..MEMBERS).map(|id| id * zones / MEMBERS).collect();
        let mut network = Network::new(lan_link(0.0));
        if features.has_mesh {
            network = network.with_connections();
        }
        if case == Case::LostRemoteHost {
            let mut link = LinkModel::perfect(Duration::from_millis(60));
            link.packets.delay =
                Delay::Uniform(Duration::from_millis(20), Duration::from_millis(100));
            network.set_zones(zones.clone(), link);
        }
        let mut world = World::new(seed, network, Observer::new(MEMBERS, &[]));
        for cluster in zones.chunks(if case == Case::Islands { MEMBERS / 2 } else { MEMBERS }) {
            world.add_cluster_of(cluster.iter().map(|zone| {
                let mut config = config.clone();
                if features.names_zones {
                    config.zone = format!("zone-{zone}");
                }
                config
            }));
        }
        world.set_stop(stop.clone());
        let offset = (SECOND * 5).mul_f64(world.rng().random());
        world.run_for(WARM_UP + offset);
        let mut all: Vec<ProcessId> = (0..MEMBERS as ProcessId).collect();
        all.shuffle(world.rng());
        Self { world, all, zones, figures: Figures::default() }
    }

    fn zone(&self, zone: usize) -> Vec<ProcessId> {
        self.all.iter().copied().filter(|id| self.zones[*id as usize] == zone).collect()
    }

    fn seconds_until(&mut self, holds: impl Fn(&Observer) -> bool) -> f64 {
        let began = self.world.now();
        let ended = self.world.run_until_holds(LIMIT, RESOLUTION, |world| holds(&world.watch));
        ended.map_or(f64::INFINITY, |ended| (ended - began).as_secs_f64())
    }

    fn cut_off(&mut self, affected: &[ProcessId]) {
        let others: Vec<_> = self.all.iter().copied().filter(|id| !affected.contains(id)).collect();
        self.world.watch = Observer::new(MEMBERS, affected);
        self.world.network.partition(affected, &others);
    }

    /// A lost host closes no streams.
    fn lose(&mut self, affected: &[ProcessId]) {
        self.cut_off(affected);
        self.kill(affected);
    }

    fn kill(&mut self, affected: &[ProcessId]) {
        self.world.watch = Observer::new(MEMBERS, affected);
        for id in affected.iter() {
            self.world.crash(*id);
        }
        self.figures.suspect_at_all = self.seconds_until(|watch| watch.unsuspected == 0);
        self.figures.dead_at_all =
            self.figures.suspect_at_all + self.seconds_until(|watch| watch.undeclared == 0);
        self.world.run_for(SECOND);
    }

    fn heal_after(&mut self, length: Duration) {
        self.world.run_for(length);
        self.world.network.heal();
        let healed = self.world.now();
        // Probes from before the heal can still raise suspicions.
        let longest_probe = crate::explore::bounds::longest_probe(&Config::lan());
        let is_disturbed = |world: &World<Observer>| world.watch.not_alive > 0;
        while self.world.run_until_holds(longest_probe, RESOLUTION, is_disturbed).is_some() {
            let waited = (self.world.now() - healed).as_secs_f64();
            self.figures.healed = waited + self.seconds_until(|watch| watch.not_alive == 0);
            if self.figures.healed > LIMIT.as_secs_f64() {
                return;
            }
        }
    }

    /// The partition ends when the seed checks have reached their longest interval.
    fn heal_by_seed(&mut self) {
        let halves: Vec<ProcessId> = (0..MEMBERS as ProcessId).collect();
        self.world.network.partition(&halves[..MEMBERS / 2], &halves[MEMBERS / 2..]);
        let began = self.world.now();
        let schedule = |_| {
            (began, SeedSchedule::new(SeedSchedule::DEFAULT_INTERVAL, self.world.rng().random()))
        };
        let mut schedules: Vec<_> = (0..MEMBERS).map(schedule).collect();
        self.figures.healed = f64::INFINITY;
        for _ in 0..LIMIT.as_secs() {
            let now = self.world.now();
            if now >= began + MINUTE {
                self.world.network.heal();
            }
            let mut is_whole = true;
            for (id, (due, schedule)) in (0..).zip(&mut schedules) {
                let live = self.world.machine(id).map_or(0, |machine| machine.live_members());
                is_whole &= live == MEMBERS;
                if *due <= now {
                    *due = now + schedule.next_delay();
                    if schedule.takes_turn(live) {
                        self.world.check_seed(id, 0);
                    }
                }
            }
            if is_whole {
                self.figures.healed = (now - (began + MINUTE)).as_secs_f64();
                return;
            }
            self.world.run_for(SECOND);
        }
    }

    fn idle_bytes(&mut self) -> f64 {
        self.world.watch.bytes = 0;
        self.world.run_for(MINUTE * 2);
        self.world.watch.bytes as f64
    }
}
