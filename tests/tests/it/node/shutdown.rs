//! Shutdown, and the drop of the last handle.

use std::time::Duration;

use memberlist::{
    Builder, Closed, JoinError, LeaveError, NodeState, PingError, SendError, Transport, UpdateError,
};

use crate::applications::messages::node_with_messages;
use memberlist_tests::cluster::until_state;
use memberlist_tests::fake_peer::FakePeer;
use memberlist_tests::wait::{MAX_WAIT, until, until_async, until_pinged, within};
use memberlist_tests::{Cluster, EventLog, Setup, quick};

scenarios! {
    connections: [
        shutdown_frees_the_port,
        dropping_the_last_handle_ends_the_node,
    ],
    general: [
        calls_return_closed_after_shutdown,
        shutdown_ends_waiting_calls,
        an_exchange_does_not_keep_a_node_running,
    ],
}

/// The member table can still be read.
async fn calls_return_closed_after_shutdown(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(2).await;
    let (node, other) = (&nodes[0], nodes[1].addr());
    node.shutdown().await;
    within("a second shutdown", node.shutdown()).await;

    let seed = other.to_string();
    assert!(matches!(node.join([&seed]).await, Err(JoinError::Closed(Closed))));
    assert!(matches!(node.join(["[::1"]).await, Err(JoinError::Closed(Closed))));
    assert_eq!(node.leave(MAX_WAIT).await, Err(LeaveError::Closed(Closed)));
    assert_eq!(node.update_meta("new").await, Err(UpdateError::Closed(Closed)));
    assert_eq!(node.stats().await.unwrap_err(), Closed);
    assert_eq!(node.broadcasts_available().await, Err(Closed));
    for name in ["n1", "nobody"] {
        assert_eq!(node.ping(name).await, Err(PingError::Closed(Closed)));
        assert_eq!(node.send(name, "hello").await, Err(SendError::Closed(Closed)));
        assert_eq!(node.send_reliable(name, "hello").await, Err(SendError::Closed(Closed)));
    }
    assert_eq!(node.broadcast("hello").await, Err(SendError::Closed(Closed)));
    assert_eq!(node.send_to(other, "hello").await, Err(SendError::Closed(Closed)));

    assert_eq!((node.name(), node.member_count()), ("n0", 2));
    let log = EventLog::of(node).await;
    until("a late subscription ends", || log.has_ended()).await;
    assert_eq!(log.texts(), ["snapshot of 2, 0"]);
}

/// A join, a reliable message and a leave wait when the node is shut down.
async fn shutdown_ends_waiting_calls(setup: Setup) {
    let cluster = Cluster::new(setup);
    let never = Duration::from_secs(3600);
    let mut config = quick("a");
    let protocol = &mut config.protocol;
    (protocol.stream_timeout, protocol.gossip_interval) = (never, never);
    (protocol.probe_interval, protocol.push_pull_interval) = (Duration::ZERO, never);
    // Otherwise the leave message is sent without a gossip tick.
    protocol.eager_gossip_spacing = Duration::ZERO;
    let a = cluster.start(Builder::new(config)).await;
    // This application reads no messages, so its node delays the sender.
    let (b, _messages) = node_with_messages(&cluster, "b", 1).await;
    a.join([b.addr().to_string()]).await.unwrap();
    a.send_reliable("b", "fills the queue").await.unwrap();

    let silent = FakePeer::silent(cluster.dialler());
    let seed = silent.addr().to_string();
    let node = a.clone();
    let join = tokio::spawn(async move { node.join([seed]).await });
    let node = a.clone();
    let send = tokio::spawn(async move { node.send_reliable("b", "waits").await });
    // A join after the leave would cancel it, so the join starts first.
    silent.until_accepted(1).await;
    let node = a.clone();
    let leave = tokio::spawn(async move { node.leave(never).await });
    until("the leave has begun", || a.local_member().unwrap().state == NodeState::Left).await;
    a.shutdown().await;
    let joined = within("the join", join).await.unwrap();
    assert!(matches!(joined, Err(JoinError::Closed(Closed))), "{joined:?}");
    assert_eq!(within("the leave", leave).await.unwrap(), Err(LeaveError::Closed(Closed)));
    assert_eq!(within("the message", send).await.unwrap(), Err(SendError::Closed(Closed)));
}

/// Other nodes have open streams to the node at its shutdown.
async fn shutdown_frees_the_port(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(2).await;
    let dialler = cluster.dialler();
    let to = nodes[0].addr().into();
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(dialler.open_stream(&to, MAX_WAIT).await.unwrap());
    }
    nodes[0].send_reliable("n1", "hello").await.unwrap();
    for _ in 0..3 {
        assert!(!cluster.is_free(nodes[0].addr()).await);
    }
    let (one, two) = (nodes[0].clone(), nodes[0].clone());
    tokio::join!(one.shutdown(), two.shutdown());
    assert!(cluster.is_free(nodes[0].addr()).await);
    let again = cluster.start_at(nodes[0].addr(), Builder::new(quick("again"))).await;
    again.join([nodes[1].addr().to_string()]).await.unwrap();
}

/// The node sends no leave message. Subscriptions and message queues do not keep it running.
async fn dropping_the_last_handle_ends_the_node(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut messages) = node_with_messages(&cluster, "b", 4).await;
    let addr = b.addr();
    b.join([a.addr().to_string()]).await.unwrap();
    let log = EventLog::of(&b).await;
    let clone = b.clone();
    drop(b);
    until_pinged(&clone, "a").await;
    drop(clone);
    until_async("the port is free", || cluster.is_free(addr)).await;
    until("the subscription ends", || log.has_ended()).await;
    assert!(within("the messages end", messages.next()).await.is_none());
    until_state(&[&a], "b", NodeState::Dead).await;
}

/// The peer of the exchange never answers.
async fn an_exchange_does_not_keep_a_node_running(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut config = quick("a");
    config.protocol.stream_timeout = Duration::from_secs(3600);
    config.protocol.push_pull_interval = Duration::from_millis(100);
    let a = cluster.start(Builder::new(config)).await;
    let b = cluster.node("b").await;
    a.join([b.addr().to_string()]).await.unwrap();
    let addr = a.addr();
    // From now on, each periodic exchange waits for its dial.
    cluster.rules().block(addr, b.addr(), memberlist_tests::Traffic::Streams);
    until("an exchange waits for its dial", || cluster.rules().dials_held() > 0).await;
    drop(a);
    until_async("the port is free", || cluster.is_free(addr)).await;
}
