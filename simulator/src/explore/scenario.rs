//! A random scenario: the cluster size, the settings, and the possible faults.
//!
//! The seed determines everything. Each class of faults is on or off for the whole run (swarm
//! testing). A run with few classes tests their combinations more deeply.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use memberlist_protocol::wire::Room;
use memberlist_protocol::{Config, Lifeguard, WireFormat};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::network::{
    Delay, HANDSHAKE_DELAYS, LinkModel, Network, PacketModel, ProcessId, StreamModel,
};

/// A class of faults.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fault {
    /// Packets are lost, and streams fail.
    Loss,
    /// Packets arrive twice.
    Duplication,
    /// Packets arrive in another order.
    Reordering,
    /// Links delay everything for a while.
    Clogging,
    /// Some processes cannot send to some others.
    OneWay,
    /// Two groups cannot communicate for a while.
    Partition,
    /// Two groups cannot communicate for longer than dead members stay in the table.
    LongPartition,
    /// Processes crash, and start again under their name at their address.
    Crash,
    /// Processes crash, and start again under their name at another address.
    Move,
    /// Running processes get other addresses.
    Relocate,
    /// Processes are frozen for a while.
    Freeze,
    /// Processes cannot send or receive, for several short times.
    Block,
    /// Processes leave the cluster, and return.
    Leave,
    /// Members change their meta.
    Meta,
    /// Applications send broadcasts.
    Broadcast,
    /// Outer layers and the path leave less room in packets.
    TightPackets,
    /// The states of applications change.
    UserState,
    /// The idle streams of a running process end, as when a proxy ends.
    CutStreams,
    /// No process can reach any other one, for 2 to 300 s.
    Outage,
    /// One zone cannot reach the others, for 2 to 300 s.
    LostZone,
}

impl Fault {
    /// All classes.
    pub const ALL: [Self; 20] = [
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::Clogging,
        Self::OneWay,
        Self::Partition,
        Self::LongPartition,
        Self::Crash,
        Self::Move,
        Self::Freeze,
        Self::Block,
        Self::Leave,
        Self::Meta,
        Self::Broadcast,
        Self::TightPackets,
        Self::Relocate,
        Self::UserState,
        Self::CutStreams,
        Self::Outage,
        Self::LostZone,
    ];

    /// Returns the name of the class in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Reordering => "reordering",
            Self::Clogging => "clogging",
            Self::OneWay => "one-way partition",
            Self::Partition => "partition",
            Self::LongPartition => "long partition",
            Self::Crash => "crash and restart",
            Self::Move => "restart elsewhere",
            Self::Relocate => "new address",
            Self::Freeze => "freeze",
            Self::Block => "block",
            Self::Leave => "leave and return",
            Self::Meta => "meta",
            Self::Broadcast => "broadcast",
            Self::TightPackets => "tight packets",
            Self::UserState => "application state",
            Self::CutStreams => "cut streams",
            Self::Outage => "outage",
            Self::LostZone => "lost zone",
        }
    }
}

/// Fault classes with a random generator of their own, so the rest of a seed's scenario does not
/// depend on them.
const LATER_FAULTS: [(Fault, u64); 5] = [
    (Fault::Relocate, 0x4e10_ca7e),
    (Fault::UserState, 0xa991_57a7),
    (Fault::CutStreams, 0xc075_73ea),
    (Fault::Outage, 0x007a_6e00),
    (Fault::LostZone, 0x1057_203e),
];

/// The scenario of one run.
#[derive(Clone, PartialEq, Debug)]
pub struct Scenario {
    /// The random seed.
    pub seed: u64,
    /// The number of processes.
    pub nodes: usize,
    /// The preset of the settings, for the trace.
    pub preset: &'static str,
    /// The settings of the processes.
    pub config: Config,
    /// The network without faults.
    pub link: LinkModel,
    /// The room that outer layers and the path leave in a packet.
    pub room: Room,
    /// The possible faults.
    pub faults: BTreeSet<Fault>,
    /// The duration of the faults.
    pub chaos: Duration,
    /// The average number of faults.
    pub actions: u32,
    /// The wire format of the processes; see [`Scenario::speaking`].
    pub wire: WireFormat,
    /// Whether eager gossip, view digests, delta sync, crash detection and ring probes are
    /// disabled.
    pub ticks_only: bool,
    /// Whether packets need connections.
    pub connections: bool,
    /// Whether the processes name zones.
    pub zones: bool,
    /// The zone of each process, whether it names the zone or not.
    pub placement: Vec<usize>,
    /// Whether packets in the native format have stamps against replays.
    pub replay_protection: bool,
    /// Whether the processes write member state during the faults.
    pub member_state: bool,
}

