//! Peers that stop and start again at the same address.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport::{Destination, Transport};
use memberlist_transport_quic::{QuicTransport, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::common::{
    TIMEOUT, bind, bind_keyed, bind_with, ca, exchange, paced_runtime, recv, to, until, within,
};

/// Two probe intervals of the LAN preset, with a margin.
const SOON: Duration = Duration::from_secs(5);

/// Sends every 100 ms until a packet arrives, and returns how long that took.
async fn until_received(from: &QuicTransport, by: &QuicTransport) -> Duration {
    let began = Instant::now();
    let sending = async {
        loop {
            let _ = from.send_packet(&to(by), b"are you there?").await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        received = within("the packet", recv(by)) => drop(received.unwrap()),
        () = sending => unreachable!(),
    }
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_is_reached_soon_after_a_long_absence() {
    pace_paused_clock();
    let ca = ca();
    let (a, b) = (bind(ca.tls("a").unwrap()), bind(ca.tls("b").unwrap()));
    exchange(&a, &b, b"before").await;
    let addr = b.advertise_addr();
    b.close().await;
    drop(b);
    // Otherwise, a node of another test could get the port and receive the dials.
    let reserved = std::net::UdpSocket::bind(addr).unwrap();
    // Longer than a dial takes.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(7) {
        let _ = a.send_packet(&addr.into(), b"are you there?").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    drop(reserved);
    let b = bind_with(ca.tls("b").unwrap(), |config| config.bind_addr = addr);
    let took = until_received(&a, &b).await;
    assert!(took < SOON, "{took:?}");
}

/// Connects two nodes and exchanges packets. Each node works in its own runtime.
fn met(runtime_a: &Runtime, a: &QuicTransport, runtime_b: &Runtime, b: &QuicTransport) {
    deliver(runtime_a, a, runtime_b, b);
    deliver(runtime_b, b, runtime_a, a);
}

/// Sends one packet, and runs both runtimes in turns until it arrives.
fn deliver(sending: &Runtime, from: &QuicTransport, receiving: &Runtime, by: &QuicTransport) {
    const TURN: Duration = Duration::from_millis(1);

    sending.block_on(from.send_packet(&to(by), b"hello")).unwrap();
    for _ in 0..TIMEOUT.as_millis() / TURN.as_millis() {
        sending.block_on(async { tokio::time::sleep(TURN).await });
        let received = receiving.block_on(async { tokio::time::timeout(TURN, recv(by)).await });
        if let Ok(received) = received {
            received.unwrap();
            return;
        }
    }
    panic!("still waiting: the packet");
}

/// Kills a peer without a close and restarts it with other certificates. Checks that packets and
/// streams reach it soon. Returns the surviving node.
fn killed(before: TlsConfig, after: TlsConfig) -> (QuicTransport, Runtime) {
    killed_with(|addr| match addr {
        None => bind(before.clone()),
        Some(addr) => bind_with(after.clone(), |config| config.bind_addr = addr),
    })
}

/// Works like `killed`. `bind` receives an address only for the restart.
fn killed_with(bind: impl Fn(Option<SocketAddr>) -> QuicTransport) -> (QuicTransport, Runtime) {
    let living = paced_runtime();
    let dying = paced_runtime();
    let a = living.block_on(async { bind(None) });
    let b = dying.block_on(async { bind(None) });
    met(&living, &a, &dying, &b);
    let mut kept = living.block_on(a.open_stream(&to(&b), SOON)).unwrap();
    let addr = b.advertise_addr();
    // The runtime stops first, and then the socket closes. So the peer cannot send a close frame.
    dying.shutdown_timeout(Duration::from_secs(5));
    drop(b);
    living.block_on(async {
        // The surviving node has not detected the end of its peer.
        assert_eq!(a.connections().len(), 1);
        let b = bind(Some(addr));
        let took = until_received(&a, &b).await;
        assert!(took < SOON, "{took:?}");
        let mut stream = a.open_stream(&to(&b), SOON).await.unwrap();
        stream.write_all(b"hello").await.unwrap();
        within("the stream", b.accept_stream()).await.unwrap();
        within("the end of the old stream", kept.read_u8()).await.unwrap_err();
    });
    (a, living)
}

#[test]
fn a_restarted_peer_without_certificates_resets_old_connections() {
    let (a, living) = killed_with(|addr| bind_keyed(addr, &[1]).0);
    living.block_on(until("the reset is counted", || a.stats().peers_restarted == 1));
    living.block_on(a.close());
}

/// With the same private key, the new process resets the old connection.
#[test]
fn a_restarted_peer_resets_old_connections() {
    let tls = ca().tls("b").unwrap();
    let (a, living) = killed(tls.clone(), tls);
    living.block_on(until("the reset is counted", || a.stats().peers_restarted == 1));
    living.block_on(a.close());
}

/// With another key, missing answers show the restart.
#[test]
fn missing_answers_show_the_restart_of_a_peer() {
    let ca = ca();
    let (a, living) = killed(ca.tls("b").unwrap(), ca.tls("b").unwrap());
    assert_eq!(a.stats().peers_restarted, 0);
    assert_eq!(a.stats().connections_dialled, 2);
    living.block_on(a.close());
}

/// A killed peer that dials again is accepted at once, and its old connection is closed.
#[test]
fn a_restarted_peer_replaces_its_old_connection() {
    let living = paced_runtime();
    let dying = paced_runtime();
    let tls = ca().tls("node").unwrap();
    let a = living.block_on(async { bind(tls.clone()) });
    let b = dying.block_on(async { bind(tls.clone()) });
    met(&dying, &b, &living, &a);
    let addr = b.advertise_addr();
    dying.shutdown_timeout(Duration::from_secs(5));
    drop(b);
    living.block_on(async {
        let b = bind_with(tls, |config| config.bind_addr = addr);
        exchange(&b, &a, b"after").await;
        exchange(&a, &b, b"and back").await;
        assert_eq!((a.stats().connections_accepted, a.stats().connections_dialled), (2, 0));
        until("the old one is gone", || a.connections().len() == 1).await;
        a.close().await;
        b.close().await;
    });
}

/// A peer is killed right after it was dialled, and starts again with another key. Both ends use
/// the connection that it dials: packets arrive at once, and no side dials again.
#[test]
fn a_restarted_peer_replaces_a_recent_connection() {
    let ca = ca();
    // Each round draws new lots.
    for _ in 0..4 {
        let living = paced_runtime();
        let dying = paced_runtime();
        let a = living.block_on(async { bind(ca.tls("a").unwrap()) });
        let b = dying.block_on(async { bind(ca.tls("b").unwrap()) });
        met(&living, &a, &dying, &b);
        let addr = b.advertise_addr();
        dying.shutdown_timeout(Duration::from_secs(5));
        drop(b);
        living.block_on(async {
            // Longer than the time within which two dials count as simultaneous.
            tokio::time::sleep(Duration::from_millis(200)).await;
            let b = bind_with(ca.tls("b").unwrap(), |config| config.bind_addr = addr);
            exchange(&b, &a, b"back").await;
            a.send_packet(&to(&b), b"welcome").await.unwrap();
            within("the answer", recv(&b)).await.unwrap();
            until("the old one is gone", || a.connections().len() == 1).await;
            let dialled = [&a, &b].map(|node| node.stats().connections_dialled);
            assert_eq!(dialled, [1, 1]);
            a.close().await;
            b.close().await;
        });
    }
}

/// Another member, whose name is bound, starts at the address of a killed one. Packets to its name
/// reach it.
#[test]
fn a_new_member_at_a_reused_address_is_reached() {
    let ca = ca();
    let bound = |name: &str| ca.tls(name).unwrap().bind_names(true).unwrap();
    let living = paced_runtime();
    let dying = paced_runtime();
    let a = living.block_on(async { bind(bound("a")) });
    let b = dying.block_on(async { bind(bound("b")) });
    met(&living, &a, &dying, &b);
    let addr = b.advertise_addr();
    dying.shutdown_timeout(Duration::from_secs(5));
    drop(b);
    living.block_on(async {
        let c = bind_with(bound("c"), |config| config.bind_addr = addr);
        let to_c = Destination { name: Some("c".into()), ..to(&c) };
        let began = Instant::now();
        let sending = async {
            loop {
                let _ = a.send_packet(&to_c, b"are you c?").await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            received = within("the packet", recv(&c)) => drop(received.unwrap()),
            () = sending => unreachable!(),
        }
        assert!(began.elapsed() < SOON, "{:?}", began.elapsed());
        assert_eq!(a.stats().connections_dialled, 2);
        a.close().await;
    });
}

/// The same happens after a leave, if the close of the connection is lost.
#[test]
fn the_first_stream_reaches_a_new_member_at_a_reused_address() {
    let ca = ca();
    let bound = |name: &str| ca.tls(name).unwrap().bind_names(true).unwrap();
    let living = paced_runtime();
    let dying = paced_runtime();
    let a = living.block_on(async { bind(bound("a")) });
    let b = dying.block_on(async { bind(bound("b")) });
    met(&living, &a, &dying, &b);
    let addr = b.advertise_addr();
    dying.shutdown_timeout(Duration::from_secs(5));
    drop(b);

    living.block_on(async {
        let c = bind_with(bound("c"), |config| config.bind_addr = addr);
        let to_c = Destination { name: Some("c".into()), ..to(&c) };
        a.send_packet(&to_c, b"lost without an error").await.unwrap();

        let mut stream = a.open_stream(&to_c, SOON).await.unwrap();
        stream.write_all(b"hello").await.unwrap();
        within("the stream", c.accept_stream()).await.unwrap();
        assert_eq!(a.stats().names_refused, 0);
    });
}
