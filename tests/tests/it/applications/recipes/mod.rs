//! The manual's page of recipes, in virtual time.
#![allow(unreachable_pub, reason = "the manual shows the modules as parts of an application")]

#[allow(clippy::print_stderr, reason = "the recipe needs no crate for its log")]
mod api_seeds;
mod expiring_keys;
mod oldest_member;
mod second_node;
mod stored_peers;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use memberlist::{Builder, Config, Encryption, SeedError};
use memberlist_tests::cluster::{addr, builder, with_reader};
use memberlist_tests::keys::{held, key};
use memberlist_tests::{Cluster, TestNode};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::expiring_keys::ExpiringKeys;
use self::oldest_member::{announce_start, oldest};
use self::second_node::second_config;
use self::stored_peers::{load_peers, store_peers};
use super::distance::Over;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_manual_shows_the_tested_recipes() {
    let page = include_str!("../../../../../memberlist/src/guide/recipes.md");
    let blocks = page.split("```rust\n").skip(1);
    let shown: Vec<_> = blocks.map(|block| block.split("```").next().unwrap()).collect();
    let tested = [
        include_str!("api_seeds.rs"),
        include_str!("stored_peers.rs"),
        include_str!("expiring_keys.rs"),
        include_str!("oldest_member.rs"),
    ];
    assert_eq!(shown, tested);

    let page = include_str!("../../../../../memberlist/src/guide/transports.md");
    assert!(page.contains(include_str!("second_node.rs")));
}

/// Starts a node without a call of `join`.
async fn start_alone(
    cluster: &Cluster,
    number: usize,
    change: impl FnOnce(&mut Config),
) -> TestNode {
    let mut builder = builder(number);
    change(builder.config());
    cluster.start_at(addr(number), builder).await
}

fn counts(nodes: &[TestNode]) -> Vec<usize> {
    nodes.iter().map(TestNode::member_count).collect()
}

#[derive(Clone)]
enum Answer {
    Instances(Vec<usize>),
    Error,
    Silence,
}

/// A mock of a cloud's API.
#[derive(Clone)]
struct Api(Arc<Mutex<Answer>>);

impl Api {
    fn new(answer: Answer) -> Self {
        Self(Arc::new(Mutex::new(answer)))
    }

    fn set(&self, answer: Answer) {
        *self.0.lock().unwrap() = answer;
    }

    async fn list(self) -> io::Result<BTreeSet<SocketAddr>> {
        let answer = self.0.lock().unwrap().clone();
        match answer {
            Answer::Instances(numbers) => Ok(numbers.into_iter().map(addr).collect()),
            Answer::Error => Err(io::Error::other("status 503")),
            Answer::Silence => std::future::pending().await,
        }
    }

