//! Messages in packets, and broadcasts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::protocol::BroadcastError;
use memberlist::{Builder, Delegate, Messages, NodeId, SendError, UserMessage, WireFormat};

use memberlist_tests::cluster::join_all;
use memberlist_tests::wait::{agree, until, until_async, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick};
use tokio::time::Instant;

scenarios! {
    general: [
        broadcasts_reach_all_other_members,
        packets_carry_messages_to_one_member,
        packets_for_a_slow_application_are_dropped,
    ],
    native_format: [
        broadcasts_are_delivered_once,
        a_fast_sender_is_slowed_down,
    ],
}

/// Starts a node whose messages go to a queue of this capacity.
pub(crate) async fn node_with_messages(
    cluster: &Cluster,
    name: &str,
    capacity: usize,
) -> (TestNode, Messages) {
    let mut config = quick(name);
    config.message_capacity = capacity;
    let (builder, messages) = Builder::new(config).messages();
    (cluster.start(builder).await, messages)
}

/// Waits for the next message.
pub(crate) async fn next(messages: &mut Messages) -> UserMessage {
    within("a message", messages.next()).await.expect("the node still runs")
}

/// Counts each received message, by its origin and text.
#[derive(Clone, Default)]
struct Inbox(Arc<Mutex<BTreeMap<(String, String), usize>>>);

impl Delegate for Inbox {
    fn notify_message(&self, message: UserMessage) {
        let origin = message.origin.map(|id| id.to_string()).unwrap_or_default();
        let text = String::from_utf8(message.payload.to_vec()).unwrap();
        *self.0.lock().unwrap().entry((origin, text)).or_default() += 1;
    }
}

const NODES: usize = 8;
const EACH: usize = 10;

/// Broadcasts messages from each node, and waits until each node has received all messages of the
/// others.
async fn broadcast_from_all_nodes(setup: Setup) -> (Vec<TestNode>, Vec<Inbox>) {
    let cluster = Cluster::new(setup);
    let (mut nodes, mut inboxes) = (Vec::new(), Vec::new());
    for i in 0..NODES {
        let inbox = Inbox::default();
        let builder = Builder::new(quick(&format!("n{i}"))).delegate(inbox.clone());
        nodes.push(cluster.start(builder).await);
        inboxes.push(inbox);
    }
    join_all(&nodes).await;
    for i in 0..EACH {
        for node in &nodes {
            node.broadcast(format!("{i} of {}", node.name())).await.unwrap();
        }
    }
    let complete = |inbox: &Inbox| {
        let texts: BTreeSet<_> =
            inbox.0.lock().unwrap().keys().map(|(_, text)| text.clone()).collect();
        texts.len() >= (NODES - 1) * EACH
    };
    until("all broadcasts have arrived at all nodes", || inboxes.iter().all(complete)).await;
    (nodes, inboxes)
}

/// A broadcast may arrive more than once. It never returns to its sender.
async fn broadcasts_reach_all_other_members(setup: Setup) {
    let (nodes, inboxes) = broadcast_from_all_nodes(setup).await;
    for (node, inbox) in nodes.iter().zip(&inboxes) {
        for (_, text) in inbox.0.lock().unwrap().keys() {
            assert!(!text.ends_with(node.name()), "{text} at {}", node.name());
        }
    }
}

/// Each broadcast reaches every other member exactly once.
async fn broadcasts_are_delivered_once(setup: Setup) {
    let (nodes, inboxes) = broadcast_from_all_nodes(setup).await;
    // A node receives about two copies of each broadcast, or more just after a join. Once most of
    // the second ones have arrived, a repeated delivery would have happened.
    until_async("copies have arrived as well", || async {
        let mut copies = 0;
        for node in &nodes {
            copies += node.stats().await.unwrap().broadcasts_repeated;
        }
        copies > (NODES * (NODES - 1) * EACH / 2) as u64
    })
    .await;
    for (node, inbox) in nodes.iter().zip(&inboxes) {
        for ((origin, text), times) in inbox.0.lock().unwrap().iter() {
            assert_eq!(*times, 1, "{text} arrived {times} times at {}", node.name());
            assert!(text.ends_with(origin) && origin != node.name(), "{text} by {origin}");
        }
        assert_eq!(inbox.0.lock().unwrap().len(), (NODES - 1) * EACH);
    }
}

