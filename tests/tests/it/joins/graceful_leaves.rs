//! Leaves.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist::protocol::BroadcastError;
use memberlist::{Builder, Event, LeaveError, NodeState, SendError};

use crate::applications::messages::{next, node_with_messages};
use memberlist_tests::cluster::{state, until_state};
use memberlist_tests::wait::{MAX_WAIT, agree, until, until_pinged, within};
use memberlist_tests::{Cluster, EventLog, Setup, quick};

scenarios! {
    general: [
        the_leave_message_reaches_all_members,
        a_node_can_leave_twice,
        the_last_member_leaves_without_waiting_for_gossip,
        a_leave_can_time_out,
        a_node_can_join_again_after_its_leave,
        all_members_can_leave_together,
        a_leave_waits_for_broadcasts,
        a_leave_reports_unsent_broadcasts,
    ],
}

/// No gossip tick within a test.
const NEVER: Duration = Duration::from_secs(3600);

/// When `leave` returns, the leave message has been sent. The node can stop at once, and no member
/// reports a failure.
async fn the_leave_message_reaches_all_members(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(5).await;
    let leaver = nodes.remove(2);
    let logs = [EventLog::of(&nodes[0]).await, EventLog::of(&nodes[3]).await];
    leaver.leave(MAX_WAIT).await.unwrap();
    leaver.shutdown().await;

    let rest: Vec<_> = nodes.iter().collect();
    until_state(&rest, "n2", NodeState::Left).await;
    agree(&rest).await;
    for node in &rest {
        let death = node.member("n2").unwrap().death.unwrap();
        assert!(death.left && death.declared_by.as_str() == "n2", "{death}");
    }
    for log in &logs {
        until("the leave is reported", || !log.gone().is_empty()).await;
        assert_eq!(log.gone(), ["n2"]);
        let suspected =
            |event: &Event| matches!(event, Event::Suspected(m) if m.id().as_str() == "n2");
        assert_eq!(log.count(suspected), 0);
    }
}

/// A node that has left cannot broadcast, but it can still send to one member.
async fn a_node_can_leave_twice(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(3).await;
    let leaver = &nodes[0];
    let (first, second) = tokio::join!(leaver.leave(MAX_WAIT), leaver.leave(MAX_WAIT));
    assert_eq!((first, second), (Ok(()), Ok(())));
    assert_eq!(leaver.leave(MAX_WAIT).await, Ok(()));
    assert_eq!((state(leaver, "n0"), leaver.member_count()), (Some(NodeState::Left), 2));
    let broadcast = leaver.broadcast("too late").await;
    assert_eq!(broadcast, Err(SendError::Broadcast(BroadcastError::Left)));
    until_pinged(leaver, "n1").await;
    leaver.send_reliable("n1", "goodbye").await.unwrap();
}

/// Without live members, there is no node to send the leave message to.
async fn the_last_member_leaves_without_waiting_for_gossip(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster
        .joined_with(2, |config| {
            config.protocol.gossip_interval = NEVER;
            config.protocol.push_pull_interval = Duration::from_millis(100);
        })
        .await;
    let last = nodes.remove(0);
    let other = nodes.remove(0);
    other.shutdown().await;
    until_state(&[&last], "n1", NodeState::Dead).await;
    last.leave(MAX_WAIT).await.unwrap();
    assert_eq!(last.member_count(), 0);

    let mut config = quick("single");
    config.protocol.gossip_interval = NEVER;
    let single = cluster.start(Builder::new(config)).await;
    single.leave(MAX_WAIT).await.unwrap();
}

/// The node has left in spite of the timeout.
async fn a_leave_can_time_out(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster
        .joined_with(2, |config| {
            // No packet that could carry the leave message.
            config.protocol.eager_gossip_spacing = Duration::ZERO;
            config.protocol.gossip_interval = NEVER;
            config.protocol.probe_interval = Duration::ZERO;
            config.protocol.push_pull_interval = NEVER;
        })
        .await;
    let timeout = Duration::from_millis(50);
    let late = within("the error", nodes[0].leave(timeout)).await;
    assert_eq!(late, Err(LeaveError::Timeout(timeout)));
    until_state(&[&nodes[0]], "n0", NodeState::Left).await;
    assert_eq!(state(&nodes[1], "n0"), Some(NodeState::Alive));
}

/// The same handle leaves and joins twice.
async fn a_node_can_join_again_after_its_leave(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(3).await;
    let all: Vec<_> = nodes.iter().collect();
    let log = EventLog::of(&nodes[0]).await;
    for round in 1..=2 {
        nodes[1].leave(MAX_WAIT).await.unwrap();
        until_state(&[&nodes[0], &nodes[2]], "n1", NodeState::Left).await;
        nodes[1].join([nodes[2].addr().to_string()]).await.unwrap();
        agree(&all).await;
        // Each return has a higher incarnation than the leave message before it.
        assert!(nodes[1].local_member().unwrap().incarnation > round);
        nodes[1].broadcast("back").await.unwrap();
    }
    assert_eq!(log.gone(), ["n1", "n1"]);
}

/// Nodes that leave at the same time do not wait for each other.
async fn all_members_can_leave_together(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(4).await;
    let (a, b, c, d) = tokio::join!(
        nodes[0].leave(MAX_WAIT),
        nodes[1].leave(MAX_WAIT),
        nodes[2].leave(MAX_WAIT),
        nodes[3].leave(MAX_WAIT),
    );
    assert_eq!([a, b, c, d], [Ok(()), Ok(()), Ok(()), Ok(())]);
    assert!(nodes.iter().all(|node| state(node, node.name()) == Some(NodeState::Left)));
}

/// Accepted broadcasts arrive, although the node stops directly after its leave.
async fn a_leave_waits_for_broadcasts(setup: Setup) {
    let cluster = Cluster::new(setup);
    let leaver = cluster.node("leaver").await;
    let mut others = Vec::new();
    for i in 0..3 {
        let (node, messages) = node_with_messages(&cluster, &format!("n{i}"), 1000).await;
        node.join([leaver.addr().to_string()]).await.unwrap();
        others.push((node, messages));
    }
    let all: Vec<_> = others.iter().map(|(node, _)| node).chain([&leaver]).collect();
    agree(&all).await;
    for number in 0..50 {
        leaver.broadcast(vec![number; 1000]).await.unwrap();
    }
    leaver.leave(MAX_WAIT).await.unwrap();
    leaver.shutdown().await;
    for (_, messages) in &mut others {
        let mut missing: BTreeSet<u8> = (0..50).collect();
        while !missing.is_empty() {
            missing.remove(&next(messages).await.payload[0]);
        }
    }
}

/// The timeout of the leave is too short for the queued broadcasts.
async fn a_leave_reports_unsent_broadcasts(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster
        .joined_with(3, |config| config.protocol.user_broadcast_bytes_per_second = 100)
        .await;
    for _ in 0..2 {
        nodes[0].broadcast(vec![1; 1000]).await.unwrap();
    }
    // The broadcasts need 10 s or more. The leave message itself must fit, also on a busy machine.
    let late = nodes[0].leave(Duration::from_secs(2)).await;
    assert!(matches!(late, Err(LeaveError::BroadcastsUnsent { unsent: 1..=2, .. })), "{late:?}");
}