impl Scenario {
    /// Creates the scenario of a seed.
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5ce7_a210);
        let nodes = match rng.random_range(0..100) {
            0 => 200,
            // Small clusters show the edge cases of formulas and rings.
            1..40 => rng.random_range(2..=8),
            _ => rng.random_range(9..=64),
        };
        let mut faults: BTreeSet<Fault> = (Fault::ALL.into_iter())
            .filter(|fault| !LATER_FAULTS.map(|(fault, _)| fault).contains(fault))
            .filter(|_| rng.random_bool(0.4))
            .collect();
        if faults.is_empty() {
            faults.extend(Fault::ALL.choose(&mut rng));
        }
        for (fault, salt) in LATER_FAULTS {
            if StdRng::seed_from_u64(seed ^ salt).random_bool(0.4) {
                faults.insert(fault);
            }
        }
        let (preset, config) = settings(nodes, &mut rng);
        let mut config = small_limits(seed, config);
        // Features have their own generator, so all combinations occur with all faults.
        let mut features = StdRng::seed_from_u64(seed ^ 0xfea7_03e5);
        config.crash_detection = features.random();
        let tight = faults.contains(&Fault::TightPackets);
        let slow = config.probe_interval / 2;
        let mut chaos = slow * rng.random_range(60..360);
        if faults.contains(&Fault::LongPartition) {
            // An early long partition must end before the calm begins.
            chaos = chaos.max(long_partition(&config) + config.probe_interval * 45);
        }
        Self {
            seed,
            nodes,
            preset,
            link: quiet_link(&config, &mut rng),
            room: room(tight, &mut rng),
            faults,
            chaos,
            actions: rng.random_range(8..48),
            config,
            wire: match features.random_range(0..5) {
                0 => WireFormat::Hashicorp,
                1 => WireFormat::Mixed,
                _ => WireFormat::Native,
            },
            ticks_only: false,
            connections: features.random(),
            zones: features.random(),
            placement: placement(nodes, &mut features),
            replay_protection: features.random(),
            member_state: features.random(),
        }
    }

    /// Returns the same scenario in another wire format.
    ///
    /// In a mixed cluster, half of the processes read both formats. The other half read Go's format
    /// only, as Go nodes do. A restarted process may change its kind.
    #[must_use]
    pub fn speaking(self, wire: WireFormat) -> Self {
        Self { wire, ..self }
    }

    /// Returns the same scenario without eager gossip, view digests and delta sync.
    #[must_use]
    pub fn ticking(self, ticks_only: bool) -> Self {
        Self { ticks_only, ..self }
    }

    /// Returns the same scenario over a network whose packets need connections.
    #[must_use]
    pub fn connecting(self, connections: bool) -> Self {
        Self { connections, ..self }
    }

    pub(crate) fn zone_number(&self, id: ProcessId) -> usize {
        self.placement[id as usize % self.placement.len()]
    }

    /// Returns the name of a process's zone, or an empty text if it names none.
    fn zone_of(&self, id: ProcessId) -> String {
        let is_named = self.seed.is_multiple_of(2) || id % 30 != 29;
        if self.zones && is_named {
            format!("zone-{}", self.zone_number(id))
        } else {
            String::new()
        }
    }

    /// Returns the network without faults.
    pub fn network(&self) -> Network {
        let network = Network::new(self.link);
        if self.connections { network.with_connections() } else { network }
    }

    /// Returns the longest time that a packet takes without faults. With connections, a handshake
    /// may come first.
    pub fn longest_delay(&self) -> Duration {
        let delay = self.link.packets.delay.longest();
        if self.connections { delay * (1 + HANDSHAKE_DELAYS) } else { delay }
    }

    /// Returns the settings of a process for its start with this number. The first start is 1.
    pub fn config_of(&self, id: ProcessId, life: u32) -> Config {
        let mut config = self.config.clone();
        if self.ticks_only {
            config = crate::experiment::ticks_only(config);
        }
        config.zone = self.zone_of(id);
        config.wire_format = match self.wire {
            WireFormat::Mixed if (id + life).is_multiple_of(2) => WireFormat::Hashicorp,
            wire => wire,
        };
        config
    }

    /// Returns whether all processes compare digests of their views.
    pub(crate) fn has_digests(&self) -> bool {
        self.wire == WireFormat::Native && !self.ticks_only
    }

    /// Returns whether a class of faults is on.
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<&str> = self.faults.iter().map(|fault| fault.name()).collect();
        write!(f, "{} nodes, {}, {:?} format, ", self.nodes, self.preset, self.wire)?;
        let features = [
            (self.connections, "connections"),
            (self.zones, "zones"),
            (self.replay_protection, "replay protection"),
            (self.member_state, "member state"),
            (self.config.crash_detection, "crash detection"),
        ];
        features
            .iter()
            .filter(|(is_on, _)| *is_on)
            .try_for_each(|(_, name)| write!(f, "{name}, "))?;
        f.write_str(&faults.join(", "))
    }
}

/// Distributes processes over 1 to 24 zones of uneven size. Half of the runs have at most four
/// zones.
fn placement(nodes: usize, rng: &mut StdRng) -> Vec<usize> {
    let zones = if rng.random() { rng.random_range(1..=4) } else { rng.random_range(5..=24) };
    let skew = rng.random_range(1.0..3.0);
    (0..nodes).map(|_| (f64::from(zones) * libm::pow(rng.random(), skew)) as usize).collect()
}

