//! The end of a partition between regions, in virtual time.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, Event, WireFormat};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, EventLog, TestNode};
use tokio::time::{Instant, sleep};

use crate::applications::distance::Over;

const SECOND: Duration = Duration::from_secs(1);
const REGIONS: [&str; 3] = ["eu", "us", "ap"];

#[derive(Clone, Copy, Debug)]
struct Case {
    members: usize,
    cut_seconds: u32,
    /// Which side of the partition each region is on.
    sides: [u8; 3],
    is_lan: bool,
    format: WireFormat,
    over: Over,
    loss: f64,
    has_udp: bool,
    /// A member whose host is lost one second into the partition.
    lost: Option<usize>,
    /// The sides whose nodes must not suspect their neighbours.
    observed: &'static [u8],
    change: fn(&mut Config),
}

const WAN: Case = Case {
    members: 9,
    cut_seconds: 90,
    sides: [0, 0, 1],
    is_lan: false,
    format: WireFormat::Native,
    over: Over::Memory,
    loss: 0.0,
    has_udp: true,
    lost: None,
    observed: &[0, 1, 2],
    change: |_| {},
};

impl Case {
    fn side(&self, number: usize) -> u8 {
        self.sides[number % REGIONS.len()]
    }

    fn config(&self, name: String) -> Config {
        let mut config = if self.is_lan { Config::lan(name) } else { Config::wan(name) };
        config.protocol.wire_format = self.format;
        if self.over == Over::Quic {
            config.encryption = Some(Encryption::new(keyring(&[1])));
        }
        config
    }

    async fn start(&self, seed: u64) -> (Cluster, Vec<TestNode>) {
        let cluster = Cluster::in_memory(seed);
        cluster.network().set_default_link(LinkConfig {
            delay: Duration::from_millis(if self.is_lan { 1 } else { 75 }),
            loss: self.loss,
            packets_ok: self.has_udp,
            ..LinkConfig::default()
        });

        let mut nodes = Vec::new();
        for number in 0..self.members {
            let mut config = self.config(format!("n{number}"));
            config.seeds = (0..3).map(|seed| addr(seed).to_string()).collect();
            if self.format == WireFormat::Native {
                config.protocol.zone = REGIONS[number % REGIONS.len()].into();
            }
            (self.change)(&mut config);
            let transport = self.over.bind(&cluster, number);
            nodes.push(cluster.start_over(transport, Builder::new(config)).await);
        }
        sleep(SECOND * (60 + seed as u32 * 7 % 20)).await;
        self.until_whole(&nodes.iter().collect::<Vec<_>>(), 600).await;
        (cluster, nodes)
    }

    async fn partition(&self, cluster: &Cluster) {
        for a in 0..self.members {
            for b in (0..self.members).filter(|b| self.side(a) != self.side(*b)) {
                cluster.network().block(addr(a), addr(b));
            }
        }
        sleep(SECOND).await;
        if let Some(lost) = self.lost {
            cluster.network().vanish(addr(lost));
        }
        sleep(SECOND * (self.cut_seconds - 1)).await;
        cluster.network().heal();
    }

    async fn until_whole(&self, nodes: &[&TestNode], seconds: u32) {
        let deadline = Instant::now() + SECOND * seconds;
        let counts = |node: &&TestNode| [node.alive_members().len(), node.member_count()];
        while nodes.iter().any(|node| counts(node) != [nodes.len(); 2]) {
            let all: Vec<_> = nodes.iter().map(counts).collect();
            assert!(Instant::now() < deadline, "not whole after {seconds} s: {all:?}, {self:?}");
            sleep(SECOND / 10).await;
        }
    }

