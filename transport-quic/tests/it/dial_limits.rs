//! The limit on handshakes for packets, and which peers wait for it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport::{Destination, OpenError, Transport};
use memberlist_transport_quic::{ClusterCa, QuicTransport};
use tokio::task::JoinSet;

use crate::common::relay::Relay;
use crate::common::{
    TIMEOUT, bind, bind_hidden, bind_with, ca, exchange, exchange_at, paced_runtime, recv, to,
    until, within,
};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns an address without a node.
fn silent(number: u32) -> Destination {
    let ip = std::net::Ipv4Addr::from_bits(0x7F10_0001 + number);
    std::net::SocketAddr::from((ip, 9)).into()
}

async fn send_to_silent(node: &QuicTransport, numbers: std::ops::Range<u32>) {
    for number in numbers {
        // Fails during the backoff after a failed dial.
        let _ = node.send_packet(&silent(number), b"x").await;
    }
}

/// Silent peers delay others only for a short time, and a stream does not wait for them.
#[tokio::test(start_paused = true)]
async fn silent_peers_delay_other_handshakes_for_a_short_time() {
    pace_paused_clock();
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let (peer, other) = (bind(ca.tls("peer").unwrap()), bind(ca.tls("other").unwrap()));
    let mut silent = Vec::new();
    for _ in 0..12 {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let silent_addr = socket.local_addr().unwrap().into();
        node.send_packet(&silent_addr, b"x").await.unwrap();
        silent.push(socket);
        if silent.len() == 4 {
            node.send_packet(&to(&peer), b"behind some").await.unwrap();
        }
    }
    let to_other = to(&other);
    node.send_packet(&to_other, b"behind all").await.unwrap();
    within("the first begins", silent[0].readable()).await.unwrap();
    let begun = |socket: &tokio::net::UdpSocket| socket.try_recv_from(&mut [0; 2000]).is_ok();
    assert!(!silent[6..].iter().any(begun), "all begin at once");

    within("a stream", node.open_stream(&to_other, TIMEOUT)).await.unwrap();
    assert!(!begun(&silent[11]), "the stream waited for its turn");
    assert_eq!(within("a packet", recv(&peer)).await.unwrap().0, b"behind some");
    until("all have had their turn", || begun(&silent[11])).await;
    assert_eq!(node.stats().packets_dropped_waiting, 0);
    assert_eq!(node.stats().dials_delayed, 12);
}

/// Outdated packets do not delay others.
#[tokio::test(start_paused = true)]
async fn dials_with_only_outdated_packets_are_abandoned() {
    pace_paused_clock();
    let ca = ca();
    let (node, peer) = (bind(ca.tls("node").unwrap()), bind(ca.tls("peer").unwrap()));
    // One after the other, these dials would take a minute or more.
    send_to_silent(&node, 0..3000).await;
    exchange(&node, &peer, b"behind them").await;
    until("most are given up", || node.stats().packets_dropped_waiting >= 2900).await;
}

