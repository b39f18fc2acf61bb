//! Peers that complete the TLS handshake, but have no key.

use std::time::Duration;

use memberlist_transport::conformance::{pace_paused_clock, until};
use memberlist_transport::{Transport, decode_member_addr};
use quinn::Endpoint;
use tokio::time::timeout;

use super::*;
use crate::endpoint::Certificates;
use crate::{QuicConfig, QuicTransport};

const MAX_WAIT: Duration = Duration::from_secs(30);

struct OneKey;

impl ClusterKeys for OneKey {
    fn secrets(&self) -> Vec<Secret> {
        vec![[1; 32]]
    }

    fn report_mismatch(&self, _: SocketAddr, _: bool) {}
}

fn config() -> QuicConfig {
    QuicConfig::without_certificates(([127, 0, 0, 1], 0).into()).unwrap()
}

fn member(config: QuicConfig) -> QuicTransport {
    let transport = QuicTransport::bind(config).unwrap();
    transport.set_cluster_keys(Arc::new(OneKey));
    transport
}

fn outsider() -> Endpoint {
    let config = config();
    let Certificates { client, server, .. } =
        Certificates::new(config.tls.clone(), &config).unwrap();
    let mut endpoint = Endpoint::server(Arc::unwrap_or_clone(server), config.bind_addr).unwrap();
    endpoint.set_default_client_config(client);
    endpoint
}

async fn connect(outsider: &Endpoint, to: &QuicTransport) -> Connection {
    outsider.connect(to.advertise_addr(), "memberlist.invalid").unwrap().await.unwrap()
}

async fn assert_rejected(connection: &Connection) {
    let ended = timeout(MAX_WAIT, connection.closed()).await.unwrap();
    assert!(is_rejection(&ended), "{ended}");
    let received = connection.stats().frame_rx;
    assert_eq!((received.stream, received.datagram), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_offer_takes_over_no_address() {
    pace_paused_clock();
    let (a, b, relay) = (member(config()), member(config()), outsider());
    a.send_packet(&relay.local_addr().unwrap().into(), b"secret").await.unwrap();
    let from_a = relay.accept().await.unwrap().await.unwrap();
    let offer = receive(&from_a).await.unwrap();
    assert_eq!(decode_member_addr(&offer), Some(a.advertise_addr()));
    let to_b = connect(&relay, &b).await;
    hello::send(&to_b, &offer).await.unwrap();
    assert_rejected(&to_b).await;
    assert!(b.connections().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_returns_the_offer_receives_no_packet() {
    pace_paused_clock();
    let (a, mirror) = (member(config()), outsider());
    a.send_packet(&mirror.local_addr().unwrap().into(), b"secret").await.unwrap();
    let from_a = mirror.accept().await.unwrap().await.unwrap();
    let offer = receive(&from_a).await.unwrap();
    hello::send(&from_a, &offer[hello::BYTES + 1..]).await.unwrap();
    assert!(is_rejection(&timeout(MAX_WAIT, from_a.closed()).await.unwrap()));
    assert_eq!(from_a.stats().frame_rx.datagram, 0);
    assert!(a.connections().is_empty());
}

#[tokio::test]
async fn a_packet_before_the_proof_ends_the_connection() {
    let node = member(config());
    let connection = connect(&outsider(), &node).await;
    connection.send_datagram("early".into()).unwrap();
    assert_rejected(&connection).await;
    assert_eq!(node.stats().packets_received, 0);
}

#[tokio::test]
async fn an_unproved_peer_can_fill_no_buffer() {
    let node = member(config());
    let connection = connect(&outsider(), &node).await;
    let (mut stream, _) = connection.open_bi().await.unwrap();
    assert_eq!(stream.write(&[0; 100_000]).await.unwrap(), MAX_PROOF_BYTES as usize);
}

#[tokio::test(start_paused = true)]
async fn silent_peers_displace_no_member_and_block_no_new_one() {
    pace_paused_clock();
    let mut limits = config();
    limits.max_connections = 2;
    limits.max_handshakes = 4;
    limits.handshake_timeout = MAX_WAIT;
    let (node, old, new) = (member(limits), member(config()), member(config()));
    let to = node.advertise_addr().into();
    old.send_packet(&to, b"old").await.unwrap();
    until("the member is connected", || node.connections().len() == 1).await;
    let outsider = outsider();
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(connect(&outsider, &node).await);
    }
    new.open_stream(&to, MAX_WAIT).await.unwrap();
    until("both members are connected", || node.connections().len() == 2).await;
    let stats = node.stats();
    assert_eq!((stats.connections_accepted, stats.connections_evicted), (2, 0));
}
