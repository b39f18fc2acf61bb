//! Whole nodes on the in-memory network, whose process freezes or crashes, or whose host vanishes.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::memory::{MemoryNetwork, MemoryTransport};
use memberlist::{Config, Memberlist, NodeState};
use memberlist_tests::{agree, until};
use tokio::time::{Instant, sleep};

type Node = Memberlist<MemoryTransport>;

const SECOND: Duration = Duration::from_secs(1);

fn addr(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7946).into()
}

async fn start(network: &MemoryNetwork, name: &str, host: u8) -> Node {
    let mut config = Config::lan(name);
    config.seeds = vec![addr(0).to_string()];
    Memberlist::start(network.bind(addr(host)).unwrap(), config).await.unwrap()
}

/// Starts five nodes, and lets them open their idle streams.
async fn five() -> (MemoryNetwork, Vec<Node>) {
    let network = MemoryNetwork::new(1);
    network.set_shows_crashes(true);
    let mut nodes = Vec::new();
    for host in 0..5 {
        nodes.push(start(&network, &format!("n{host}"), host).await);
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    sleep(10 * SECOND).await;
    (network, nodes)
}

/// Returns the time until the first four nodes list the fifth as dead, and whether one has evidence of a crash.
async fn death_of_the_last(nodes: &[Node]) -> (Duration, bool) {
    let began = Instant::now();
    let records = || nodes[..4].iter().map(|node| node.member("n4").unwrap());
    until("n4 is dead", || records().all(|member| member.state == NodeState::Dead)).await;
    (began.elapsed(), records().any(|member| member.death.unwrap().evidence.is_some()))
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_detected_within_a_second() {
    let (network, nodes) = five().await;
    network.crash(addr(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took < SECOND && has_evidence, "{took:?}");
    assert!(nodes[4].stats().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lost_host_needs_a_suspicion_and_its_address_can_pass_to_another_node() {
    let (network, mut nodes) = five().await;
    network.vanish(addr(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took > 4 * SECOND && !has_evidence, "{took:?}");
    assert!(nodes[4].stats().await.is_err());
    nodes[4] = start(&network, "successor", 4).await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn a_frozen_node_is_declared_dead_and_returns_without_suspecting_others() {
    let (network, nodes) = five().await;
    let before = nodes[4].stats().await.unwrap();
    network.freeze(addr(4));
    let (took, has_evidence) = death_of_the_last(&nodes).await;
    assert!(took > 4 * SECOND && !has_evidence, "{took:?}");
    network.thaw(addr(4));
    let after = nodes[4].stats().await.unwrap();
    assert!(after.probes <= before.probes + 2, "{} probes", after.probes - before.probes);
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    let after = nodes[4].stats().await.unwrap();
    assert_eq!((after.stalls, after.suspicions), (1, 0));
}
