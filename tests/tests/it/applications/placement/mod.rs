//! The owners of keys, and the programs of the manual that build on them, in virtual time.

#[allow(unreachable_pub, clippy::print_stderr, reason = "the file is an example")]
#[path = "../../../../../examples/replicas/cache.rs"]
mod cache;
mod programs;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use memberlist::{Member, Placement};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn names(members: &[Member]) -> Vec<&str> {
    members.iter().map(Member::name).collect()
}

fn keys() -> impl Iterator<Item = String> {
    (0..300).map(|key| format!("key/{key}"))
}

async fn set_ready(nodes: &[TestNode]) {
    for node in nodes {
        node.set_state("ready", "").await.unwrap();
    }
    sleep(SECOND * 2).await;
}

/// Cuts a member off for `down`, and then connects it for `up`.
async fn flap(cluster: &Cluster, nodes: &[TestNode], sick: usize, down: Duration, up: Duration) {
    let others: Vec<_> = nodes.iter().map(TestNode::addr).filter(|it| *it != addr(sick)).collect();
    cluster.network().partition(&[addr(sick)], &others);
    sleep(down).await;
    cluster.network().heal();
    sleep(up).await;
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_shutdown_ends_when_the_port_is_free() {
    let cluster = Cluster::in_memory(1);
    let node = cluster.start_and_join(0, builder(0)).await;
    node.leave(SECOND).await.unwrap();
    assert!(timeout(SECOND * 60, node.wait_for_shutdown()).await.is_err());
    let waiting = async {
        node.wait_for_shutdown().await;
        assert!(cluster.network().bind(addr(0)).is_ok());
        assert_eq!(node.watch_state("").next().now_or_never(), Some(Some(vec![])));
    };
    timeout(SECOND, async { tokio::join!(waiting, node.shutdown()) }).await.unwrap();
    timeout(SECOND, node.wait_for_shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn owners_are_distinct_equal_at_all_nodes_and_keep_their_order() {
    let nodes = Cluster::in_memory(1).numbered(6).await;
    assert_eq!(nodes[0].placement("ready").owners("key", 3), []);
    set_ready(&nodes[1..]).await;
    let before = nodes[0].placement("ready");
    assert_eq!(names(before.members()), ["n1", "n2", "n3", "n4", "n5"]);
    for key in keys() {
        let all = before.owners(&key, usize::MAX);
        assert_eq!(BTreeSet::from_iter(names(&all)).len(), 5);
        assert_eq!(all[0], nodes[0].owner_of(&key, "ready").unwrap());
        for (n, node) in nodes.iter().enumerate() {
            assert_eq!(names(&node.placement("ready").owners(&key, n)), names(&all[..n]));
        }
        assert_eq!(before.owners_across_zones(&key, 3), all[..3]);
    }

    nodes[3].leave(SECOND * 5).await.unwrap();
    sleep(SECOND).await;
    let after = nodes[0].placement("ready");
    for key in keys() {
        let mut expected = before.owners(&key, 5);
        expected.retain(|owner| owner.name() != "n3");
        assert_eq!(names(&after.owners(&key, 5)), names(&expected));
    }
}

#[tokio::test(start_paused = true)]
async fn each_zone_is_taken_once_before_one_is_repeated() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for (number, zone) in (0..).zip(["a", "a", "a", "a", "b", "b", ""]) {
        let mut builder = builder(number);
        builder.config().protocol.zone = zone.to_owned();
        nodes.push(cluster.start_and_join(number, builder).await);
    }
    set_ready(&nodes).await;
    let placement = nodes[0].placement("ready");
    let zones = |owners: &[Member]| BTreeSet::from_iter(owners.iter().map(Member::zone)).len();
    for key in keys() {
        let all = placement.owners_across_zones(&key, 100);
        assert_eq!(BTreeSet::from_iter(names(&all)).len(), 7);
        assert_eq!([zones(&all[..3]), zones(&all[3..5]), zones(&all[5..])], [3, 2, 1]);
        assert_eq!(all[..1], placement.owners(&key, 1));
        assert_eq!(all[..4], placement.owners_across_zones(&key, 4));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn at_most_a_third_of_the_candidates_are_omitted() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(6).await;
    set_ready(&nodes).await;
    for sick in [4, 1, 3].repeat(3) {
        flap(&cluster, &nodes, sick, SECOND * 15, SECOND * 15).await;
    }
    for node in &nodes {
        let mut unsteady = node.members();
        unsteady.retain(|member| !member.is_steady());
        assert_eq!(names(&unsteady), ["n1", "n3", "n4"]);
        assert_eq!(names(node.placement("ready").members()), ["n0", "n2", "n4", "n5"]);
    }
    assert!(keys().any(|key| nodes[0].owner_of(key, "ready").unwrap().name() == "n1"));

    // The end of the mark causes no event, but the watch must report it.
    let mut watch = nodes[0].watch_placement("ready");
    let all_return = async { while watch.next().await.unwrap().members().len() < 6 {} };
    timeout(SECOND * 330, all_return).await.unwrap();
}

/// Returns how often the keys of a flapping member move in ten minutes, in the snapshots of another
/// member.
async fn moves_in_ten_minutes(down: u32, up: u32) -> usize {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(5).await;
    set_ready(&nodes).await;
    let has_keys = || names(nodes[0].placement("ready").members()).contains(&"n1");
    let mut samples = Vec::new();
    let sampling = async {
        for _ in 0..6000 {
            samples.push(has_keys());
            sleep(SECOND / 10).await;
        }
    };
    let flapping = async {
        loop {
            flap(&cluster, &nodes, 1, SECOND * down, SECOND * up).await;
        }
    };
    tokio::select! {
        biased;
        () = sampling => {}
        () = flapping => {}
    }
    samples.dedup();
    samples.len() - 1
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_keys_of_a_flapping_member_move_at_most_six_times_in_ten_minutes() {
    let rhythms =
        [(3, 10), (15, 15), (20, 40), (60, 60), (20, 120), (20, 140), (20, 170), (20, 260)];
    for (down, up) in rhythms {
        let moves = moves_in_ten_minutes(down, up).await;
        assert!((1..=6).contains(&moves), "{moves} moves with {down} s down and {up} s up");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_combines_a_burst_and_ignores_other_changes() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(4).await;
    let mut watch = nodes[0].watch_placement("ready");
    assert_eq!(watch.next().now_or_never().unwrap().unwrap().members(), []);

    let began = Instant::now();
    let writing = async {
        for node in &nodes {
            node.set_state("ready", "").await.unwrap();
            sleep(SECOND / 2).await;
        }
        for value in 0..50 {
            nodes[1].set_state("other", [value]).await.unwrap();
            sleep(SECOND / 10).await;
        }
    };
    let reading = async { (watch.next().await.unwrap(), began.elapsed()) };
    let ((placement, waited), ()) = tokio::join!(reading, writing);
    assert_eq!(placement.members().len(), 4);
    assert!((SECOND * 5 / 2..SECOND * 3).contains(&waited), "{waited:?}");

    nodes[0].delete_state("ready").await.unwrap();
    assert!(timeout(SECOND / 2, watch.next()).await.is_err());
    nodes[0].set_state("ready", "").await.unwrap();
    assert!(timeout(SECOND * 60, watch.next()).await.is_err());

    nodes[3].shutdown().await;
    let restarted = cluster.start_and_join(3, builder(3)).await;
    set_ready(std::slice::from_ref(&restarted)).await;
    let after = timeout(SECOND * 2, watch.next()).await.unwrap().unwrap();
    let run_id = |placement: &Placement| placement.members()[3].run_id();
    assert_ne!(run_id(&after), run_id(&placement));

    nodes[0].shutdown().await;
    assert!(watch.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn constant_churn_delays_a_snapshot_by_at_most_five_seconds() {
    let nodes = Cluster::in_memory(1).numbered(2).await;
    let mut watch = nodes[0].watch_placement("ready");
    watch.next().await.unwrap();
    nodes[0].set_state("ready", "").await.unwrap();
    let churning = nodes[1].clone();
    tokio::spawn(async move {
        loop {
            churning.set_state("ready", "").await.unwrap();
            sleep(SECOND / 3).await;
            churning.delete_state("ready").await.unwrap();
            sleep(SECOND / 3).await;
        }
    });
    let began = Instant::now();
    let placement = timeout(SECOND * 60, watch.next()).await.unwrap().unwrap();
    assert_eq!(began.elapsed(), SECOND * 5);
    assert_eq!(placement.members()[0].name(), "n0");
}