    /// Checks that the cluster heals in time, and that no node suspects a member on its own side.
    async fn heals_within(self, seconds: u32) {
        for seed in 0..2 {
            let (cluster, nodes) = self.start(seed).await;
            self.partition(&cluster).await;

            let running = || (0..self.members).filter(|number| Some(*number) != self.lost);
            let mut logs = Vec::new();
            for number in running().filter(|it| self.observed.contains(&self.side(*it))) {
                logs.push((number, EventLog::of(&nodes[number]).await));
            }
            self.until_whole(&running().map(|it| &nodes[it]).collect::<Vec<_>>(), seconds).await;
            sleep(20 * SECOND).await;

            for (observer, log) in logs {
                for other in running().filter(|other| self.side(*other) == self.side(observer)) {
                    let name = nodes[other].name();
                    let count =
                        log.count(|it| matches!(it, Event::Suspected(m) if m.name() == name));
                    assert_eq!(count, 0, "n{observer} suspected {name}: seed {seed}, {self:?}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reachable_members_stay_alive_when_a_region_returns() {
    WAN.heals_within(45).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reachable_members_stay_alive_whether_the_region_was_suspect_or_dead() {
    for (cut_seconds, is_lan) in [(20, false), (45, false), (15, true)] {
        Case { members: 30, cut_seconds, is_lan, ..WAN }.heals_within(45).await;
    }
}

/// The cut-off region isn't protected yet, because it suspects too few members of each other zone.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn zones_protect_the_majority_before_it_suspects_the_whole_region() {
    Case { members: 30, cut_seconds: 15, observed: &[0], ..WAN }.heals_within(5).await;
}

#[tokio::test(start_paused = true)]
async fn reachable_members_stay_alive_after_a_three_way_partition() {
    Case { sides: [0, 1, 2], ..WAN }.heals_within(45).await;
}

#[tokio::test(start_paused = true)]
async fn reachable_members_stay_alive_under_packet_loss() {
    Case { loss: 0.03, ..WAN }.heals_within(45).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reachable_members_stay_alive_in_a_quic_mesh() {
    Case { members: 21, cut_seconds: 45, over: Over::Quic, ..WAN }.heals_within(45).await;
}

#[tokio::test(start_paused = true)]
async fn reachable_members_stay_alive_in_hashicorps_and_the_mixed_format() {
    for format in [WireFormat::Hashicorp, WireFormat::Mixed] {
        Case { format, ..WAN }.heals_within(120).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_host_that_is_lost_on_either_side_is_still_removed() {
    for (format, seconds) in [(WireFormat::Native, 20), (WireFormat::Hashicorp, 90)] {
        for lost in [4, 5] {
            let case = Case { members: 30, cut_seconds: 20, format, lost: Some(lost), ..WAN };
            if format == WireFormat::Native {
                case.heals_within(seconds).await;
                continue;
            }
            // Without ring probes, 20 s are too short to suspect the whole other side, so only the
            // removal is checked.
            let (cluster, mut nodes) = case.start(0).await;
            case.partition(&cluster).await;
            let _lost = nodes.remove(lost);
            case.until_whole(&nodes.iter().collect::<Vec<_>>(), seconds).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_host_that_is_lost_right_after_its_return_is_suspected_on_both_sides() {
    let case = Case { members: 15, ..WAN };
    for seed in 0..4 {
        let (cluster, mut nodes) = case.start(seed).await;
        case.partition(&cluster).await;
        case.until_whole(&nodes.iter().collect::<Vec<_>>(), 45).await;

        let lost = nodes.remove(5);
        cluster.network().vanish(lost.addr());
        sleep(7 * SECOND).await;
        assert!(nodes.iter().all(|node| node.alive_members().len() == 14), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reconnects_heal_a_partition_without_udp() {
    let change = |config: &mut Config| config.seed_check_interval = Duration::ZERO;
    for (cut_seconds, is_lan) in [(300, false), (40, true), (150, true)] {
        Case { cut_seconds, is_lan, has_udp: false, change, ..WAN }.heals_within(120).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn seed_checks_heal_a_partition_without_udp() {
    let change = |config: &mut Config| config.protocol.reconnect_interval = Duration::ZERO;
    Case { cut_seconds: 400, has_udp: false, change, ..WAN }.heals_within(120).await;
}

#[tokio::test(start_paused = true)]
async fn a_reunion_without_udp_raises_each_incarnation_once() {
    let case = Case { cut_seconds: 20, is_lan: true, has_udp: false, ..WAN };
    let (cluster, nodes) = case.start(0).await;
    let incarnation = |node: &TestNode| node.member(node.name()).unwrap().incarnation;
    let expected: Vec<u32> = nodes.iter().map(|node| incarnation(node) + 1).collect();

    case.partition(&cluster).await;
    case.until_whole(&nodes.iter().collect::<Vec<_>>(), 45).await;
    assert_eq!(nodes.iter().map(incarnation).collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_reused_address_merges_no_clusters_without_udp() {
    for format in [WireFormat::Native, WireFormat::Hashicorp] {
        let case = Case { members: 3, has_udp: false, format, ..WAN };
        let (cluster, nodes) = case.start(0).await;
        nodes[2].shutdown().await;
        case.until_whole(&[&nodes[0], &nodes[1]], 600).await;

        let other = cluster.start_at(addr(2), Builder::new(case.config("other".into()))).await;
        sleep(300 * SECOND).await;
        assert!(other.stats().await.unwrap().drops_total() > 0, "no ping arrived: {format:?}");
        assert_eq!((other.member_count(), nodes[0].member_count()), (1, 2), "{format:?}");
    }
}