fn settings(nodes: usize, rng: &mut StdRng) -> (&'static str, Config) {
    let (preset, mut config) = match rng.random_range(0..10) {
        0..6 => ("lan", Config::lan()),
        6..9 => ("local", Config::local()),
        _ => ("wan", Config::wan()),
    };
    if rng.random_bool(0.3) {
        config.lifeguard = Lifeguard::OFF;
        config.lifeguard.health_aware_probe = rng.random();
        config.lifeguard.dynamic_suspicion = rng.random();
        config.lifeguard.buddy_system = rng.random();
    }
    if rng.random_bool(0.2) {
        config.indirect_probes = rng.random_range(0..=4);
        config.stream_ping = rng.random();
    }
    if rng.random_bool(0.2) {
        config.gossip_nodes = rng.random_range(1..=4);
        config.retransmit_mult = rng.random_range(1..=5);
        config.user_broadcast_share_percent = rng.random_range(0..=90);
    }
    if rng.random_bool(0.2) {
        config.dead_node_reclaim_time = config.probe_interval * rng.random_range(1..60);
    }
    if rng.random_bool(0.2) {
        config.max_relays = rng.random_range(0..=3);
        config.max_user_broadcasts = rng.random_range(0..=8);
    }
    // Frequent ticks make sure that all failed members are tried before they are given up.
    config.reconnect_interval = match nodes {
        ..=64 => Duration::from_secs(*[5, 10, 30].choose(rng).unwrap_or(&30)),
        _ => Duration::from_secs(5),
    };
    (preset, config)
}

/// Sometimes sets limits that are small enough to be reached. They come from a separate generator,
/// so the other settings of a seed do not depend on them.
fn small_limits(seed: u64, mut config: Config) -> Config {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x11a1_7500);
    if rng.random_bool(0.1) {
        config.max_tombstones = rng.random_range(0..=4);
    }
    if rng.random_bool(0.1) {
        config.max_push_pulls = rng.random_range(1..=3);
    }
    if rng.random_bool(0.1) {
        config.max_relays = rng.random_range(0..=3);
    }
    if rng.random_bool(0.1) {
        config.max_user_broadcasts = rng.random_range(0..=3);
    }
    config
}

/// Returns the minimum duration of a long partition. It is longer than dead members stay in the
/// table.
pub(crate) fn long_partition(config: &Config) -> Duration {
    config.gossip_to_the_dead_time * 2
}

/// Returns a network without failing probes: the round trip is well below the probe timeout.
fn quiet_link(config: &Config, rng: &mut StdRng) -> LinkModel {
    let most = config.probe_timeout / 8;
    let least = Duration::from_micros(rng.random_range(50..2000));
    let delay = match rng.random_range(0..3) {
        0 => Delay::Fixed(least),
        1 => Delay::Uniform(least, most),
        _ => Delay::Exponential(least, most / 20),
    };
    LinkModel {
        packets: PacketModel { delay, loss: 0.0, duplicate: 0.0 },
        streams: StreamModel { delay, loss: 0.0 },
    }
}

fn room(tight: bool, rng: &mut StdRng) -> Room {
    if !tight {
        return Room { head: 0, tail: 0, max_packet_bytes: usize::MAX };
    }
    Room {
        head: rng.random_range(0..=64),
        tail: rng.random_range(0..=32),
        max_packet_bytes: rng.random_range(1024..=1500),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::bounds;

    #[test]
    fn scenarios_cover_all_faults_sizes_and_presets() {
        let scenarios: Vec<Scenario> = (0..500).map(Scenario::new).collect();
        for fault in Fault::ALL {
            let with = scenarios.iter().filter(|scenario| scenario.has(fault)).count();
            assert!((100..400).contains(&with), "{fault:?}: {with}");
        }
        for nodes in [2, 8, 200] {
            assert!(scenarios.iter().any(|scenario| scenario.nodes == nodes), "{nodes}");
        }
        for preset in ["lan", "wan", "local"] {
            assert!(scenarios.iter().any(|scenario| scenario.preset == preset), "{preset}");
        }
        assert_eq!(scenarios[7], Scenario::new(7));
    }

    #[test]
    fn scenarios_cover_all_combinations_of_features() {
        let features = |it: Scenario| {
            (
                it.preset,
                format!("{:?}", it.wire),
                it.connections,
                it.zones,
                it.config.crash_detection,
            )
        };
        let combinations: BTreeSet<_> = (0..5000).map(Scenario::new).map(features).collect();
        assert_eq!(combinations.len(), 3 * 3 * 2 * 2 * 2);
        let zones = |it: Scenario| BTreeSet::from_iter(it.placement).len();
        assert_eq!(
            (0..5000).map(Scenario::new).map(zones).collect::<BTreeSet<_>>(),
            (1..=24).collect()
        );
    }

    #[test]
    fn settings_are_valid_and_reconnects_last_longer_than_their_bound() {
        for seed in 0..2000 {
            let scenario = Scenario::new(seed);
            scenario.config.validate().unwrap();
            let bound = bounds::reconnect(&scenario.config, scenario.nodes);
            assert!(bound + scenario.chaos < scenario.config.reconnect_timeout, "seed {seed}");
        }
    }
}
