//! Partitions, and networks that lose a part of the traffic.

use std::time::Duration;

use memberlist::{Builder, Config, Event, NodeState};

use memberlist_tests::cluster::{addrs, state, until_state};
use memberlist_tests::wait::{agree, until, until_async};
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, Traffic, quick};

scenarios! {
    connections: [
        a_short_partition_causes_no_deaths,
        a_long_partition_heals,
    ],
    general: [
        a_partition_heals_after_the_members_are_reaped,
        indirect_probes_keep_a_member_alive,
        stream_probes_keep_a_member_alive,
        members_stay_alive_without_streams,
    ],
    exact_health: [
        a_node_that_receives_nothing_is_declared_dead,
    ],
}

/// Makes nodes reconnect to failed members after a short time.
fn reconnect_often(config: &mut Config) {
    config.protocol.reconnect_interval = Duration::from_millis(300);
}

/// The partition ends before the suspicions expire.
async fn a_short_partition_causes_no_deaths(setup: Setup) {
    let cluster = Cluster::new(setup);
    // Suspicions last longer than the partition, even on a busy machine.
    let nodes = cluster.joined_with(4, |config| config.protocol.suspicion_mult = 25).await;
    let all: Vec<_> = nodes.iter().collect();
    let log = EventLog::of(all[0]).await;
    cluster.rules().partition(&addrs(&all[..2]), &addrs(&all[2..]));
    let suspects = |at: &TestNode, names: [&str; 2]| {
        names.iter().any(|name| state(at, name) == Some(NodeState::Suspect))
    };
    until("each side suspects the other", || {
        suspects(all[0], ["n2", "n3"]) && suspects(all[2], ["n0", "n1"])
    })
    .await;
    assert!(cluster.rules().packets_lost() > 0 && cluster.rules().dials_held() > 0);
    cluster.rules().heal();
    agree(&all).await;
    // The log receives an event after the member list has changed.
    until("a suspicion is cleared", || log.count(|event| matches!(event, Event::Cleared(_))) > 0)
        .await;
    assert_eq!(log.gone(), [""; 0]);
}

/// Splits a cluster until each side has declared the other one dead or, with `until_reaped`, has
/// reaped it.
async fn long_partition(setup: Setup, change: impl Fn(&mut Config), until_reaped: bool) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined_with(5, change).await;
    let all: Vec<_> = nodes.iter().collect();
    let (one, other) = all.split_at(2);
    let logs = [EventLog::of(one[0]).await, EventLog::of(other[0]).await];
    cluster.rules().partition(&addrs(one), &addrs(other));
    let have_failed = |at: &TestNode, members: &[&TestNode]| {
        members.iter().all(|node| match state(at, node.name()) {
            Some(state) => state == NodeState::Dead && !until_reaped,
            None => until_reaped,
        })
    };
    until("each side has lost the other one", || {
        one.iter().all(|at| have_failed(at, other)) && other.iter().all(|at| have_failed(at, one))
    })
    .await;
    agree(one).await;
    agree(other).await;
    // So far, no node has lost a member of its own side. After the partition this can happen for a
    // moment: a late message of the other side declares the member dead, until the member refutes
    // it.
    for (log, own) in logs.iter().zip([one, other]) {
        let is_lost = |node: &&TestNode| log.gone().iter().any(|name| name == node.name());
        assert!(!own.iter().any(is_lost), "{:#?}", log.all());
    }
    cluster.rules().heal();
    agree(&all).await;
}

/// Each side has declared the other one dead. The nodes reconnect without a join.
async fn a_long_partition_heals(setup: Setup) {
    long_partition(setup, reconnect_often, false).await;
}

/// Each side has also reaped the members of the other one.
async fn a_partition_heals_after_the_members_are_reaped(setup: Setup) {
    let change = |config: &mut Config| {
        reconnect_often(config);
        config.protocol.gossip_to_the_dead_time = Duration::from_millis(200);
    };
    long_partition(setup, change, true).await;
}

