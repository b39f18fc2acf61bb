//! Attacks and faulty peers. They are refused or dropped and counted, and other peers are not
//! affected.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::Transport;
use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport_quic::{ClusterCa, QuicTransport};
use quinn::crypto::rustls::QuicClientConfig;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncReadExt;
use tokio::net::UdpSocket;

use crate::common::{
    TIMEOUT, bind, bind_with, ca, exchange, recv, ring_provider, to, until, within,
};

/// A plain QUIC client with a certificate of the cluster. It can break all rules of the protocol.
async fn insider(ca: &ClusterCa, server: &QuicTransport) -> (quinn::Endpoint, quinn::Connection) {
    let (endpoint, connection) = connect(ca, server, quinn::TransportConfig::default()).await;
    send_hello(&endpoint, &connection).await;
    (endpoint, connection)
}

async fn send_hello(endpoint: &quinn::Endpoint, connection: &quinn::Connection) {
    let ip = std::net::Ipv4Addr::LOCALHOST.to_ipv6_mapped().octets();
    let port = endpoint.local_addr().unwrap().port().to_be_bytes();
    let mut hello = connection.open_uni().await.unwrap();
    hello.write_all(&[&ip[..], &port].concat()).await.unwrap();
    hello.finish().unwrap();
}

/// Completes only the TLS handshake.
async fn connect(
    ca: &ClusterCa,
    server: &QuicTransport,
    transport: quinn::TransportConfig,
) -> (quinn::Endpoint, quinn::Connection) {
    let certificate = ca.issue("insider").unwrap();
    let chain = vec![CertificateDer::from_pem_slice(certificate.cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert_pem().as_bytes()).unwrap()).unwrap();
    let provider = ring_provider();
    let mut tls = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    tls.alpn_protocols = vec![b"memberlist/2".to_vec()];
    let tls = QuicClientConfig::try_from(tls).unwrap();
    let mut endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut config = quinn::ClientConfig::new(Arc::new(tls));
    config.transport_config(Arc::new(transport));
    endpoint.set_default_client_config(config);
    let dialled = endpoint.connect(server.advertise_addr(), "node").unwrap();
    let connection = within("the handshake", dialled).await.unwrap();
    (endpoint, connection)
}

/// Datagrams that are not QUIC, or belong to no connection, are counted and get no answer.
#[tokio::test(start_paused = true)]
async fn foreign_datagrams_are_counted_and_get_no_answer() {
    pace_paused_clock();
    let tls = ca().tls("node").unwrap();
    let (node, peer) = (bind(tls.clone()), bind(tls));
    exchange(&peer, &node, b"before").await;
    let before = node.stats().foreign_datagrams;
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut rng = StdRng::seed_from_u64(7);
    // A plain memberlist packet, a packet of Go memberlist, a DNS packet, and noise of all sizes.
    let mut datagrams = vec![
        [&[0x4d, 1][..], &[7; 60]].concat(),
        vec![8, 1, 2, 3],
        [&[0, 1, 1, 0][..], &[0; 20]].concat(),
    ];
    for _ in 0..500 {
        let mut noise = vec![0; rng.random_range(1..1400)];
        rng.fill_bytes(&mut noise);
        datagrams.push(noise);
    }
    for datagram in &datagrams {
        attacker.send_to(datagram, node.advertise_addr()).await.unwrap();
        tokio::task::yield_now().await;
    }
    exchange(&peer, &node, b"after").await;
    until("most of it is counted", || {
        // Some look like the first packet of a handshake, or were lost.
        node.stats().foreign_datagrams >= before + datagrams.len() as u64 * 9 / 10
    })
    .await;
    assert_eq!((node.stats().connections_accepted, node.stats().migrations), (1, 0));
    let mut answer = [0; 2048];
    // Larger datagrams with an unknown QUIC version may get a list of the supported versions.
    while let Ok((len, _)) = attacker.try_recv_from(&mut answer) {
        assert!(len < 100, "an answer has {len} bytes");
    }
}

/// The attacker starts handshakes and does not continue them.
#[tokio::test(start_paused = true)]
async fn stalled_handshakes_are_limited_and_time_out() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| {
        config.handshake_timeout = Duration::from_millis(700);
        config.retry_above_handshakes = 1000;
        config.max_handshakes = 8;
        config.max_handshakes_per_source = 4;
    });
    let stalled = first_packets(&ca, 12).await;
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for first in &stalled {
        attacker.send_to(first, node.advertise_addr()).await.unwrap();
    }
    until("those over the limit are counted", || node.stats().handshakes_dropped_over_limit == 8)
        .await;
    until("the others time out", || node.stats().handshakes_timed_out == 4).await;
    let peer = bind(ca.tls("peer").unwrap());
    exchange(&peer, &node, b"undisturbed").await;
}

