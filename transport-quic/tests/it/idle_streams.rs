//! The TCP port beside QUIC: who may use it, and its limits.

use std::sync::Arc;

use memberlist_transport::{IdleStream, Transport};
use memberlist_transport_quic::{BindError, QuicConfig, QuicTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{bind_with, ca, config, to, until, within};

fn pair() -> (QuicTransport, QuicTransport) {
    let tls = ca().tls("node").unwrap();
    let watching = |config: &mut QuicConfig| config.shows_crashes = true;
    (bind_with(tls.clone(), watching), bind_with(tls, watching))
}

async fn idle_stream(a: &QuicTransport, b: &QuicTransport) -> (IdleStream, IdleStream) {
    let opening = async {
        let mut stream = a.open_stream(&to(b), crate::common::TIMEOUT).await.unwrap();
        stream.write_all(b"x").await.unwrap();
        a.make_idle(stream, Some(&to(b))).await.unwrap()
    };
    let accepting = async {
        let (mut stream, _) = b.accept_stream().await.unwrap();
        stream.read_u8().await.unwrap();
        b.make_idle(stream, None).await.unwrap()
    };
    within("an idle stream", async { tokio::join!(opening, accepting) }).await
}

#[tokio::test]
async fn connections_without_a_valid_token_are_refused_and_counted() {
    let (a, b) = pair();
    let mut other = TcpStream::connect(b.local_addr()).await.unwrap();
    other.write_all(&[0; 16]).await.unwrap();
    until("the unknown token", || b.stats().idle_streams_refused == 1).await;
    // The connection ends, with or without an error.
    let _ = within("its end", other.read_to_end(&mut Vec::new())).await;

    let (near, mut far) = idle_stream(&a, &b).await;
    drop(near);
    assert_eq!(within("the end", far.read(&mut [0])).await.unwrap(), 0);
    assert_eq!(b.stats().idle_streams_refused, 1);

    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(TcpStream::connect(b.local_addr()).await.unwrap());
    }
    until("connections above the limit", || b.stats().idle_streams_refused == 1 + 200 - 64).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
async fn a_taken_tcp_port_is_an_error_and_port_zero_finds_another() {
    let tls = ca().tls("node").unwrap();
    // At 127.0.0.1, another test may use the same port number in the other protocol.
    let taken = TcpListener::bind("127.0.0.77:0").await.unwrap();
    let mut config = config(tls);
    config.bind_addr = taken.local_addr().unwrap();
    config.shows_crashes = true;
    let refused = QuicTransport::bind(config.clone());
    assert!(matches!(refused, Err(BindError::CrashPort { .. })), "{refused:?}");
    config.bind_addr.set_port(0);
    let node = QuicTransport::bind(config.clone()).unwrap();
    assert!(node.shows_crashes());
    // Without the setting, other programs can use the TCP port.
    config.shows_crashes = false;
    let quiet = QuicTransport::bind(config).unwrap();
    assert!(!quiet.shows_crashes());
    drop(TcpListener::bind(quiet.local_addr()).await.unwrap());
}

#[tokio::test]
async fn a_peer_without_idle_streams_refuses_them() {
    let tls = ca().tls("node").unwrap();
    let a = Arc::new(bind_with(tls.clone(), |config| config.shows_crashes = true));
    let b = Arc::new(crate::common::bind(tls));
    let mut stream = a.open_stream(&to(&b), crate::common::TIMEOUT).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let (far, _) = within("the stream", b.accept_stream()).await.unwrap();
    let to_b = to(&b);
    let (near, far) = within("both ends", async {
        tokio::join!(a.make_idle(stream, Some(&to_b)), b.make_idle(far, None))
    })
    .await;
    assert!(near.is_err() && far.is_err());
}