/// One node cannot reach the member directly.
async fn indirect_probes_keep_a_member_alive(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined_with(4, |config| config.protocol.indirect_probes = 3).await;
    let all: Vec<_> = nodes.iter().collect();
    let logs = [EventLog::of(all[0]).await, EventLog::of(all[1]).await];
    cluster.rules().block_all(all[0].addr(), all[1].addr());
    until_async("indirect probes are answered", || async {
        all[0].stats().await.unwrap().probes_acked_indirect >= 3
    })
    .await;
    assert_eq!(all[0].stats().await.unwrap().probes_acked_stream, 0);
    assert!(logs.iter().all(|log| log.gone().is_empty()));
    cluster.rules().heal();
    agree(&all).await;
}

/// The node receives nothing from the others. It becomes degraded, and it causes no death of
/// another member.
async fn a_node_that_receives_nothing_is_declared_dead(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined_with(4, reconnect_often).await;
    let all: Vec<_> = nodes.iter().collect();
    let logs = [EventLog::of(all[0]).await, EventLog::of(all[1]).await];
    for node in &all[..3] {
        cluster.rules().block_all(node.addr(), all[3].addr());
    }
    until_state(&all[..3], "n3", NodeState::Dead).await;
    assert!(all[3].health_score() > 0);
    agree(&all[..3]).await;
    cluster.rules().heal();
    agree(&all).await;
    for log in &logs {
        assert!(log.gone().iter().all(|name| name == "n3"), "{:?}", log.texts());
    }
}

/// All packets between two nodes are lost. The nodes count the probes that a stream has answered.
async fn stream_probes_keep_a_member_alive(setup: Setup) {
    let cluster = Cluster::new(setup);
    // A refutation needs a packet, so no probe may fail. A stream has the rest of the interval
    // after the ping's timeout.
    let change = |config: &mut Config| config.protocol.probe_interval = Duration::from_secs(1);
    let nodes = cluster.joined_with(2, change).await;
    let log = EventLog::of(&nodes[0]).await;
    let (a, b) = (nodes[0].addr(), nodes[1].addr());
    cluster.rules().block(a, b, Traffic::Packets);
    cluster.rules().block(b, a, Traffic::Packets);
    until_async("stream probes are answered", || async {
        nodes[0].stats().await.unwrap().probes_acked_stream >= 4
    })
    .await;
    assert_eq!(log.gone(), [""; 0]);
    cluster.rules().heal();
    let before = nodes[0].stats().await.unwrap().probes_acked_direct;
    until_async("packets are answered again", || async {
        nodes[0].stats().await.unwrap().probes_acked_direct > before
    })
    .await;
    agree(&[&nodes[0], &nodes[1]]).await;
}

/// Exchanges of states fail, but packets still arrive.
async fn members_stay_alive_without_streams(setup: Setup) {
    let cluster = Cluster::new(setup);
    let start = |name| {
        let mut config = quick(name);
        config.protocol.push_pull_interval = Duration::from_millis(200);
        config.protocol.stream_timeout = Duration::from_millis(200);
        cluster.start(Builder::new(config))
    };
    let nodes = [start("n0").await, start("n1").await];
    // The short timeout applies to the join too.
    until_async("the join", async || nodes[1].join(nodes[0].addr()).await.is_ok()).await;
    agree(&[&nodes[0], &nodes[1]]).await;
    let log = EventLog::of(&nodes[0]).await;
    cluster.rules().block(nodes[0].addr(), nodes[1].addr(), Traffic::Streams);
    until_async("exchanges of states have failed", || async {
        nodes[0].stats().await.unwrap().push_pulls_failed >= 3
    })
    .await;
    assert!(cluster.rules().dials_held() >= 3);
    assert_eq!(log.gone(), [""; 0]);
    nodes[1].update_meta("by gossip").await.unwrap();
    agree(&[&nodes[0], &nodes[1]]).await;
}