    fn supply(&self, node: &TestNode) -> JoinHandle<Result<(), SeedError>> {
        let api = self.clone();
        tokio::spawn(api_seeds::follow_api(node.clone(), move || api.clone().list()))
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_form_a_cluster_when_the_api_recovers() {
    for failure in [Answer::Error, Answer::Silence, Answer::Instances(Vec::new())] {
        let cluster = Cluster::in_memory(1);
        let api = Api::new(failure);
        let mut nodes = Vec::new();
        for number in 0..8 {
            nodes.push(start_alone(&cluster, number, |_| {}).await);
        }
        let tasks: Vec<_> = nodes.iter().map(|node| api.supply(node)).collect();
        sleep(SECOND * 60).await;
        assert_eq!(counts(&nodes), [1; 8]);

        api.set(Answer::Instances((0..8).collect()));
        sleep(SECOND * 30).await;
        assert_eq!(counts(&nodes), [8; 8]);
        assert_eq!(nodes[7].seed_results().await.unwrap().len(), 5);

        for (node, task) in nodes.iter().zip(tasks) {
            node.shutdown().await;
            task.await.unwrap().unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_finds_its_region_while_the_others_are_unreachable() {
    let cluster = Cluster::in_memory(1);
    let api = Api::new(Answer::Instances((0..9).collect()));
    let mut nodes = Vec::new();
    for number in 6..9 {
        nodes.push(start_alone(&cluster, number, |_| {}).await);
    }
    let _tasks: Vec<_> = nodes.iter().map(|node| api.supply(node)).collect();
    sleep(SECOND * 30).await;
    assert_eq!(counts(&nodes), [3; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_its_seeds_while_the_api_fails() {
    for failure in [Answer::Error, Answer::Silence, Answer::Instances(Vec::new())] {
        let cluster = Cluster::in_memory(1);
        let api = Api::new(Answer::Instances(vec![0, 1]));
        let node = start_alone(&cluster, 1, |_| {}).await;
        api.supply(&node);
        sleep(SECOND).await;
        api.set(failure);
        sleep(SECOND * 60).await;

        let _seed = start_alone(&cluster, 0, |_| {}).await;
        sleep(SECOND * 60).await;
        assert_eq!(node.member_count(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_changed_list_causes_a_join() {
    let cluster = Cluster::in_memory(1);
    let api = Api::new(Answer::Instances(vec![0]));
    let _first = start_alone(&cluster, 0, |_| {}).await;
    // Without seed checks, a node that has members joins only at a call of `set_seeds`.
    let node = start_alone(&cluster, 9, |config| config.seed_check_interval = Duration::ZERO).await;
    api.supply(&node);
    sleep(SECOND).await;
    assert_eq!(node.member_count(), 2);

    api.set(Answer::Instances(vec![0, 1]));
    sleep(SECOND * 60).await;
    let _late = start_alone(&cluster, 1, |_| {}).await;
    sleep(SECOND * 60).await;
    assert_eq!(node.member_count(), 2);

    api.set(Answer::Instances(vec![1]));
    sleep(SECOND * 16).await;
    assert_eq!(node.member_count(), 3);
}

/// Starts `n3` with `n0` and the stored peers as its seeds. It has a new address, so that no
/// reconnect finds it.
async fn restart_with_file(cluster: &Cluster, path: &Path) -> TestNode {
    let add_seeds = |config: &mut Config| {
        config.name = "n3".into();
        config.seeds = vec![addr(0).to_string()];
        config.seeds.extend(load_peers(path));
    };
    start_alone(cluster, 9, add_seeds).await
}

#[tokio::test(start_paused = true)]
async fn a_node_returns_through_stored_peers_when_its_seed_is_gone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("peers");
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(4).await;
    sleep(SECOND * 5).await;
    store_peers(&nodes[3], &path).unwrap();
    assert_eq!(load_peers(&path), [0, 1, 2].map(|number| addr(number).to_string()));

    cluster.network().vanish(addr(0));
    cluster.network().crash(addr(3));
    sleep(SECOND * 60).await;
    let alone = restart_with_file(&cluster, &directory.path().join("missing")).await;
    sleep(SECOND * 60).await;
    assert_eq!(alone.member_count(), 1);
    store_peers(&alone, &path).unwrap();
    alone.shutdown().await;

    let restarted = restart_with_file(&cluster, &path).await;
    sleep(SECOND * 15).await;
    assert_eq!(restarted.member_count(), 3);
    assert_eq!(counts(&nodes[1..3]), [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_gives_its_valid_lines_and_never_prevents_a_start() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("peers");
    let files: [(&[u8], &[&str]); 4] = [
        (b"", &[]),
        (b"\0\0\0\xff\xfe", &[]),
        (
            b"\xef\xbb\xbf10.0.0.2:7946\r\n [fd00::1]:7946 \r\n",
            &["10.0.0.2:7946", "[fd00::1]:7946"],
        ),
        (b"/\n\xff\n\n10.0.0.2:7946\n10.0.0.3:99999\n10.0.", &["10.0.0.2:7946"]),
    ];
    for (content, peers) in files {
        fs::write(&path, content).unwrap();
        assert_eq!(load_peers(&path), peers);

        let cluster = Cluster::in_memory(1);
        let _seed = start_alone(&cluster, 0, |_| {}).await;
        let node = restart_with_file(&cluster, &path).await;
        sleep(SECOND * 15).await;
        assert_eq!(node.member_count(), 2);
        store_peers(&node, &path).unwrap();
        assert_eq!(load_peers(&path), [addr(0).to_string()]);
        assert!(store_peers(&node, &directory.path().join("missing/peers")).is_err());
    }
}

fn has_key(reader: &TestNode, key: &str) -> bool {
    reader.member_state("n0").contains_key(key)
}

#[tokio::test(start_paused = true)]
async fn a_key_expires_at_all_members_unless_it_is_renewed() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    let keys = ExpiringKeys::start(nodes[0].clone());
    nodes[0].set_state("permanent", "").await.unwrap();
    keys.set("once", "1", SECOND * 10).await.unwrap();
    keys.set("renewed", "1", SECOND * 10).await.unwrap();
    assert!(keys.set("", "an invalid key", SECOND).await.is_err());
    let assert_keys = |expected: [bool; 3]| {
        for node in &nodes {
            assert_eq!(["once", "renewed", "permanent"].map(|key| has_key(node, key)), expected);
        }
    };

    sleep(SECOND * 9).await;
    assert_keys([true, true, true]);
    keys.set("renewed", "2", SECOND * 10).await.unwrap();
    sleep(SECOND * 3).await;
    assert_keys([false, true, true]);
    sleep(SECOND * 9).await;
    assert_keys([false, false, true]);

    nodes[0].shutdown().await;
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&keys), 1, "the task has ended");
}

#[tokio::test(start_paused = true)]
async fn a_key_outlives_its_deadline_until_its_unreachable_owner_is_declared_dead() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    let keys = ExpiringKeys::start(nodes[0].clone());
    sleep(SECOND * 5).await;
    keys.set("load", "7", SECOND).await.unwrap();
    sleep(SECOND / 2).await;
    cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
    sleep(SECOND * 2).await;
    assert!(!has_key(&nodes[0], "load") && has_key(&nodes[1], "load"));
    sleep(SECOND * 30).await;
    assert!(!has_key(&nodes[1], "load"));

    cluster.network().heal();
    sleep(SECOND * 60).await;
    assert_eq!(counts(&nodes), [3; 3]);
    assert!(!has_key(&nodes[1], "load"));
}

/// Starts a node whose clock shows this second. Its seeds are `n0` and `n1`.
async fn start_with_clock(cluster: &Cluster, number: usize, clock_s: u32) -> TestNode {
    let configure = |config: &mut Config| {
        config.seeds = vec![addr(0).to_string(), addr(1).to_string()];
        announce_start(config, UNIX_EPOCH + SECOND * clock_s);
    };
    let node = start_alone(cluster, number, configure).await;
    sleep(SECOND * 5).await;
    node
}

/// Starts five nodes, of which `n2` is the oldest. `n3` and `n4` follow with equal start times.
async fn aged_cluster(cluster: &Cluster) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (number, clock_s) in (0..).zip([1020, 1010, 990, 1000, 1000]) {
        nodes.push(start_with_clock(cluster, number, clock_s).await);
    }
    nodes
}

fn oldest_names(nodes: &[TestNode]) -> Vec<String> {
    nodes.iter().map(|node| oldest(node).unwrap().name().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_new_member_becomes_the_oldest_only_if_its_clock_is_behind() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = aged_cluster(&cluster).await;
    nodes.push(start_with_clock(&cluster, 5, 1030).await);
    nodes.push(start_alone(&cluster, 6, |config| config.seeds = vec![addr(0).to_string()]).await);
    sleep(SECOND * 5).await;
    assert_eq!(oldest_names(&nodes), ["n2"; 7]);

    nodes.push(start_with_clock(&cluster, 7, 900).await);
    assert_eq!(oldest_names(&nodes), ["n7"; 8]);
}

#[tokio::test(start_paused = true)]
async fn the_oldest_member_loses_its_role_in_a_quick_restart() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = aged_cluster(&cluster).await;
    let mut watch = nodes[0].watch_members();
    watch.changed().await.unwrap();
    cluster.network().crash(addr(2));
    nodes[2] = start_with_clock(&cluster, 2, 1030).await;
    assert_eq!(oldest_names(&nodes), ["n3"; 5]);
    assert!(tokio::time::timeout(SECOND, watch.changed()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn each_side_of_a_partition_has_an_oldest_member_until_the_heal() {
    let cluster = Cluster::in_memory(1);
    let nodes = aged_cluster(&cluster).await;
    cluster.network().partition(&[0, 1, 2].map(addr), &[3, 4].map(addr));
    sleep(SECOND * 120).await;
    assert_eq!(oldest_names(&nodes), ["n2", "n2", "n2", "n3", "n3"]);

    cluster.network().heal();
    sleep(SECOND * 60).await;
    assert_eq!(oldest_names(&nodes), ["n2"; 5]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_node_on_another_transport_leaves_the_old_cluster_alone() {
    // With a schedule, a new label alone gives the node a private keyring.
    for rotate_every in [Some(86_400 * SECOND), None] {
        rotate_only_the_second_cluster(rotate_every).await;
    }
}

async fn rotate_only_the_second_cluster(rotate_every: Option<Duration>) {
    let cluster = Cluster::in_memory(1);
    let mut old = Vec::new();
    let mut new = Vec::new();
    for number in 0..3 {
        let mut encryption = Encryption::from_join_key(key(1));
        encryption.rotate_every = rotate_every;
        let mut config = Config::lan(format!("n{number}"));
        config.label = "blue".into();
        config.metrics.labels = vec![("cluster".into(), "blue".into())];
        config.seeds = vec![addr(0).to_string()];
        config.encryption = Some(encryption);

        let second = second_config(&config, key(1), vec![addr(10).to_string()]);
        assert_ne!(second.label, config.label);
        assert!(second.metrics.labels.contains(&("cluster".into(), second.label.clone())));
        old.push(cluster.start_at(addr(number), with_reader(config)).await);
        let transport = Over::Quic.bind(&cluster, 10 + number);
        new.push(cluster.start_over(transport, Builder::new(second)).await);
    }
    sleep(300 * SECOND).await;

    let before = held(&old[0]);
    new[0].keys().unwrap().rotate().await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(held(&old[0]), before);
    assert_ne!(held(&new[0]), before);
    assert_eq!([counts(&old), counts(&new)], [[3; 3]; 2]);
    for node in &old[1..] {
        node.send_reliable("n0", "hello").await.unwrap();
    }
}
