//! Member lists and health in clusters of two to nine, in virtual time with default settings.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::protocol::DropReason;
use memberlist::{Config, Encryption, Finding, WireFormat};
use memberlist_tests::cluster::{addr, with_reader};
use memberlist_tests::keys::key;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::sleep;

use crate::transports::quic_links;

const SECOND: Duration = Duration::from_secs(1);

struct Small {
    cluster: Cluster,
    is_quic: bool,
}

impl Small {
    fn udp() -> Self {
        let cluster = Cluster::in_memory(1);
        cluster.network().set_shows_crashes(true);
        Self { cluster, is_quic: false }
    }

    fn both() -> [Self; 2] {
        [Self::udp(), Self { cluster: quic_links::cluster(), is_quic: true }]
    }

    async fn start(&self, number: usize, config: Config) -> TestNode {
        let builder = with_reader(config);
        if !self.is_quic {
            return self.cluster.start_at(addr(number), builder).await;
        }
        let transport = quic_links::bind(&self.cluster, number);
        self.cluster.start_over(Inner::Quic(transport), builder).await
    }

    async fn joined(&self, size: usize, config: impl Fn(usize) -> Config) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for number in 0..size {
            nodes.push(self.start(number, config(number)).await);
            if number > 0 {
                nodes[number].join(addr(0)).await.unwrap();
            }
        }
        sleep(20 * SECOND).await;
        nodes
    }

    async fn crash(&self, node: TestNode) {
        self.cluster.network().crash(node.addr());
        node.shutdown().await;
    }
}

fn with_join_key(number: usize, join_key: u8) -> Config {
    let mut config = Config::lan(format!("n{number}"));
    config.encryption = Some(Encryption::from_join_key(key(join_key)));
    config
}

fn lan(number: usize) -> Config {
    with_join_key(number, 7)
}

fn counts(nodes: &[TestNode]) -> Vec<usize> {
    nodes.iter().map(TestNode::member_count).collect()
}

