//! Whole nodes on the in-memory network, whose process freezes or crashes, or whose host vanishes.

use std::time::Duration;

use memberlist::{Builder, Config, NodeState};
use memberlist_tests::cluster::host;
use memberlist_tests::{Cluster, TestNode, agree, until};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

async fn start_with_seed(cluster: &Cluster, name: &str, number: u8) -> TestNode {
    let mut config = Config::lan(name);
    config.seeds = vec![host(0).to_string()];
    cluster.start_at(host(number), Builder::new(config)).await
}

/// Starts five nodes, and lets them open their idle streams.
async fn five() -> (Cluster, Vec<TestNode>) {
    let cluster = Cluster::in_memory(1);
    cluster.network().set_shows_crashes(true);
    let mut nodes = Vec::new();
    for number in 0..5 {
        nodes.push(start_with_seed(&cluster, &format!("n{number}"), number).await);
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    sleep(10 * SECOND).await;
    (cluster, nodes)
}

/// Returns the time until the first four nodes list the fifth as dead, and whether one has evidence
/// of a crash.
async fn death_of_the_last(nodes: &[TestNode]) -> (Duration, bool) {
    let began = Instant::now();
    let records = || nodes[..4].iter().map(|node| node.member("n4").unwrap());
    until("n4 is dead", || records().all(|member| member.state == NodeState::Dead)).await;
    (began.elapsed(), records().any(|member| member.death.unwrap().evidence.is_some()))
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_detected_within_a_second() {
    let (cluster, nodes) = five().await;
    cluster.network().crash(host(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took < SECOND && has_evidence, "{took:?}");
    assert!(nodes[4].stats().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lost_host_needs_a_suspicion_and_its_address_can_pass_to_another_node() {
    let (cluster, mut nodes) = five().await;
    cluster.network().vanish(host(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took > 4 * SECOND && !has_evidence, "{took:?}");
    assert!(nodes[4].stats().await.is_err());
    nodes[4] = start_with_seed(&cluster, "successor", 4).await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_is_declared_dead_and_returns_without_suspecting_others() {
    let (cluster, nodes) = five().await;
    let before = nodes[4].stats().await.unwrap();
    cluster.network().freeze(host(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took > 4 * SECOND && !has_evidence, "{took:?}");
    cluster.network().thaw(host(4));
    let after = nodes[4].stats().await.unwrap();
    assert!(after.probes <= before.probes + 2, "{} probes", after.probes - before.probes);
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    let after = nodes[4].stats().await.unwrap();
    assert_eq!((after.stalls, after.suspicions), (1, 0));
}
