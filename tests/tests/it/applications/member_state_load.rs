//! Member state beside busy writers, lost hosts and limits, in virtual time.

use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::LinkConfig;
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::{Builder, Config, Encryption, StateBatch, StateWatch, WaitError};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep, timeout};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn link(delay_millis: u32) -> LinkConfig {
    LinkConfig { delay: MILLISECOND * delay_millis, ..LinkConfig::default() }
}

/// Returns a quiet cluster whose links have a delay of 1 ms. A cluster with zones also has a key
/// and a label.
async fn quiet_cluster(seed: u64, size: usize, zones: usize) -> (Cluster, Vec<TestNode>) {
    let cluster = Cluster::in_memory(seed);
    cluster.network().set_default_link(link(1));
    let key = SecretKey::generate(KeySize::Bits256).unwrap();
    let mut nodes = Vec::new();
    for number in 0..size {
        let mut config = Config::lan(format!("n{number}"));
        if zones > 0 {
            config.protocol.zone = format!("z{}", number % zones);
            config.label = "prod".to_owned();
            config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
        }
        nodes.push(cluster.start_and_join(number, Builder::new(config)).await);
    }
    sleep(5 * SECOND).await;
    (cluster, nodes)
}

/// Returns bytes that cannot be compressed.
fn noise(seed: usize, len: usize) -> Vec<u8> {
    let mut state = seed as u64;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..len).map(next).collect()
}

/// Returns a batch of this size, in values of up to 32,000 bytes.
fn batch(seed: usize, bytes: usize) -> StateBatch {
    let bytes = noise(seed, bytes);
    let values = bytes.chunks(32_000).enumerate();
    values.fold(StateBatch::new(), |batch, (key, value)| batch.set(format!("k{key}"), value))
}

/// Rewrites this many bytes in each interval, until the node is shut down.
fn keep_writing(node: &TestNode, bytes: usize, interval: Duration) {
    let node = node.clone();
    tokio::spawn(async move {
        for batch in [batch(1, bytes), batch(2, bytes), batch(3, bytes)].iter().cycle() {
            let Ok(()) = node.update_state(batch.clone()).await else { return };
            sleep(interval).await;
        }
    });
}

/// Returns the time until all readers have the owner's current version.
async fn spread(owner: &TestNode, readers: &[TestNode]) -> Duration {
    let began = Instant::now();
    let version = owner.member_state(owner.name()).version();
    while readers.iter().any(|reader| reader.member_state(owner.name()).version() < version) {
        assert!(began.elapsed() < 60 * SECOND, "the map of {} does not spread", owner.name());
        sleep(MILLISECOND).await;
    }
    began.elapsed()
}

