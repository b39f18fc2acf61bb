//! Peers behind NAT, and peers behind a TCP proxy.

use std::net::SocketAddr;

use memberlist_transport::Transport;
use memberlist_transport_tcp::{TcpTransport, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::common::{MAX_WAIT, config, receive, to, with_tls};

/// Forwards connections to `to`, as a load balancer does.
async fn proxy(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut server = TcpStream::connect(to).await.unwrap();
                // An end of either side is no error here.
                let _ = copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });
    addr
}

/// Its address cannot be reached. The other node answers over the connection that it has opened, and asks it to open
/// streams.
#[tokio::test]
async fn a_node_behind_nat_is_reached_over_its_own_connection() {
    let open = TcpTransport::bind(config()).unwrap();
    let mut hidden = config();
    // Nothing listens there.
    hidden.advertise_addr = Some("127.0.0.99:9".parse().unwrap());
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

#[tokio::test]
async fn packets_and_streams_pass_a_proxy() {
    let tls = TlsConfig::cluster_ca().unwrap().tls("node").unwrap();
    let [server, client] = [(); 2].map(|()| with_tls(tls.clone()));
    let through = proxy(server.advertise_addr()).await.into();
    client.send_packet(&through, b"hello").await.unwrap();
    let (packet, source) = receive(&server).await;
    assert_eq!((&packet[..], source.addr), (&b"hello"[..], client.advertise_addr()));
    let (near, far) = tokio::join!(client.open_stream(&through, MAX_WAIT), server.accept_stream());
    let (mut near, (mut far, _)) = (near.unwrap(), far.unwrap());
    near.write_all(b"x").await.unwrap();
    assert_eq!(timeout(MAX_WAIT, far.read_u8()).await.unwrap().unwrap(), b'x');
}
