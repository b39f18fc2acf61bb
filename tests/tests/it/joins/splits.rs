//! Seed checks merge clusters that share seeds, and no others. The nodes have default settings.

use std::time::Duration;

use memberlist::{Builder, Config, NodeState};
use memberlist_tests::cluster::{addr_on_one_host as addr, state};
use memberlist_tests::{Cluster, MAX_WAIT, Setup, TestNode, agree};
use tokio::time::sleep;

const FORMATS: [Setup; 3] = [Setup::Memory, Setup::Hashicorp, Setup::Mixed];
/// The time after which seed checks are rare, and members that are gone have been reaped.
const LONG: Duration = Duration::from_secs(120);

fn config(name: &str, seeds: &[u16]) -> Config {
    let mut config = Config::lan(name);
    config.seeds = seeds.iter().map(|i| addr(*i).to_string()).collect();
    config
}

async fn start(cluster: &Cluster, i: u16, seeds: &[u16]) -> TestNode {
    cluster.start_at(addr(i), Builder::new(config(&format!("n{i}"), seeds))).await
}

/// Starts three nodes whose only seed is the first one.
async fn three(cluster: &Cluster) -> [TestNode; 3] {
    let nodes = [
        start(cluster, 0, &[0]).await,
        start(cluster, 1, &[0]).await,
        start(cluster, 2, &[0]).await,
    ];
    agree(&nodes.each_ref()).await;
    nodes
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_that_start_during_a_partition_merge_unless_checks_are_disabled() {
    for (setup, is_enabled) in
        FORMATS.map(|setup| (setup, true)).into_iter().chain([(Setup::Memory, false)])
    {
        let cluster = Cluster::new(setup);
        cluster.rules().partition(&[0, 1].map(addr), &[2, 3].map(addr));
        let mut nodes = Vec::new();
        for i in 0..4 {
            let mut config = config(&format!("n{i}"), &[0, 1, 2, 3]);
            config.seed_check_interval *= u32::from(is_enabled);
            nodes.push(cluster.start_at(addr(i), Builder::new(config)).await);
        }
        sleep(LONG).await;
        assert!(nodes.iter().all(|node| node.member_count() == 2));
        cluster.rules().heal();
        sleep(Duration::from_secs(60)).await;
        assert!(
            nodes.iter().all(|node| node.member_count() == if is_enabled { 4 } else { 2 }),
            "{setup:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_survivor_of_many_members_finds_a_new_seed() {
    let cluster = Cluster::new(Setup::Memory);
    // Each node also has a seed at which no process runs yet.
    let mut nodes = Vec::new();
    for i in 0..40 {
        nodes.push(start(&cluster, i, &[0, 99]).await);
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    sleep(Duration::from_secs(30)).await;
    cluster.rules().partition(&(0..39).map(addr).collect::<Vec<_>>(), &[39, 99].map(addr));
    for node in &nodes[..39] {
        node.shutdown().await;
    }
    sleep(Duration::from_secs(10)).await;
    let _seed = start(&cluster, 99, &[]).await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(state(&nodes[39], "n99"), Some(NodeState::Alive));
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_left_returns_only_after_a_restart() {
    for setup in FORMATS {
        let cluster = Cluster::new(setup);
        let [seed, b, c] = three(&cluster).await;
        seed.leave(MAX_WAIT).await.unwrap();
        sleep(LONG).await;
        assert_eq!((state(&seed, "n0"), b.member_count()), (Some(NodeState::Left), 2));
        seed.shutdown().await;
        agree(&[&start(&cluster, 0, &[0]).await, &b, &c]).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn another_node_at_the_address_of_a_former_seed_stays_apart() {
    for setup in FORMATS {
        let cluster = Cluster::new(setup);
        let [seed, b, _c] = three(&cluster).await;
        seed.shutdown().await;
        let other = cluster.start_at(addr(0), Builder::new(config("other", &[]))).await;
        sleep(LONG * 5).await;
        assert_eq!([other.member_count(), b.member_count()], [1, 2], "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_is_replaced_under_another_name_merges_if_a_label_is_enforced() {
    for setup in FORMATS {
        let cluster = Cluster::new(setup);
        let start = async |i, name: &str| {
            let mut config = config(name, &[0]);
            config.label = "blue".parse().unwrap();
            cluster.start_at(addr(i), Builder::new(config)).await
        };
        let [seed, b, c] = [start(0, "old").await, start(1, "b").await, start(2, "c").await];
        agree(&[&seed, &b, &c]).await;
        seed.leave(MAX_WAIT).await.unwrap();
        sleep(LONG).await;
        assert_eq!((state(&seed, "old"), b.member_count()), (Some(NodeState::Left), 2));
        seed.shutdown().await;
        let new = start(0, "new").await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!([&new, &b, &c].map(|node| node.member_count()), [3; 3], "{setup:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn set_seeds_replaces_the_list() {
    let cluster = Cluster::new(Setup::Memory);
    let [a, b, c] = three(&cluster).await;
    b.set_seeds(addr(3)).unwrap();
    b.set_seeds(addr(4)).unwrap();
    b.set_seeds(["10.0.0.1:7003", "[::1"]).unwrap_err();
    assert_eq!(b.seed_results().await.unwrap()[0].seed, addr(4).to_string());
    let replaced = start(&cluster, 3, &[]).await;
    agree(&[&a, &b, &c, &start(&cluster, 4, &[]).await]).await;
    sleep(LONG).await;
    assert_eq!(replaced.member_count(), 1);
    b.set_seeds([""; 0]).unwrap();
    assert!(b.seed_results().await.unwrap().is_empty());
}