/// Lets the last node change a value several times. Returns the longest time until all nodes have
/// it.
async fn slowest_change(
    nodes: &[TestNode],
    bytes: usize,
    rounds: usize,
    pause: Duration,
) -> Duration {
    let owner = &nodes[nodes.len() - 1];
    let mut slowest = Duration::ZERO;
    for round in 0..rounds {
        sleep(pause).await;
        owner.set_state("routes", noise(round, bytes)).await.unwrap();
        slowest = slowest.max(spread(owner, nodes).await);
    }
    slowest
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn busy_writers_do_not_delay_the_small_change_of_another_member() {
    let cases = [
        (5, 0, 1, 8, 1, 10),
        (12, 3, 3, 8, 1, 1),
        (5, 0, 2, 2000, 1, 1),
        (4, 0, 2, 512_000, 300, 1),
    ];
    let mut delays = Vec::new();
    for (size, zones, writers, bytes, interval, pause) in cases {
        let (_cluster, nodes) = quiet_cluster(1, size, zones).await;
        nodes[..writers].iter().for_each(|node| keep_writing(node, bytes, MILLISECOND * interval));
        delays.push(slowest_change(&nodes, 2000, 5, SECOND * pause).await);
        join_all(nodes.iter().map(TestNode::shutdown)).await;
    }
    assert!(delays.iter().all(|delay| *delay <= 100 * MILLISECOND), "{delays:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lost_hosts_do_not_delay_a_change_among_the_survivors() {
    let mut delays = Vec::new();
    for (size, lost, bytes) in [(12, 5, 2000), (12, 5, 60_000), (24, 10, 2000)] {
        for seed in 0..8 {
            let (cluster, nodes) = quiet_cluster(seed, size, 0).await;
            let (gone, rest) = nodes.split_at(lost);
            for node in gone {
                node.set_state("routes", noise(1, 2000)).await.unwrap();
            }
            // The notices are on their way, and the pulls will get no answer.
            sleep(MILLISECOND).await;
            let addrs = |nodes: &[TestNode]| nodes.iter().map(TestNode::addr).collect::<Vec<_>>();
            cluster.network().partition(&addrs(gone), &addrs(rest));
            sleep(SECOND).await;
            delays.push(slowest_change(rest, bytes, 12, SECOND).await);
            join_all(nodes.iter().map(TestNode::shutdown)).await;
        }
    }
    assert!(delays.iter().all(|delay| *delay <= SECOND), "{delays:?}");
}

#[tokio::test(start_paused = true)]
async fn a_joiner_beside_busy_writers_gets_small_maps_first_and_settles_with_all() {
    let (cluster, nodes) = quiet_cluster(1, 4, 0).await;
    nodes[..2].iter().for_each(|node| keep_writing(node, 576_000, 500 * MILLISECOND));
    nodes[2].update_state(batch(1, 960_000)).await.unwrap();
    nodes[3].set_state("ready", "").await.unwrap();
    sleep(SECOND).await;
    for number in 0..4 {
        cluster.network().set_link(addr(number), addr(4), link(20));
        cluster.network().set_link(addr(4), addr(number), link(20));
    }
    let joiner = [cluster.start_and_join(4, builder(4)).await];
    let delay = spread(&nodes[3], &joiner).await;
    assert!(delay < 300 * MILLISECOND, "{delay:?}");
    joiner[0].wait_until_settled(20 * SECOND).await.unwrap();
    assert!(nodes.iter().all(|owner| !joiner[0].member_state(owner.name()).is_empty()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn concurrent_joiners_settle_only_with_the_maps_of_their_seed() {
    let mut premature = 0;
    for seed in 0..3 {
        let (cluster, nodes) = quiet_cluster(seed, 10, 0).await;
        for node in &nodes {
            node.update_state(batch(1, 960_000)).await.unwrap();
        }
        sleep(5 * SECOND).await;
        cluster.network().set_default_link(link(20));
        sleep(10 * SECOND).await;
        let join = async |number: usize| {
            sleep(50 * MILLISECOND * (number - 10) as u32).await;
            let node = cluster.start_at(addr(number), builder(number)).await;
            node.set_state("phase", "starting").await.unwrap();
            node.join(addr(0)).await.unwrap();
            node.wait_until_settled(60 * SECOND).await.unwrap();
            let is_premature = nodes.iter().any(|owner| node.member_state(owner.name()).is_empty());
            (node, is_premature)
        };
        premature += join_all((10..20).map(join))
            .await
            .iter()
            .filter(|(_, is_premature)| *is_premature)
            .count();
    }
    assert_eq!(premature, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_above_the_total_limit_is_unhealthy_until_the_maps_fit() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for number in 0..6 {
        let mut config = Config::lan(format!("n{number}"));
        config.protocol.max_member_state_bytes = 130_000;
        let node = cluster.start_at(addr(number), Builder::new(config)).await;
        node.update_state(batch(1, 64_000)).await.unwrap();
        node.join(addr(0)).await.unwrap();
        nodes.push(node);
    }
    sleep(20 * SECOND).await;
    for node in &nodes {
        let waited = 5 * SECOND;
        assert_eq!(node.wait_until_settled(waited).await, Err(WaitError::StateMissing { waited }));
        let health = node.health().await.unwrap();
        assert!(!health.is_healthy(), "{health}");
        assert!(health.to_string().contains("`max_member_state_bytes`"), "{health}");
    }
    sleep(40 * SECOND).await;
    for node in &nodes {
        let health = node.health().await.unwrap();
        assert!(health.to_string().contains("the maps of 2 members"), "{health}");
    }
    for node in &nodes[..2] {
        node.leave(5 * SECOND).await.unwrap();
    }
    sleep(20 * SECOND).await;
    for node in &nodes[2..] {
        assert_eq!(spread(node, &nodes[2..]).await, Duration::ZERO);
        assert!(node.health().await.unwrap().is_healthy());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_get_a_map_is_unhealthy_within_a_minute() {
    let (cluster, nodes) = quiet_cluster(1, 4, 0).await;
    for number in 0..3 {
        let blocked = LinkConfig { streams_ok: false, ..link(1) };
        cluster.network().set_link(addr(number), addr(3), blocked);
        cluster.network().set_link(addr(3), addr(number), blocked);
    }
    nodes[0].update_state(batch(1, 2000)).await.unwrap();
    sleep(60 * SECOND).await;
    let health = nodes[3].health().await.unwrap();
    assert!(!health.is_healthy() && health.to_string().contains("the map of n0"), "{health}");
    let waited = 5 * SECOND;
    assert_eq!(nodes[3].wait_until_settled(waited).await, Err(WaitError::StateMissing { waited }));
    for node in &nodes[..3] {
        assert!(node.health().await.unwrap().is_healthy());
    }
    for number in 0..3 {
        cluster.network().set_link(addr(number), addr(3), link(1));
        cluster.network().set_link(addr(3), addr(number), link(1));
    }
    spread(&nodes[0], &nodes).await;
    assert!(nodes[3].health().await.unwrap().is_healthy());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_nodes_behind_a_firewall_for_streams_report_a_missing_map() {
    let (cluster, nodes) = quiet_cluster(1, 30, 0).await;
    for (near, far) in (0..4).flat_map(|near| (4..30).map(move |far| (near, far))) {
        cluster.network().set_link(
            addr(near),
            addr(far),
            LinkConfig { streams_ok: false, ..link(1) },
        );
    }
    nodes[0].update_state(batch(1, 2000)).await.unwrap();
    sleep(60 * SECOND).await;
    for (number, node) in nodes.iter().enumerate() {
        let health = node.health().await.unwrap();
        assert_eq!(
            health.to_string().contains("the map of n0"),
            number >= 4,
            "n{number}: {health}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_change_spreads_over_streams_alone_while_half_of_the_members_are_cut_off() {
    let (cluster, nodes) = quiet_cluster(1, 28, 2).await;
    let near: Vec<_> = nodes.iter().step_by(2).cloned().collect();
    near[0].set_state("ready", "").await.unwrap();
    spread(&near[0], &nodes).await;
    for (from, to) in (0..28).flat_map(|from| (0..28).map(move |to| (from, to))) {
        let link = LinkConfig { packets_ok: false, streams_ok: from % 2 == to % 2, ..link(1) };
        cluster.network().set_link(addr(from), addr(to), link);
    }
    let delay = slowest_change(&near, 2000, 2, 20 * SECOND).await;
    assert!(delay < 20 * SECOND, "{delay:?}");
}

async fn sees_a_value(mut watch: StateWatch) -> bool {
    while let Ok(Some(changes)) = timeout(10 * SECOND, watch.next()).await {
        if changes.iter().any(|change| change.value.is_some()) {
            return true;
        }
    }
    false
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leave_delivers_the_last_change_to_all_watchers() {
    let mut missed = Vec::new();
    let cases = [(5, 0, 1, 1), (12, 3, 2000, 1), (12, 0, 512_000, 20), (40, 0, 2000, 1)];
    for (size, zones, bytes, delay) in cases {
        let (cluster, nodes) = quiet_cluster(1, size, zones).await;
        cluster.network().set_default_link(link(delay));
        let watchers = nodes[1..].iter().map(|node| sees_a_value(node.watch_state("k")));
        let write = async {
            nodes[0].set_state("earlier", "").await.unwrap();
            nodes[0].update_state(batch(1, bytes)).await.unwrap();
            nodes[0].leave(10 * SECOND).await.unwrap();
            nodes[0].shutdown().await;
        };
        let (seen, ()) = tokio::join!(join_all(watchers), write);
        missed.push(seen.iter().filter(|has_seen| !**has_seen).count());
    }
    assert_eq!(missed, [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_member_and_further_writes_do_not_make_a_leave_miss_its_timeout() {
    for limit in [SECOND, 60 * SECOND] {
        let (cluster, nodes) = quiet_cluster(1, 5, 0).await;
        cluster.network().partition(&[addr(4)], &[0, 1, 2, 3].map(addr));
        keep_writing(&nodes[0], 8, MILLISECOND);
        sleep(10 * MILLISECOND).await;
        let began = Instant::now();
        nodes[0].leave(limit).await.unwrap();
        assert!(began.elapsed() < limit.min(2 * SECOND), "{:?}", began.elapsed());
        nodes[0].shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn large_comparisons_run_less_often_while_members_write() {
    let cluster = Cluster::in_memory(1);
    cluster.network().set_default_link(link(75));
    let mut nodes = Vec::new();
    for number in 0..30 {
        // With these names, a comparison is as large as among 300 members.
        let config = Config::wan(format!("{number:0>250}"));
        let node = cluster.start_and_join(number, Builder::new(config)).await;
        node.set_state("ready", "yes").await.unwrap();
        nodes.push(node);
    }
    keep_writing(&nodes[0], 8, SECOND / 5);
    sleep(40 * SECOND).await;

    let pulls = async || {
        let stats = join_all(nodes.iter().map(TestNode::stats)).await;
        stats.into_iter().map(|stats| stats.unwrap().member_state_pulls).sum::<u64>()
    };
    let before = pulls().await;
    sleep(30 * SECOND).await;
    let count = pulls().await - before;
    assert!(count <= 45, "30 nodes have pulled {count} times");

    // A missed change is still fetched: later during the writes, and soon after their end.
    let others: Vec<_> = (0..29).map(addr).collect();
    for (value, seconds) in [("busy", 60), ("quiet", 20)] {
        cluster.network().partition(&others, &[addr(29)]);
        nodes[1].set_state("ready", value).await.unwrap();
        sleep(3 * SECOND).await;
        cluster.network().heal();
        if value == "quiet" {
            nodes[0].shutdown().await;
        }

        sleep(seconds * SECOND).await;
        let name = nodes[1].name();
        assert_eq!(nodes[29].member_state(name), nodes[1].member_state(name), "{value}");
    }
}