/// A node may send to members that are gone for a long time.
#[tokio::test(start_paused = true)]
async fn repeated_dials_to_silent_peers_do_not_delay_first_contacts() {
    pace_paused_clock();
    let ca = ca();
    let node = Arc::new(bind_with(ca.tls("node").unwrap(), |config| {
        config.handshake_timeout = Duration::from_millis(300);
    }));
    const SILENT: u32 = 150;
    let speaking = Arc::clone(&node);
    let sending = tokio::spawn(async move {
        loop {
            send_to_silent(&speaking, 0..SILENT).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
    until("each has failed", || node.stats().dials_failed >= 2 * u64::from(SILENT)).await;
    let before = node.stats().dials_failed;
    let peer = bind(ca.tls("peer").unwrap());
    exchange(&node, &peer, b"first contact").await;
    let failed_meanwhile = node.stats().dials_failed - before;
    sending.abort();
    assert!(failed_meanwhile < u64::from(SILENT / 2), "behind {failed_meanwhile} others");
}

/// Connects `node` to peers, each over a path of its own.
async fn connected(
    node: &QuicTransport,
    ca: &ClusterCa,
    count: usize,
) -> Vec<(QuicTransport, Relay)> {
    let mut all = Vec::new();
    for _ in 0..count {
        let peer = bind(ca.tls("peer").unwrap());
        let relay = Relay::to(peer.advertise_addr()).await;
        exchange_at(node, &peer, relay.addr, b"hello").await;
        all.push((peer, relay));
    }
    all
}

#[tokio::test(start_paused = true)]
async fn first_contacts_do_not_wait_for_replaced_connections() {
    pace_paused_clock();
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let others = connected(&node, &ca, 60).await;
    for (_, relay) in &others {
        // The permits expire before these handshakes end.
        relay.path.delay_ms.store(60, Ordering::Relaxed);
    }
    node.reload(ca.tls("node").unwrap()).unwrap();
    for (_, relay) in &others {
        node.send_packet(&relay.addr.into(), b"x").await.unwrap();
    }
    let before = node.stats().connections_dialled;
    let peer = bind(ca.tls("new").unwrap());
    exchange(&node, &peer, b"first contact").await;
    let meanwhile = node.stats().connections_dialled - before;
    assert!(meanwhile < 30, "behind {meanwhile} others");
}

/// The test has two special peers. One answers again while its dial waits. The other one starts
/// after its first dial has failed.
///
/// The dial to the last peer must be at the end of the queue. In real time, late timers change the
/// order of the dials.
#[tokio::test(start_paused = true)]
async fn silent_connections_delay_only_each_other() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| {
        config.handshake_timeout = Duration::from_millis(500);
    });
    let mut others = connected(&node, &ca, 60).await;
    let reserved = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let late = reserved.local_addr().unwrap();
    node.send_packet(&late.into(), b"too early").await.unwrap();
    until("that has failed", || node.stats().dials_failed == 1).await;

    for (_, relay) in others.iter() {
        relay.path.loss.store(100, Ordering::Relaxed);
    }
    let send_to_all = async |others: &[(QuicTransport, Relay)]| {
        for (_, relay) in others {
            let _ = node.send_packet(&relay.addr.into(), b"are you there").await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let dialled = node.stats().connections_dialled;
    while node.stats().dials_delayed < 57 {
        send_to_all(&others).await;
    }
    let (peer, relay) = others.pop().unwrap();
    relay.path.loss.store(0, Ordering::Relaxed);
    exchange_at(&node, &peer, relay.addr, b"the path is restored").await;

    drop(reserved);
    let up = bind_with(ca.tls("up").unwrap(), |config| config.bind_addr = late);
    let failed = node.stats().dials_failed;
    exchange(&node, &up, b"now it is there").await;
    let meanwhile = node.stats().dials_failed - failed;
    assert!(meanwhile < 30, "behind {meanwhile} others");

    while node.stats().dials_failed < failed + 120 {
        send_to_all(&others).await;
        exchange_at(&node, &peer, relay.addr, b"all along").await;
    }
    assert_eq!(node.stats().connections_dialled, dialled + 1, "that to the late one");
}

/// Peers whose first datagram has just arrived are informed about the close, and stop dialling.
#[test]
fn peers_that_dial_a_closing_node_are_refused_at_once() {
    let ca = ca();
    // This runtime is idle until the node closes.
    let own = paced_runtime();
    let node = own.block_on(async {
        bind_with(ca.tls("node").unwrap(), |config| {
            config.max_handshakes_per_source = 256;
            config.retry_above_handshakes = 256;
        })
    });
    let with_long_timeouts = || {
        bind_with(ca.tls("peer").unwrap(), |config| {
            // Longer than the test waits.
            config.handshake_timeout = 2 * TIMEOUT;
            config.idle_timeout = 2 * TIMEOUT;
        })
    };
    let others = paced_runtime();
    let peers: Vec<_> = others.block_on(async { (0..60).map(|_| with_long_timeouts()).collect() });
    others.block_on(async {
        for peer in &peers {
            peer.send_packet(&to(&node), b"x").await.unwrap();
        }
        let all_sent = || peers.iter().all(|peer| peer.stats().udp_datagrams_sent > 0);
        until("they have dialled", all_sent).await;
    });
    let addr = node.advertise_addr();
    own.block_on(async {
        // Like `close`, without the time for queued packets.
        drop(node);
        until("the port is free", || std::net::UdpSocket::bind(addr).is_ok()).await;
    });
    let is_informed = |peer: &QuicTransport| {
        let stats = peer.stats();
        stats.dials_failed > 0 || stats.connections_dialled > 0 && peer.connections().is_empty()
    };
    others.block_on(until("all are informed", || peers.iter().all(is_informed)));
}

/// The peer dialled while this node's dial waited. A reload has made that connection outdated.
#[tokio::test(start_paused = true)]
async fn a_stream_does_not_use_an_outdated_connection_of_the_peer() {
    pace_paused_clock();
    let ca = ca();
    let (node, peer) = (bind(ca.tls("node").unwrap()), bind(ca.tls("peer").unwrap()));
    send_to_silent(&node, 0..300).await;
    node.send_packet(&to(&peer), b"waits").await.unwrap();
    exchange(&peer, &node, b"from there").await;
    node.reload(ca.tls("node").unwrap()).unwrap();
    within("a stream", node.open_stream(&to(&peer), TIMEOUT)).await.unwrap();
    until("the dial is done", || node.stats().connections_dialled == 1).await;
}

#[tokio::test(start_paused = true)]
async fn close_sends_packets_whose_dial_is_queued() {
    pace_paused_clock();
    let ca = ca();
    let (node, peer) = (bind(ca.tls("node").unwrap()), bind(ca.tls("peer").unwrap()));
    send_to_silent(&node, 0..100).await;
    node.send_packet(&to(&peer), b"the last word").await.unwrap();
    node.close().await;
    assert_eq!(within("it", recv(&peer)).await.unwrap().0, b"the last word");
}

/// With a random order, a run on the in-memory network would not repeat.
#[tokio::test(start_paused = true)]
async fn close_ends_waiting_calls_in_the_order_of_their_start() {
    const CALLS: u32 = 32;
    let node = Arc::new(bind(ca().tls("node").unwrap()));
    let mut calls = JoinSet::new();
    for number in 0..CALLS {
        let node = Arc::clone(&node);
        calls.spawn(async move {
            let opened = node.open_stream(&silent(number), TIMEOUT).await;
            assert!(matches!(opened, Err(OpenError::Closed)));
            number
        });
    }
    // The paused clock advances only when all calls wait.
    tokio::time::sleep(Duration::from_millis(1)).await;

    node.close().await;
    assert_eq!(calls.join_all().await, Vec::from_iter(0..CALLS));
}

#[tokio::test(start_paused = true)]
async fn dials_are_limited_for_packets_and_not_for_streams() {
    pace_paused_clock();
    let ca = ca();
    let (node, peer) = (bind(ca.tls("node").unwrap()), bind(ca.tls("peer").unwrap()));
    // The dials do not run yet, since this task does not yield.
    send_to_silent(&node, 0..5000).await;
    assert_eq!(node.stats().packets_dropped_waiting, 5000 - 4096);
    send_to_silent(&node, 0..1).await;
    assert_eq!(node.stats().packets_dropped_waiting, 5000 - 4096);
    within("a stream", node.open_stream(&to(&peer), TIMEOUT)).await.unwrap();
    // Abandoned dials make room for others.
    until("it is given up", || node.stats().packets_dropped_waiting >= 4900).await;
    let before = node.stats().packets_dropped_waiting;
    send_to_silent(&node, 5000..6000).await;
    assert_eq!(node.stats().packets_dropped_waiting, before);
}

/// A connection moves to an address for which packets are queued.
#[tokio::test(start_paused = true)]
async fn queued_packets_use_a_connection_that_moves_to_their_address() {
    pace_paused_clock();
    let ca = ca();
    let (node, peer) = (bind(ca.tls("node").unwrap()), bind_hidden(ca.tls("peer").unwrap()));
    let relay = Relay::to(node.advertise_addr()).await;
    exchange_at(&peer, &node, relay.addr, b"before").await;
    let moving = async {
        // The round is repeated if the move takes longer than packets may wait.
        for round in 0_u32.. {
            let silent = round * 100..round * 100 + 100;
            let waits = async |addr: std::net::SocketAddr| {
                send_to_silent(&node, silent).await;
                node.send_packet(&addr.into(), b"waits").await.unwrap();
            };
            relay.move_on_after(waits).await;
            exchange_at(&peer, &node, relay.addr, b"after").await;
            let arrived = tokio::time::timeout(Duration::from_millis(500), recv(&peer)).await;
            if let Ok(arrived) = arrived {
                return arrived.unwrap().0;
            }
        }
        unreachable!("rounds have no end")
    };
    assert_eq!(within("it follows the peer", moving).await, b"waits");
    assert_eq!(node.stats().connections_dialled, 0);
}

/// Callers from several runtimes may wait for the same dial.
#[test]
fn a_dial_outlives_the_runtime_of_its_caller() {
    let ca = ca();
    let own = paced_runtime();
    let (node, peer) =
        own.block_on(async { (bind(ca.tls("node").unwrap()), bind(ca.tls("peer").unwrap())) });
    runtime().block_on(node.send_packet(&to(&peer), b"from elsewhere")).unwrap();
    let arrived = own.block_on(async { within("it", recv(&peer)).await.unwrap().0 });
    assert_eq!(arrived, b"from elsewhere");
}
