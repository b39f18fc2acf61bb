//! Reliable messages, which use streams.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use memberlist::{Builder, Bytes, Config, SendError, WireFormat};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use super::messages::{next, node_with_messages};
use memberlist_tests::keys::{encrypted, fingerprint, keys};
use memberlist_tests::transport::Hooks;
use memberlist_tests::wait::{until, within};
use memberlist_tests::{Cluster, Setup, agree, quick};

scenarios! {
    connections: [
        reliable_messages_arrive_unchanged,
    ],
    general: [
        invalid_messages_open_no_stream,
        messages_without_a_reader_are_rejected,
        a_reliable_message_reaches_a_restarted_member,
    ],
    native_format: [
        a_slow_application_delays_reliable_senders,
        waiting_messages_leave_streams_for_the_protocol,
        many_senders_share_few_connections,
    ],
    large_messages: [
        large_messages_wait_for_memory,
    ],
    keys: [
        a_removed_key_ends_the_reuse_of_a_stream,
    ],
}

/// The messages have from 0 bytes to 1 MiB.
async fn reliable_messages_arrive_unchanged(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut messages) = node_with_messages(&cluster, "b", 16).await;
    a.join([b.addr().to_string()]).await.unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    for len in [0, 1, 1400, 64 << 10, (64 << 10) + 1, 1 << 20] {
        let mut payload = vec![0; len];
        rng.fill_bytes(&mut payload);
        let payload = Bytes::from(payload);
        within("the receipt", a.send_reliable("b", payload.clone())).await.unwrap();
        let message = next(&mut messages).await;
        assert!(
            message.payload == payload,
            "{len} bytes were sent, but {} arrived",
            message.payload.len()
        );
        assert!(message.reliable);
        match message.origin {
            Some(origin) => assert_eq!(origin.as_str(), "a"),
            // Go's format does not name the origin.
            None => assert_ne!(setup.wire_format(), WireFormat::Native),
        }
    }
}

/// A message that is too long or has no receiver fails before a stream is opened.
async fn invalid_messages_open_no_stream(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut messages) = node_with_messages(&cluster, "b", 16).await;
    a.join([b.addr().to_string()]).await.unwrap();
    let limit = 20 << 20;
    let too_long = a.send_reliable("b", vec![0; limit + 1]).await;
    assert_eq!(too_long, Err(SendError::TooLarge { len: limit + 1, limit }));
    let non_member = a.send_reliable("c", "hello").await;
    assert_eq!(non_member, Err(SendError::NotAMember("c".to_owned())));
    a.send_reliable("b", "the first to arrive").await.unwrap();
    assert_eq!(next(&mut messages).await.payload, "the first to arrive");
}

/// The application reads no messages for longer than the stream timeout. Then each message arrives
/// exactly once.
async fn a_slow_application_delays_reliable_senders(setup: Setup) {
    const SENT: usize = 8;
    const CAPACITY: usize = 2;
    let cluster = Cluster::new(setup);
    let timeout = Duration::from_secs(1);
    let mut config = quick("a");
    config.protocol.stream_timeout = timeout;
    let a = cluster.start(Builder::new(config)).await;
    let mut config = quick("b");
    (config.message_capacity, config.protocol.stream_timeout) = (CAPACITY, timeout);
    let (builder, mut messages) = Builder::new(config).messages();
    let b = cluster.start(builder).await;
    a.join([b.addr().to_string()]).await.unwrap();

    let sends: Vec<_> = (0..SENT)
        .map(|i| {
            let a = a.clone();
            tokio::spawn(async move { a.send_reliable("b", i.to_string()).await })
        })
        .collect();
    let confirmed = || sends.iter().filter(|send| send.is_finished()).count();
    until("the queue is full", || confirmed() == CAPACITY).await;
    // No condition to wait for: the timeout passes while the application reads nothing.
    tokio::time::sleep(timeout * 2).await;
    assert_eq!(confirmed(), CAPACITY);

    let mut arrived = Vec::new();
    for _ in 0..SENT {
        arrived.push(String::from_utf8(next(&mut messages).await.payload.to_vec()).unwrap());
    }
    for send in sends {
        within("a receipt", send).await.unwrap().unwrap();
    }
    arrived.sort();
    assert_eq!(arrived, (0..SENT).map(|i| i.to_string()).collect::<Vec<_>>());
}

/// The application of the receiver has dropped its message queue.
async fn messages_without_a_reader_are_rejected(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, messages) = node_with_messages(&cluster, "b", 16).await;
    a.join([b.addr().to_string()]).await.unwrap();
    drop(messages);
    let rejected = within("the rejection", a.send_reliable("b", "hello")).await.unwrap_err();
    assert!(matches!(rejected, SendError::Exchange(memberlist::ExchangeError::Refused { .. })));
    a.send("b", "dropped").await.unwrap();
    until("the dropped message is counted", || b.drops().messages == 1).await;
}

