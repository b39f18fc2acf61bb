//! Recorded traffic of an encrypted cluster.

use memberlist::protocol::DropReason;
use memberlist::{Builder, Event, Messages, NodeState, Transport};
use memberlist_tests::cluster::{join_all, until_state};
use memberlist_tests::keys::encrypted;
use memberlist_tests::wait::{MAX_WAIT, until_async, within};
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, Traffic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

scenarios! {
    keys: [
        recorded_traffic_has_no_effect,
        a_packet_reaches_a_non_member_once,
    ],
}

async fn receiver(cluster: &Cluster, at: std::net::SocketAddr) -> (TestNode, Messages) {
    let (builder, messages) = Builder::new(encrypted("a", &[1])).messages();
    (cluster.start_at(at, builder).await, messages)
}

async fn next(messages: &mut Messages) -> memberlist::Bytes {
    within("a message", messages.next()).await.unwrap().payload
}

async fn rejected(node: &TestNode) -> u64 {
    let stats = node.stats().await.unwrap();
    stats.drops(DropReason::Replayed) + stats.drops(DropReason::OtherSession)
}

/// Sends the whole recording to one node, also the parts for other nodes.
async fn assert_no_effect(
    cluster: &Cluster,
    tape: &[(Traffic, Vec<u8>)],
    node: &TestNode,
    messages: &mut Messages,
) {
    let log = EventLog::of(node).await;
    let player = cluster.dialler();
    let to = node.addr().into();
    for (traffic, bytes) in tape {
        if *traffic == Traffic::Streams {
            let mut stream = player.open_stream(&to, MAX_WAIT).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            // The node may reset the stream.
            let _ = stream.shutdown().await;
            let _ = within("the end of the stream", stream.read_to_end(&mut Vec::new())).await;
        } else {
            let before = rejected(node).await;
            until_async("the packet is rejected", async || {
                player.send_packet(&to, bytes).await.unwrap();
                rejected(node).await > before
            })
            .await;
        }
    }
    assert_eq!(
        log.count(|event| !matches!(
            event,
            Event::Snapshot { .. } | Event::HealthChanged(_) | Event::Forgotten(_)
        )),
        0,
        "{:?}",
        log.texts()
    );
    let sender = cluster.start(Builder::new(encrypted("c", &[1]))).await;
    sender.send_to(node.addr(), "fresh").await.unwrap();
    assert_eq!(next(messages).await, "fresh");
}

async fn recorded_traffic_has_no_effect(setup: Setup) {
    let cluster = Cluster::new(setup);
    cluster.rules().start_recording();
    let (a, mut messages) = receiver(&cluster, cluster.any_port()).await;
    let b = cluster.start(Builder::new(encrypted("b", &[1]))).await;
    join_all(&[a.clone(), b.clone()]).await;
    b.update_meta("old").await.unwrap();
    b.send("a", "packet").await.unwrap();
    b.broadcast("broadcast").await.unwrap();
    b.send_reliable("a", "reliable").await.unwrap();
    for _ in 0..3 {
        next(&mut messages).await;
    }
    let tape = cluster.rules().take_recording();
    b.leave(MAX_WAIT).await.unwrap();
    until_state(&[&a], "b", NodeState::Left).await;
    b.shutdown().await;
    assert_no_effect(&cluster, &tape, &a, &mut messages).await;

    let addr = a.addr();
    a.shutdown().await;
    let (a, mut messages) = receiver(&cluster, addr).await;
    assert_no_effect(&cluster, &tape, &a, &mut messages).await;
}

/// The sender has no record with the receiver's session.
async fn a_packet_reaches_a_non_member_once(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, mut messages) = receiver(&cluster, cluster.any_port()).await;
    let b = cluster.start(Builder::new(encrypted("b", &[1]))).await;
    for text in ["first", "second", "third"] {
        b.send_to(a.addr(), text).await.unwrap();
        assert_eq!(next(&mut messages).await, text);
    }
    assert_eq!(rejected(&a).await, 1);
}