/// Peers without a certificate hold all places for handshakes. A new peer can still connect.
#[tokio::test(start_paused = true)]
async fn the_oldest_handshake_gives_way_to_a_new_one() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| {
        config.handshake_timeout = TIMEOUT * 2;
        config.retry_above_handshakes = 1000;
        config.max_handshakes = 4;
    });
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for first in first_packets(&ca, 4).await {
        attacker.send_to(&first, node.advertise_addr()).await.unwrap();
    }
    let peer = bind(ca.tls("peer").unwrap());
    until("they are there", || node.stats().udp_datagrams_received >= 4).await;
    exchange(&peer, &node, b"undisturbed").await;
    until("one is counted", || node.stats().handshakes_dropped_over_limit == 1).await;
    assert_eq!(node.stats().handshakes_timed_out, 0);
}

/// Above a number of handshakes, a peer must confirm its address.
#[tokio::test(start_paused = true)]
async fn a_flood_of_handshakes_gets_retries() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| config.retry_above_handshakes = 4);
    let flood = first_packets(&ca, 40).await;
    let attacker = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for first in &flood {
        attacker.send_to(first, node.advertise_addr()).await.unwrap();
    }
    until("most are asked", || node.stats().retries_sent >= 36).await;
    // A regular peer gets a retry too, and then connects.
    let peer = bind(ca.tls("peer").unwrap());
    exchange(&peer, &node, b"undisturbed").await;
    assert!(node.stats().retries_sent >= 37);
}

/// Returns the first packets of handshakes that are not continued.
async fn first_packets(ca: &ClusterCa, count: usize) -> Vec<Vec<u8>> {
    let mut packets = Vec::new();
    for _ in 0..count {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr: SocketAddr = silent.local_addr().unwrap();
        let dialler = bind(ca.tls("dialler").unwrap());
        dialler.send_packet(&addr.into(), b"x").await.unwrap();
        let mut buf = vec![0; 2048];
        let (len, _) = within("a first packet", silent.recv_from(&mut buf)).await.unwrap();
        packets.push(buf[..len].to_vec());
    }
    packets
}

/// A flood from one peer with a certificate fills its share of the queue only.
#[tokio::test(start_paused = true)]
async fn a_flood_of_packets_leaves_room_for_others() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| config.max_packets_received = 64);
    let (_endpoint, flooding) = insider(&ca, &node).await;
    until("it floods", || {
        for _ in 0..200 {
            let _ = flooding.send_datagram(vec![7; 1000].into());
        }
        node.stats().packets_dropped_over_limit > 1000
    })
    .await;
    assert!(node.stats().packets_received <= 16);
    let peer = bind(ca.tls("peer").unwrap());
    peer.send_packet(&to(&node), b"regular").await.unwrap();
    let regular = async { while recv(&node).await.unwrap().0 != b"regular" {} };
    within("the regular packet", regular).await;
}

/// A peer with a certificate opens streams and sends no data. Streams above the limits are refused.
/// Others are accepted once the silent ones have timed out.
#[tokio::test(start_paused = true)]
async fn stalled_streams_are_limited_and_time_out() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| {
        config.max_inbound_streams = 4;
        config.max_inbound_streams_per_connection = 6;
        config.read_timeout = Duration::from_millis(300);
    });
    let (_endpoint, stalling) = insider(&ca, &node).await;
    let mut streams = Vec::new();
    for _ in 0..6 {
        let (mut send, recv) = stalling.open_bi().await.unwrap();
        send.write_all(b"x").await.unwrap();
        streams.push((send, recv));
    }
    let more = tokio::time::timeout(Duration::from_millis(200), stalling.open_bi()).await;
    assert!(more.is_err(), "more streams than one connection may have");
    until("those over the limit are refused", || node.stats().streams_dropped_over_limit == 2)
        .await;
    for _ in 0..4 {
        let (mut stream, _) = within("a stream", node.accept_stream()).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'x');
        let error = within("the timeout", stream.read_u8()).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }
    assert_eq!(node.stats().streams_timed_out, 4);
    let peer = bind(ca.tls("peer").unwrap());
    let mut stream = peer.open_stream(&to(&node), TIMEOUT).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut stream, b"y").await.unwrap();
    within("the regular stream", node.accept_stream()).await.unwrap();
}

