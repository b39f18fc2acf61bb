//! Crash detection by idle streams.

use std::time::Duration;

use memberlist::{Config, NodeState};
use memberlist_tests::cluster::{addrs, until_state};
use memberlist_tests::{Cluster, Setup, TestNode, agree, until};

scenarios! {
    crashes: [
        a_crash_is_detected_before_a_suspicion_expires,
        a_partition_does_not_look_like_a_crash,
        the_wan_preset_detects_crashes,
    ],
}

/// Starts four nodes, and waits until each has an idle stream to each other one.
async fn watching(setup: Setup, change: impl Fn(&mut Config)) -> (Cluster, Vec<TestNode>) {
    let cluster = Cluster::new(match setup {
        Setup::Quic => Setup::QuicShowingCrashes,
        Setup::QuicWithKeys => Setup::QuicWithKeysShowingCrashes,
        other => other,
    });
    let nodes = cluster.joined_with(4, change).await;
    let is_watching = |node: &TestNode| node.transport().wrapper().idle_streams_made() >= 2 * 3;
    until("the idle streams are open", || nodes.iter().all(is_watching)).await;
    (cluster, nodes)
}

async fn a_crash_is_detected_before_a_suspicion_expires(setup: Setup) {
    let (_cluster, nodes) = watching(setup, |config| config.protocol.suspicion_mult = 1000).await;
    nodes[3].shutdown().await;
    let others: Vec<_> = nodes[..3].iter().collect();
    until_state(&others, "n3", NodeState::Dead).await;
    assert!(others.iter().any(|node| has_crash_evidence(node, "n3")));
    agree(&others).await;
}

async fn the_wan_preset_detects_crashes(setup: Setup) {
    let (_cluster, nodes) =
        watching(setup, |config| config.protocol = Config::wan("").protocol).await;
    nodes[3].shutdown().await;
    let others: Vec<_> = nodes[..3].iter().collect();
    until_state(&others, "n3", NodeState::Dead).await;
    assert!(others.iter().any(|node| has_crash_evidence(node, "n3")));
}

async fn a_partition_does_not_look_like_a_crash(setup: Setup) {
    let change =
        |config: &mut Config| config.protocol.reconnect_interval = Duration::from_millis(300);
    let (cluster, nodes) = watching(setup, change).await;
    let all: Vec<_> = nodes.iter().collect();
    cluster.rules().partition(&addrs(&all[..3]), &addrs(&all[3..]));
    until_state(&all[..3], "n3", NodeState::Dead).await;
    assert!(!all[..3].iter().any(|node| has_crash_evidence(node, "n3")));
    cluster.rules().heal();
    agree(&all).await;
}

fn has_crash_evidence(observer: &TestNode, name: &str) -> bool {
    observer.member(name).unwrap().death.unwrap().evidence.is_some()
}