/// Together, the messages exceed the receiver's memory limit.
async fn large_messages_wait_for_memory(setup: Setup) {
    const SENDERS: usize = 16;
    const BYTES: usize = 15 << 20;
    let cluster = Cluster::new(setup);
    let mut senders = Vec::new();
    for i in 0..SENDERS {
        senders.push(cluster.node(&format!("n{i}")).await);
    }
    let (receiver, mut messages) = node_with_messages(&cluster, "receiver", 16).await;
    for sender in &senders {
        sender.join([receiver.addr().to_string()]).await.unwrap();
    }
    let payload = Bytes::from(vec![7; BYTES]);
    let sending: Vec<_> = (senders.iter().cloned())
        .map(|sender| {
            let payload = payload.clone();
            tokio::spawn(async move { sender.send_reliable("receiver", payload).await })
        })
        .collect();
    let taking = tokio::spawn(async move { while messages.next().await.is_some() {} });
    let mut failed = Vec::new();
    for sent in sending {
        failed.extend(within("a receipt", sent).await.unwrap().err());
    }
    taking.abort();
    assert_eq!(failed, [], "{SENDERS} messages were sent");
}

/// The waiting messages outnumber the streams of a QUIC connection, and fill the receiver's limit.
async fn waiting_messages_leave_streams_for_the_protocol(setup: Setup) {
    const SENT: usize = 70;
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let mut config = quick("b");
    config.message_capacity = 1;
    config.max_inbound_streams = 32;
    let (builder, mut messages) = Builder::new(config).messages();
    let b = cluster.start(builder).await;
    a.join(b.addr()).await.unwrap();
    let mut sends = JoinSet::new();
    for _ in 0..SENT {
        let a = a.clone();
        sends.spawn(async move { a.send_reliable("b", "hello").await });
    }
    within("the first receipt", sends.join_next()).await.unwrap().unwrap().unwrap();
    a.join(b.addr()).await.unwrap();
    cluster.node("c").await.join(b.addr()).await.unwrap();
    for _ in 0..SENT {
        next(&mut messages).await;
    }
    assert!(within("the receipts", sends.join_all()).await.iter().all(Result::is_ok));
}

/// Counts the streams that a node opens.
#[derive(Default)]
struct Dials(AtomicUsize);

impl Hooks for Dials {
    fn before_dial(&self, _: SocketAddr, _: SocketAddr) -> BoxFuture<'_, ()> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {})
    }
}

async fn many_senders_share_few_connections(setup: Setup) {
    const SENDERS: usize = 100;
    const EACH: usize = 5;
    let cluster = Cluster::new(setup);
    let dials = Arc::new(Dials::default());
    let a = cluster.start_with_hooks(Builder::new(Config::lan("a")), dials.clone()).await;
    let (b, mut messages) = node_with_messages(&cluster, "b", SENDERS * EACH).await;
    a.join(b.addr()).await.unwrap();
    let mut senders = JoinSet::new();
    for sender in 0..SENDERS {
        let a = a.clone();
        senders.spawn(async move {
            for i in 0..EACH {
                a.send_reliable("b", format!("{sender} {i}")).await.unwrap();
            }
        });
    }
    within("the receipts", senders.join_all()).await;
    let mut arrived = HashSet::new();
    for _ in 0..SENDERS * EACH {
        assert!(arrived.insert(next(&mut messages).await.payload));
    }
    let dials = dials.0.load(Ordering::Relaxed);
    assert!(dials < 10, "{dials} dials");
}

async fn a_reliable_message_reaches_a_restarted_member(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let mut addr = cluster.any_port();
    for run in ["first", "second"] {
        let (builder, mut messages) = Builder::new(quick("b")).messages();
        let b = cluster.start_at(addr, builder).await;
        addr = b.addr();
        b.join(a.addr()).await.unwrap();
        agree(&[&a, &b]).await;
        within("the receipt", a.send_reliable("b", run)).await.unwrap();
        assert_eq!(next(&mut messages).await.payload, run);
        b.shutdown().await;
    }
}

async fn a_removed_key_ends_the_reuse_of_a_stream(setup: Setup) {
    let cluster = Cluster::new(setup);
    // The sender must still list the receiver after the removal.
    let mut config = encrypted("a", &[1]);
    config.protocol.suspicion_mult = 1000;
    config.protocol.crash_detection = false;
    config.protocol.stream_timeout = Duration::from_secs(2);
    let a = cluster.start(Builder::new(config)).await;
    let (builder, mut messages) = Builder::new(encrypted("b", &[1, 2])).messages();
    let b = cluster.start(builder).await;
    a.join(b.addr()).await.unwrap();
    a.send_reliable("b", "before").await.unwrap();
    assert_eq!(next(&mut messages).await.payload, "before");
    keys(&b).activate_here(fingerprint(2)).await.unwrap();
    keys(&b).remove_here(fingerprint(1)).await.unwrap();
    let sent = within("the rejection", a.send_reliable("b", "after")).await;
    assert!(matches!(sent, Err(SendError::Exchange(_))), "{sent:?}");
    assert!(messages.next().now_or_never().is_none());
}