/// All accepted broadcasts arrive.
async fn a_fast_sender_is_slowed_down(setup: Setup) {
    const BROADCASTS: u32 = 1000;
    let cluster = Cluster::new(setup);
    let sender = cluster.node("sender").await;
    let (receiver, mut messages) =
        node_with_messages(&cluster, "receiver", 2 * BROADCASTS as usize).await;
    receiver.join([sender.addr().to_string()]).await.unwrap();
    agree(&[&sender, &receiver]).await;
    let began = Instant::now();
    for number in 0..BROADCASTS {
        let mut payload = vec![0; 1000];
        payload[..4].copy_from_slice(&number.to_be_bytes());
        sender.broadcast(payload).await.unwrap();
    }
    // The limit is a million bytes per second. The queue holds as much as is sent in half a second.
    assert!(began.elapsed() > Duration::from_millis(300), "{:?}", began.elapsed());
    let mut received = BTreeSet::new();
    while received.len() < BROADCASTS as usize {
        assert!(received.insert(next(&mut messages).await.payload), "delivered twice");
    }
}

/// A message that is too long or has no valid receiver returns an error.
async fn packets_carry_messages_to_one_member(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut messages) = node_with_messages(&cluster, "b", 16).await;
    a.join([b.addr().to_string()]).await.unwrap();
    // A seed answers a join before it has merged the joiner's state. Until then, it cannot name the
    // origin.
    agree(&[&a, &b]).await;
    a.send("b", "hello").await.unwrap();
    let message = next(&mut messages).await;
    assert_eq!((&message.payload[..], message.from), (&b"hello"[..], a.addr()));
    assert!(!message.reliable);
    assert_eq!(message.origin.as_ref().map(NodeId::as_str), Some("a"));

    let non_member = a.send("c", "hello").await;
    assert_eq!(non_member, Err(SendError::NotAMember("c".to_owned())));
    for invalid in ["127.0.0.1:0", "0.0.0.0:7946", "[::]:7946"] {
        let invalid: std::net::SocketAddr = invalid.parse().unwrap();
        assert_eq!(a.send_to(invalid, "hello").await, Err(SendError::NoAddress(invalid)));
    }
    let limit = match a.send("b", vec![1; 1400]).await {
        Err(SendError::Broadcast(BroadcastError::TooLarge { len: 1400, limit })) => limit,
        other => panic!("{other:?}"),
    };
    a.send("b", vec![2; limit]).await.unwrap();
    assert_eq!(next(&mut messages).await.payload, vec![2; limit]);

    let limit = match a.broadcast(vec![3; 66_000]).await {
        Err(SendError::Broadcast(BroadcastError::TooLarge { len: 66_000, limit })) => limit,
        other => panic!("{other:?}"),
    };
    a.broadcast(vec![3; limit]).await.unwrap();
    let message = next(&mut messages).await;
    assert_eq!(message.payload, vec![3; limit]);
    match message.origin {
        Some(origin) => assert_eq!(origin.as_str(), "a"),
        // Go's format does not name the origin.
        None => assert_ne!(setup.wire_format(), WireFormat::Native),
    }
}

/// Messages above the capacity of the queue are dropped and counted. The application receives the
/// others later.
async fn packets_for_a_slow_application_are_dropped(setup: Setup) {
    const SENT: u64 = 60;
    // Each message counts as 1 KiB.
    const KEPT: u64 = 16;
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut messages) = node_with_messages(&cluster, "b", 1).await;
    a.join([b.addr().to_string()]).await.unwrap();
    for i in 0..SENT {
        a.send("b", format!("{i:768}")).await.unwrap();
    }
    until("the other messages are dropped", || b.drops().messages == SENT - KEPT).await;
    // Packets have no order.
    let mut kept = std::collections::BTreeSet::new();
    for _ in 0..KEPT {
        assert!(kept.insert(next(&mut messages).await.payload));
    }
    a.send("b", "again").await.unwrap();
    assert_eq!(next(&mut messages).await.payload, "again");
    assert_eq!(b.drops().messages, SENT - KEPT);
}
