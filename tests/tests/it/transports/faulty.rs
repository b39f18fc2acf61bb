//! Nodes whose transport has a fault.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use memberlist::Builder;
use memberlist::transport::{RecvError, Source};
use memberlist_protocol::DropReason;
use memberlist_tests::transport::{Fate, Hooks};
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Traffic, quick, within};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// No packet can be sent, because the buffer is full.
struct NoRoom;

impl Hooks for NoRoom {
    fn packet_fate(&self, _: SocketAddr, _: SocketAddr, _: usize) -> Fate {
        Fate::LostAfter(Duration::from_millis(20))
    }
}

/// A node that calls a broken transport this often does not wait between its attempts.
const MAX_CALLS: usize = 100;

/// No packet can be received, and no stream accepted.
#[derive(Default)]
struct CannotReceive {
    receives: AtomicUsize,
    accepts: AtomicUsize,
}

impl Hooks for CannotReceive {
    fn before_receive(&self, traffic: Traffic) -> Result<(), RecvError> {
        let calls = match traffic {
            Traffic::Packets => &self.receives,
            Traffic::Streams => &self.accepts,
        };
        let calls = calls.fetch_add(1, Ordering::Relaxed);
        assert!(calls < MAX_CALLS, "a busy loop over a broken socket");
        Err(RecvError::Io(std::io::Error::other("broken")))
    }
}

/// The verified name of every peer is longer than a member's name may be.
struct LongNames;

impl Hooks for LongNames {
    fn source(&self, source: Source) -> Source {
        Source { authenticated_name: Some("n".repeat(256).into()), ..source }
    }
}

/// The node waits once for a moment, and not for each packet.
#[tokio::test(start_paused = true)]
async fn a_network_without_room_delays_a_node_only_once() {
    const PACKETS: u64 = 50;
    let cluster = Cluster::in_memory(1);
    let node = cluster.start_with_hooks(Builder::new(quick("a")), Arc::new(NoRoom)).await;
    let unused_addr: SocketAddr = "10.0.0.9:7946".parse().unwrap();
    let began = Instant::now();
    // The node handles the commands of all packets in one turn.
    let mut sends = JoinSet::new();
    for i in 0..PACKETS {
        let node = node.clone();
        sends.spawn(async move { node.send_to(unused_addr, i.to_string()).await });
    }
    sends.join_all().await.into_iter().for_each(Result::unwrap);
    within("an answer", node.stats()).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(200), "{:?}", began.elapsed());
    assert!(node.drops().packets >= PACKETS - 5, "{} dropped", node.drops().packets);
}

/// The node keeps running, and tries its sockets again about once a second.
#[tokio::test(start_paused = true)]
async fn broken_sockets_are_retried_with_backoff() {
    let broken = Arc::new(CannotReceive::default());
    let cluster = Cluster::in_memory(1);
    let node = cluster.start_with_hooks(Builder::new(quick("a")), broken.clone()).await;
    sleep(Duration::from_secs(30)).await;
    within("an answer", node.stats()).await.unwrap();
    for calls in [&broken.receives, &broken.accepts] {
        let calls = calls.load(Ordering::Relaxed);
        assert!((30..60).contains(&calls), "called {calls} times");
    }
}

/// If such a peer counted as one without a verified name, it could send messages in the name of any
/// member.
#[tokio::test(start_paused = true)]
async fn peers_whose_verified_name_is_too_long_are_rejected() {
    let cluster = Cluster::in_memory(1);
    let a = cluster.start_with_hooks(Builder::new(quick("a")), Arc::new(LongNames)).await;
    let b = cluster.start_with_hooks(Builder::new(quick("b")), Arc::new(())).await;
    let refused = async || a.stats().await.unwrap().drops(DropReason::IdentityMismatch);
    b.join([a.addr().to_string()]).await.unwrap_err();
    let streams = refused().await;
    assert!(streams > 0);
    b.send_to(a.addr(), "x").await.unwrap();
    until_async("the packet is rejected", async || refused().await > streams).await;
    let stats = a.stats().await.unwrap();
    assert_eq!((a.member_count(), stats.packets_received), (1, 0), "{stats:?}");
}