#[tokio::test(start_paused = true)]
async fn a_wan_cluster_of_any_size_rides_out_thirty_seconds() {
    for size in [2, 3, 9] {
        for site in Small::both() {
            quic_links::set_round_trip(&site.cluster, Duration::from_millis(80));
            let nodes = site.joined(size, |number| Config::wan(format!("n{number}"))).await;
            let addrs: Vec<_> = nodes.iter().map(TestNode::addr).collect();
            let (region, others) = addrs.split_at(size.div_ceil(3));
            site.cluster.network().partition(region, others);

            for tenths in 0..900 {
                if tenths == 300 {
                    site.cluster.network().heal();
                }
                sleep(SECOND / 10).await;
                assert_eq!(counts(&nodes), vec![size; size], "{tenths}, QUIC: {}", site.is_quic);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn members_find_a_restart_that_has_no_seeds_and_only_the_join_key() {
    for (downtime, limit) in [(2, 10), (300, 120)] {
        for site in Small::both() {
            let mut nodes = site.joined(3, lan).await;
            nodes[1].keys().unwrap().rotate().await.unwrap();
            site.crash(nodes.remove(0)).await;
            sleep(downtime * SECOND).await;

            nodes.push(site.start(0, lan(0)).await);
            sleep(limit * SECOND).await;
            assert_eq!(counts(&nodes), [3; 3], "after {downtime} s, QUIC: {}", site.is_quic);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn another_cluster_at_the_address_of_a_dead_member_is_ignored() {
    for site in Small::both() {
        let mut nodes = site.joined(3, lan).await;
        site.crash(nodes.remove(0)).await;
        sleep(120 * SECOND).await;

        let foreign = site.start(0, with_join_key(0, 8)).await;
        for _ in 0..60 {
            sleep(5 * SECOND).await;
            let health = nodes[0].health().await.unwrap();
            assert!(health.is_healthy(), "QUIC: {}, {health}", site.is_quic);
        }
        assert_eq!((counts(&nodes), foreign.member_count()), (vec![2; 2], 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_partition_heals_although_udp_stays_blocked_between_its_sides() {
    let site = Small::udp();
    let nodes = site.joined(4, lan).await;
    site.cluster.network().partition(&[addr(0), addr(1)], &[addr(2), addr(3)]);
    sleep(300 * SECOND).await;
    assert_eq!(counts(&nodes), [2; 4]);

    site.cluster.network().heal();
    let without_udp = LinkConfig { loss: 1.0, ..LinkConfig::default() };
    for (from, to) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
        site.cluster.network().set_link(addr(from), addr(to), without_udp);
        site.cluster.network().set_link(addr(to), addr(from), without_udp);
    }
    sleep(120 * SECOND).await;
    assert_eq!(counts(&nodes), [4; 4]);
}

/// The manual's readiness check needs both findings.
#[tokio::test(start_paused = true)]
async fn a_locked_out_node_keeps_reporting_that_it_is_cut_off() {
    for site in Small::both() {
        let mut nodes = site.joined(4, lan).await;
        let mut others = Vec::new();
        for node in nodes.split_off(1) {
            site.crash(node).await;
        }
        for number in 1..4 {
            others.push(site.start(number, with_join_key(number, 8)).await);
        }
        sleep(30 * SECOND).await;

        for _ in 0..60 {
            let findings = nodes[0].health().await.unwrap().findings;
            let is_cut_off = |it: &Finding| {
                matches!(it, Finding::Isolated { .. } | Finding::LostAllMembers { .. })
            };
            assert!(findings.iter().any(is_cut_off), "QUIC: {}, {findings:?}", site.is_quic);
            sleep(10 * SECOND).await;
        }
        let findings = nodes[0].health().await.unwrap().findings;
        assert!(findings.iter().any(|it| matches!(it, Finding::WrongKey(_))), "{findings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_recovers_after_its_last_peer_has_paused_and_left() {
    let site = Small::udp();
    let nodes = site.joined(2, lan).await;
    site.cluster.network().freeze(addr(1));
    sleep(4 * SECOND).await;
    assert!(nodes[0].health_score() > 0);

    let (left, ()) = tokio::join!(nodes[1].leave(5 * SECOND), async {
        site.cluster.network().thaw(addr(1));
    });
    left.unwrap();
    nodes[1].shutdown().await;
    sleep(60 * SECOND).await;
    let health = nodes[0].health().await.unwrap();
    assert!(health.is_healthy(), "{health}");
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_lowers_its_health_score_once_the_dead_are_reaped() {
    let site = Small::udp();
    let nodes = site.joined(2, lan).await;
    site.cluster.network().vanish(addr(1));
    sleep(120 * SECOND).await;
    assert_eq!(nodes[0].health_score(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_acks_of_further_relays_are_no_drops() {
    let site = Small::udp();
    let nodes = site.joined(5, lan).await;
    site.cluster.network().partition(&[addr(0)], &[addr(1)]);
    sleep(120 * SECOND).await;

    let stats = [nodes[0].stats().await.unwrap(), nodes[1].stats().await.unwrap()];
    assert!(stats.iter().any(|stats| stats.probes_acked_indirect > 0));
    assert_eq!(stats.map(|stats| stats.drops(DropReason::UnexpectedAck)), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_mixed_node_waits_only_once_for_the_format_of_a_member_without_udp() {
    let site = Small::udp();
    let in_format = |number| {
        let mut config = Config::lan(format!("n{number}"));
        config.protocol.wire_format =
            if number == 0 { WireFormat::Mixed } else { WireFormat::Hashicorp };
        config
    };
    let blocked = LinkConfig { packets_ok: false, ..LinkConfig::default() };
    site.cluster.network().set_link(addr(0), addr(2), blocked);
    site.cluster.network().set_link(addr(2), addr(0), blocked);
    let nodes = site.joined(3, in_format).await;

    let began = tokio::time::Instant::now();
    for _ in 0..20 {
        nodes[0].send_reliable("n2", "hello").await.unwrap();
    }
    assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
}

/// In a young cluster, some members first get the new record without its extensions.
#[tokio::test(start_paused = true)]
async fn mixed_nodes_can_call_a_native_member_as_soon_as_they_list_it() {
    let in_format = |number, format| {
        let mut config = Config::lan(format!("n{number}"));
        config.protocol.wire_format = format;
        config
    };
    for size in [3, 8, 30] {
        let site = Small::udp();
        let mut nodes = site.joined(size, |number| in_format(number, WireFormat::Mixed)).await;
        let last = nodes.pop().unwrap();
        last.leave(5 * SECOND).await.unwrap();
        last.shutdown().await;
        sleep(SECOND).await;

        let native = site.start(size - 1, in_format(size - 1, WireFormat::Native)).await;
        let calls = nodes.iter().map(async |node| {
            node.wait_for_members(size, 10 * SECOND).await.unwrap();
            node.send_reliable(native.name(), "hello").await
        });
        let (joined, sent) =
            tokio::join!(native.join(addr(0)), futures::future::try_join_all(calls));
        joined.unwrap();
        sent.unwrap();
    }
}
