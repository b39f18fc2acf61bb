//! Nodes whose transport carries only smaller packets than the protocol would send.

use std::time::Duration;

use memberlist::protocol::{BroadcastError, DropReason};
use memberlist::{
    Builder, Finding, Messages, Priority, Relation, SendError, StartError, Transport,
};
use memberlist_tests::cluster::{addr, join_all};
use memberlist_tests::{Cluster, Setup, TestNode, agree, quick, within};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::timeout;

/// Returns the limit that the error about a message of 1,300 bytes names.
fn refused(outcome: Result<(), SendError>) -> usize {
    match outcome {
        Err(SendError::Broadcast(BroadcastError::TooLarge { len: 1300, limit })) => limit,
        other => panic!("{other:?}"),
    }
}

async fn two(cluster: &Cluster) -> ([TestNode; 2], Messages) {
    let a = cluster.node("a").await;
    let (builder, messages) = Builder::new(quick("b")).messages();
    let b = cluster.start(builder).await;
    a.join([b.addr().to_string()]).await.unwrap();
    agree(&[&a, &b]).await;
    ([a, b], messages)
}

#[tokio::test(start_paused = true)]
async fn messages_up_to_the_limit_of_the_transport_arrive() {
    let cluster = Cluster::in_memory(1);
    cluster.network().set_max_packet_bytes(1200);
    let ([a, b], mut messages) = two(&cluster).await;
    let to_one = refused(a.send("b", vec![0; 1300]).await);
    let in_one_packet = Relation::Invalidating(Box::new(|_| false));
    let to_all = refused(a.broadcast_with(vec![0; 1300], in_one_packet, Priority::Normal).await);
    a.send("b", vec![0; to_one]).await.unwrap();
    assert_eq!(within("a message", messages.next()).await.unwrap().payload.len(), to_one);
    a.broadcast(vec![0; to_all]).await.unwrap();
    assert_eq!(within("a broadcast", messages.next()).await.unwrap().payload.len(), to_all);
    assert_eq!(a.stats().await.unwrap().drops(DropReason::TooLargeToSend), 0);
    assert_eq!(b.stats().await.unwrap().broadcasts_pulled, 0);
}

#[tokio::test(start_paused = true)]
async fn messages_up_to_a_lowered_limit_arrive() {
    let cluster = Cluster::in_memory(1);
    let ([a, _b], mut messages) = two(&cluster).await;
    cluster.network().set_max_packet_bytes(1200);
    let limit = refused(a.send("b", vec![0; 1300]).await);
    a.send("b", vec![0; limit]).await.unwrap();
    assert_eq!(within("a message", messages.next()).await.unwrap().payload.len(), limit);
}

#[tokio::test(start_paused = true)]
async fn a_large_packet_that_arrives_after_its_copy_is_not_delivered_again() {
    let cluster = Cluster::in_memory(1);
    cluster.rules().limit_packets(1200);
    let ([a, b], mut messages) = two(&cluster).await;
    let mut payload = vec![0; 1250];
    StdRng::seed_from_u64(1).fill_bytes(&mut payload);
    cluster.rules().start_recording();
    a.send("b", payload.clone()).await.unwrap();
    assert_eq!(within("the copy", messages.next()).await.unwrap().payload, payload);

    // The first large recording is the lost packet. Only one arrival is matched with the copy.
    let mut recorded = cluster.rules().take_recording().into_iter().map(|(_, bytes)| bytes);
    let packet = recorded.find(|bytes| bytes.len() > 1200).unwrap();
    let detour = cluster.network().bind(addr(99)).unwrap();
    for is_delivered in [false, true] {
        detour.send_packet(&b.addr().into(), &packet).await.unwrap();
        assert_eq!(timeout(Duration::from_secs(1), messages.next()).await.is_ok(), is_delivered);
    }
}

#[tokio::test(start_paused = true)]
async fn a_transport_with_too_small_packets_is_rejected() {
    let cluster = Cluster::in_memory(1);
    cluster.network().set_max_packet_bytes(1000);
    let refused =
        cluster.try_start(Builder::new(quick("a")), cluster.transport()).await.unwrap_err();
    let right = matches!(refused, StartError::TransportPackets { limit: 1000, least: 1024 });
    assert!(right, "{refused}");
}

/// All paths drop packets above 1,200 bytes without an error.
#[tokio::test(start_paused = true)]
async fn large_messages_arrive_where_large_packets_are_lost() {
    const MESSAGES: usize = 20;
    let cluster = Cluster::new(Setup::Memory);
    cluster.rules().limit_packets(1200);
    let mut nodes = Vec::new();
    let mut inboxes = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let (builder, messages) = Builder::new(quick(name)).messages();
        nodes.push(cluster.start(builder).await);
        inboxes.push(messages);
    }
    join_all(&nodes).await;
    let mut rng = StdRng::seed_from_u64(1);
    // Random bytes cannot be compressed.
    let mut payload = || {
        let mut payload = vec![0; 1300];
        rng.fill_bytes(&mut payload);
        payload
    };
    let sent: Vec<_> = (0..MESSAGES).map(|_| payload()).collect();
    for payload in &sent {
        nodes[0].broadcast(payload.clone()).await.unwrap();
    }
    let direct = payload();
    nodes[0].send("b", direct.clone()).await.unwrap();
    for (name, inbox) in ["b", "c", "d"].into_iter().zip(&mut inboxes[1..]) {
        let mut expected = sent.clone();
        expected.extend((name == "b").then(|| direct.clone()));
        let mut arrived = Vec::new();
        while arrived.len() < expected.len() {
            arrived.push(within("a message", inbox.next()).await.unwrap().payload.to_vec());
        }
        arrived.sort();
        expected.sort();
        assert!(arrived == expected, "{name} received other messages");
    }
    assert!(nodes[0].drops().rerouted > 0);
    let why = nodes[0].explain("b").await.unwrap().unwrap();
    assert!(why.findings.contains(&Finding::LosesLargePackets(1200)), "{why}");
}
