//! Peers behind NAT, and peers behind a TCP proxy.

use std::net::Ipv4Addr;
use std::time::Duration;

use memberlist_transport::Transport;
use memberlist_transport::conformance::{Middlebox, pace_paused_clock};
use memberlist_transport_tcp::{TcpTransport, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::common::{MAX_WAIT, config, receive, to, until, with_tls};

/// Forwards connections to this transport.
fn proxy(to: &TcpTransport) -> Middlebox {
    let proxy = Middlebox::bind(Ipv4Addr::LOCALHOST.into()).unwrap();
    proxy.forward_to(to.advertise_addr());
    proxy
}

/// Binds a transport that nobody can dial. Its connections come from the IP address that it
/// advertises.
pub(crate) fn hidden(tls: Option<TlsConfig>) -> TcpTransport {
    let mut config = config();
    config.advertise_addr = Some("127.0.0.1:9".parse().unwrap());
    config.tls = tls;
    TcpTransport::bind(config).unwrap()
}

/// Its address cannot be reached. The other node answers over the connection that it has opened,
/// and asks it to open streams.
#[tokio::test(start_paused = true)]
async fn a_node_behind_nat_is_reached_over_its_own_connection() {
    pace_paused_clock();
    let open = TcpTransport::bind(config()).unwrap();
    let mut hidden = config();
    // Nothing listens there.
    hidden.advertise_addr = Some("127.0.0.1:9".parse().unwrap());
    let hidden = TcpTransport::bind(hidden).unwrap();
    hidden.send_packet(&to(&open), b"hello").await.unwrap();
    let (packet, source) = receive(&open).await;
    assert_eq!((&packet[..], source.addr), (&b"hello"[..], hidden.advertise_addr()));
    open.send_packet(&to(&hidden), b"welcome").await.unwrap();
    assert_eq!(receive(&hidden).await.0, b"welcome");

    let to_hidden = to(&hidden);
    let (near, far) = tokio::join!(open.open_stream(&to_hidden, MAX_WAIT), hidden.accept_stream());
    let (mut near, (mut far, source)) = (near.unwrap(), far.unwrap());
    assert_eq!(source.addr, open.advertise_addr());
    near.write_all(b"state").await.unwrap();
    near.shutdown().await.unwrap();
    let mut read = Vec::new();
    timeout(MAX_WAIT, far.read_to_end(&mut read)).await.unwrap().unwrap();
    assert_eq!(read, b"state");
}

#[tokio::test(start_paused = true)]
async fn packets_and_streams_pass_a_proxy() {
    pace_paused_clock();
    let tls = TlsConfig::cluster_ca().unwrap().tls("node").unwrap();
    let [server, client] = [(); 2].map(|()| with_tls(tls.clone()));
    let proxy = proxy(&server);
    let through = proxy.addr().into();
    client.send_packet(&through, b"hello").await.unwrap();
    let (packet, source) = receive(&server).await;
    assert_eq!((&packet[..], source.addr), (&b"hello"[..], client.advertise_addr()));
    let (near, far) = tokio::join!(client.open_stream(&through, MAX_WAIT), server.accept_stream());
    let (mut near, (mut far, _)) = (near.unwrap(), far.unwrap());
    near.write_all(b"x").await.unwrap();
    assert_eq!(timeout(MAX_WAIT, far.read_u8()).await.unwrap().unwrap(), b'x');
}

#[tokio::test(start_paused = true)]
async fn a_stream_reaches_a_node_behind_a_firewall() {
    pace_paused_clock();
    let open = TcpTransport::bind(config()).unwrap();
    let hidden = hidden(None);
    hidden.send_packet(&to(&open), b"hello").await.unwrap();
    open.confirm_packet(&receive(&open).await.1);
    open.open_stream(&to(&hidden), MAX_WAIT).await.unwrap();
    timeout(MAX_WAIT, hidden.accept_stream()).await.unwrap().unwrap();
    assert_eq!(open.stats().connections_dialled + open.stats().dials_failed, 0);
}

/// The hidden node sends only to the first peer. The second one can reach it again all the same.
#[tokio::test(start_paused = true)]
async fn all_connections_are_replaced_after_a_nat_has_lost_them() {
    pace_paused_clock();
    let tls = TlsConfig::cluster_ca().unwrap().tls("node").unwrap();
    let hidden = hidden(Some(tls.clone()));
    let peers = [(); 2].map(|()| with_tls(tls.clone()));
    let nats = peers.each_ref().map(proxy);
    for (peer, nat) in peers.iter().zip(&nats) {
        hidden.send_packet(&nat.addr().into(), b"hello").await.unwrap();
        receive(peer).await;
    }
    nats.iter().for_each(Middlebox::silence_flows);
    let probing = async {
        loop {
            hidden.send_packet(&nats[0].addr().into(), b"probe").await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = until("a new connection", || peers[1].connection_count() == 2) => {}
        never = probing => never,
    }
    peers[1].send_packet(&to(&hidden), b"answer").await.unwrap();
    assert_eq!(receive(&hidden).await.0, b"answer");
}

#[tokio::test(start_paused = true)]
async fn the_longest_timeouts_work() {
    pace_paused_clock();
    let [a, b] = [(); 2].map(|()| {
        let mut config = config();
        config.handshake_timeout = Duration::MAX;
        config.idle_timeout = Duration::MAX;
        config.read_timeout = Duration::MAX;
        config.write_timeout = Duration::MAX;
        config.stream_timeout = Some(Duration::MAX);
        config.max_connections = usize::MAX;
        config.max_packets_waiting = usize::MAX;
        config.max_packets_received = usize::MAX;
        config.max_inbound_streams = usize::MAX;
        TcpTransport::bind(config).unwrap()
    });
    for (from, at) in [(&a, &b), (&b, &a)] {
        from.send_packet(&to(at), b"hello").await.unwrap();
        at.confirm_packet(&receive(at).await.1);
        from.open_stream(&to(at), Duration::MAX).await.unwrap().write_all(b"x").await.unwrap();
        assert_eq!(at.accept_stream().await.unwrap().0.read_u8().await.unwrap(), b'x');
    }
}