/// Streams with packets that are too long, truncated, empty or never end.
#[tokio::test]
async fn invalid_packet_streams_are_counted() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let (_endpoint, connection) = insider(&ca, &node).await;
    let mut long = connection.open_uni().await.unwrap();
    // The node stops the stream before its end.
    let _ = long.write_all(&vec![7; 200_000]).await;
    let _ = long.finish();
    until("too long", || node.stats().packet_streams_failed == 1).await;
    let mut cut = connection.open_uni().await.unwrap();
    cut.write_all(b"half a pac").await.unwrap();
    cut.reset(0_u32.into()).unwrap();
    until("cut", || node.stats().packet_streams_failed == 2).await;
    connection.open_uni().await.unwrap().finish().unwrap();
    until("empty", || node.stats().packets_dropped_empty == 1).await;
    let mut endless = connection.open_uni().await.unwrap();
    endless.write_all(b"and so on").await.unwrap();
    until("never ended", || node.stats().packet_streams_failed == 3).await;
    // A valid packet still arrives afterwards.
    let mut whole = connection.open_uni().await.unwrap();
    whole.write_all(&[9; 3000]).await.unwrap();
    whole.finish().unwrap();
    assert_eq!(within("the whole one", recv(&node)).await.unwrap().0, [9; 3000]);
}

#[tokio::test]
async fn a_peer_without_datagrams_is_refused() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let before = node.stats().handshakes_failed;
    let mut transport = quinn::TransportConfig::default();
    transport.datagram_receive_buffer_size(None);
    let (endpoint, connection) = connect(&ca, &node, transport).await;
    send_hello(&endpoint, &connection).await;
    let end = within("the refusal", connection.closed()).await;
    assert!(end.to_string().contains("datagrams"), "{end}");
    assert_eq!(node.stats().handshakes_failed, before + 1);
}

/// The second connection may exceed the limit, because it replaces the first.
#[tokio::test(start_paused = true)]
async fn one_port_cannot_evade_the_limit_of_its_source() {
    pace_paused_clock();
    let ca = ca();
    let node = bind_with(ca.tls("node").unwrap(), |config| config.max_connections_per_source = 1);
    let (endpoint, _first) = insider(&ca, &node).await;
    let dial = || within("a handshake", endpoint.connect(node.advertise_addr(), "node").unwrap());
    let second = dial().await.unwrap();
    send_hello(&endpoint, &second).await;
    until("both are accepted", || node.connections().len() == 2).await;

    let third = dial().await.unwrap();
    send_hello(&endpoint, &third).await;
    until("the third is refused", || node.stats().connections_refused_over_limit == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_an_invalid_hello_is_counted_and_known_by_its_source() {
    pace_paused_clock();
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let (endpoint, connection) = connect(&ca, &node, quinn::TransportConfig::default()).await;
    let mut hello = connection.open_uni().await.unwrap();
    hello.write_all(b"short").await.unwrap();
    hello.finish().unwrap();
    until("it is counted", || node.stats().packet_streams_failed == 1).await;

    connection.send_datagram("packet".into()).unwrap();
    let (_, source) = within("the packet", recv(&node)).await.unwrap();
    assert_eq!(source.addr, endpoint.local_addr().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_ends_before_its_hello_replaces_no_other() {
    pace_paused_clock();
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let (endpoint, working) = connect(&ca, &node, quinn::TransportConfig::default()).await;
    working.open_uni().await.unwrap().finish().unwrap();
    until("it is accepted", || node.stats().connections_accepted == 1).await;

    let dial = endpoint.connect(node.advertise_addr(), "node").unwrap();
    let abandoned = within("the handshake", dial).await.unwrap();
    until("the handshake is confirmed", || abandoned.stats().frame_rx.handshake_done > 0).await;
    drop(abandoned);
    let outcomes = || (node.stats().connections_accepted, node.stats().handshakes_timed_out);
    until("its end is noticed", || outcomes() != (1, 0)).await;
    assert_eq!(outcomes(), (1, 1));
}

/// The peer accepts only tiny datagrams, so each packet needs a stream.
#[tokio::test(start_paused = true)]
async fn few_packets_are_sent_on_streams_at_once() {
    pace_paused_clock();
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let mut transport = quinn::TransportConfig::default();
    transport.datagram_receive_buffer_size(Some(100));
    let (endpoint, connection) = connect(&ca, &node, transport).await;
    send_hello(&endpoint, &connection).await;
    until("it is accepted", || node.connections().len() == 1).await;

    let peer = endpoint.local_addr().unwrap().into();
    for _ in 0..40 {
        node.send_packet(&peer, &[7; 500]).await.unwrap();
    }
    assert_eq!((node.stats().packets_sent_by_stream, node.stats().packets_dropped_busy), (16, 24));

    let sending = async {
        while node.stats().packets_sent_by_stream == 16 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            node.send_packet(&peer, &[7; 500]).await.unwrap();
        }
    };
    within("a finished stream makes room", sending).await;
}
