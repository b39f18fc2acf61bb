//! Transports without certificates, whose peers prove a key.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use memberlist_transport::{ClusterKeys, Transport, conformance, lock};
use memberlist_transport_quic::{QuicConfig, QuicTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, advance, sleep};

use crate::common::{TIMEOUT, bind, bind_keyed, ca, exchange, to, until, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transport_with_keys_passes_the_suite() {
    let transports = async |addr| bind_keyed(addr, &[1]).0;
    tokio::join!(conformance::check(transports), conformance::check_middleboxes(transports));
}

#[tokio::test]
async fn one_common_key_is_enough_in_both_directions() {
    for (first, second) in [(&[3, 1][..], &[2, 1][..]), (&[1], &[2, 1]), (&[2, 1], &[1])] {
        let ((a, _), (b, _)) = (bind_keyed(None, first), bind_keyed(None, second));
        exchange(&a, &b, b"hello").await;
        exchange(&b, &a, b"hello").await;
    }
}

#[tokio::test]
async fn both_sides_report_different_keys() {
    let ((a, keys_a), (b, keys_b)) = (bind_keyed(None, &[1]), bind_keyed(None, &[2, 3]));
    let error = a.open_stream(&to(&b), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("no common key"), "{error}");
    until("the handshake is counted", || b.stats().handshakes_failed == 1).await;
    assert_eq!(*lock(&keys_a.mismatches), [(b.advertise_addr(), true)]);
    assert_eq!(*lock(&keys_b.mismatches), [(a.advertise_addr(), false)]);
    assert!(a.connections().is_empty() && b.connections().is_empty());
}

/// The peer with the removed key does not cooperate: it keeps that key, and so its connection.
#[tokio::test(start_paused = true)]
async fn a_removed_key_ends_the_connections_of_peers_without_another_one() {
    conformance::pace_paused_clock();
    let [(node, keys), (member, _), (former, _)] =
        [&[1][..], &[1, 2], &[1]].map(|numbers| bind_keyed(None, numbers));
    exchange(&former, &node, b"before").await;
    let mut stream = member.open_stream(&to(&node), TIMEOUT).await.unwrap();
    stream.write_u8(1).await.unwrap();
    let (mut accepted, _) = within("the stream", node.accept_stream()).await.unwrap();
    *lock(&keys.numbers) = vec![2];
    let removed = Instant::now();
    while !former.connections().is_empty() {
        assert!(removed.elapsed() < Duration::from_secs(16), "the connection is still open");
        advance(Duration::from_millis(100)).await;
        sleep(Duration::from_millis(5)).await;
    }
    former.open_stream(&to(&node), TIMEOUT).await.unwrap_err();
    stream.write_u8(2).await.unwrap();
    assert_eq!(within("the bytes", accepted.read_u16()).await.unwrap(), 0x0102);
    exchange(&member, &node, b"after").await;
}

#[tokio::test]
async fn a_transport_that_has_received_no_keys_names_the_cause() {
    let forgotten = QuicTransport::bind_addr(([127, 0, 0, 1], 0).into()).unwrap();
    let (peer, _) = bind_keyed(None, &[1]);
    let error = forgotten.open_stream(&to(&peer), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("set_cluster_keys"), "{error}");
}

/// A keyring with key 1 that, once armed, panics on its next use.
#[derive(Default)]
struct PanicOnce {
    is_armed: AtomicBool,
}

impl ClusterKeys for PanicOnce {
    fn secrets(&self) -> Vec<[u8; 32]> {
        assert!(!self.is_armed.swap(false, Relaxed), "on purpose");
        vec![[1; 32]]
    }

    /// The default calls `secrets`, which could trigger the panic outside the dial.
    fn lasting_secret(&self) -> Option<[u8; 32]> {
        Some([1; 32])
    }

    fn report_mismatch(&self, _: SocketAddr, _: bool) {}
}

/// A dial that stayed in the pool after its panic would fail all later dials to that peer.
#[tokio::test(start_paused = true)]
async fn a_dial_that_panics_is_retried() {
    conformance::pace_paused_clock();
    let (peer, _) = bind_keyed(None, &[1]);
    let buggy = QuicTransport::bind_addr(([127, 0, 0, 1], 0).into()).unwrap();
    let keys = Arc::new(PanicOnce::default());
    buggy.set_cluster_keys(keys.clone());

    keys.is_armed.store(true, Relaxed);
    buggy.open_stream(&to(&peer), TIMEOUT).await.unwrap();
    assert_eq!(buggy.stats().dials_failed, 1);
    exchange(&buggy, &peer, b"hello").await;
}

#[tokio::test]
async fn a_reload_removes_no_certificates() {
    let tls = ca().tls("node").unwrap();
    let (a, b) = (bind(tls.clone()), bind(tls));
    let empty = QuicConfig::without_certificates(a.local_addr()).unwrap().tls;
    assert!(a.reload(empty).unwrap_err().to_string().contains("no certificate"));
    exchange(&a, &b, b"hello").await;
}
