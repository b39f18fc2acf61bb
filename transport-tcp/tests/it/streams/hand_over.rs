//! Settings, limits and errors.

use std::convert::identity;
use std::future::{Ready, pending};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use memberlist_transport::{OpenError, SendError, Transport};
use memberlist_transport_tcp::BindError;
use memberlist_transport_tcp::streams::{Connection, HandOverError, StreamConfig, StreamTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::sleep;

use super::{SECOND, addr, config, dialling, send, without_dials};
use crate::common::{receive, to};

#[tokio::test]
async fn an_address_that_no_peer_can_dial_is_rejected() {
    for addr in ["0.0.0.0:7946", "[::ffff:0.0.0.0]:7946", "10.0.0.1:0", "224.0.0.1:7946"] {
        let config = StreamConfig::new(addr.parse().unwrap());
        let created = StreamTransport::new(config, |_| pending::<io::Result<Connection>>());
        assert!(matches!(created, Err(BindError::IncompleteAdvertiseAddr { .. })), "{addr}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_or_dropped_transport_rejects_streams() {
    let closed = without_dials(config(1));
    let acceptors = [closed.acceptor(), without_dials(config(2)).acceptor()];
    assert!(!acceptors[0].is_closed());
    tokio::join!(acceptors[0].closed(), closed.close(), acceptors[1].closed());
    for acceptor in acceptors {
        assert!(acceptor.is_closed());
        assert_eq!(acceptor.hand_over(duplex(1).0), Err(HandOverError::Closed));
    }
}

#[tokio::test(start_paused = true)]
async fn only_streams_with_an_address_count_for_the_limit_of_a_source() {
    let mut config = config(1);
    config.max_handshakes = 4;
    config.max_handshakes_per_source = 1;
    let server = without_dials(config);
    let from = |far: DuplexStream| Connection::from(far).with_remote_addr(addr(2));
    let (mut oldest, far) = duplex(64);
    server.acceptor().hand_over(from(far)).unwrap();
    let rejected = server.acceptor().hand_over(from(duplex(64).0));
    assert_eq!(rejected, Err(HandOverError::TooManyHandshakes { remote: addr(2) }));

    let mut silent = Vec::new();
    for (near, far) in [(); 4].map(|()| duplex(64)) {
        server.acceptor().hand_over(far).unwrap();
        silent.push(near);
    }
    assert_eq!(oldest.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(server.stats().handshakes_dropped_over_limit, 2);
    sleep(SECOND * 6).await;
    assert_eq!(server.stats().handshakes_timed_out, 4);
}

#[tokio::test(start_paused = true)]
async fn peers_without_an_address_share_no_limit_of_connections() {
    let mut limited = config(1);
    limited.max_connections_per_source = 1;
    let server = without_dials(limited);
    let clients = [2, 3, 4].map(|host| dialling(config(host), &server, identity, identity));
    for client in &clients {
        send(client, &server, b"x").await;
        assert_eq!(receive(&server).await.1, client.advertise_addr().into());
    }
    assert_eq!(server.connection_count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_another_protocol_is_closed() {
    let server = without_dials(config(1));
    let (mut near, far) = duplex(1024);
    server.acceptor().hand_over(far).unwrap();
    near.write_all(&[b'x'; 100]).await.unwrap();
    assert_eq!(near.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(server.stats().handshakes_failed, 1);
}

#[tokio::test(start_paused = true)]
async fn a_refused_dial_shows_a_crash_only_with_the_setting() {
    assert!(!without_dials(config(1)).shows_crashes());
    for shows_crashes in [false, true] {
        let mut config = config(1);
        config.shows_crashes = shows_crashes;
        let checked = without_dials(config).check_process(&addr(2).into(), SECOND).await;
        let Err(OpenError::Io { source, .. }) = checked else { panic!("{checked:?}") };
        assert_eq!(source.kind() == ErrorKind::ConnectionRefused, shows_crashes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_panics_counts_as_failed() {
    let dial =
        |_| -> Ready<io::Result<Connection>> { std::panic::resume_unwind(Box::new("on purpose")) };
    let transport = StreamTransport::new(config(1), dial).unwrap();
    for dials in 1..=2 {
        transport.send_packet(&addr(2).into(), b"x").await.unwrap();
        sleep(SECOND / 100).await;
        let sent = transport.send_packet(&addr(2).into(), b"x").await;
        assert!(matches!(sent, Err(SendError::Io { .. })), "{sent:?}");
        assert_eq!(transport.stats().dials_failed, dials);
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn close_ends_the_dial_of_a_requested_stream() {
    let server = without_dials(config(1));
    let acceptor = server.acceptor();
    let completed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&completed);
    let dial = move |_| {
        let acceptor = acceptor.clone();
        let counter = Arc::clone(&counter);
        async move {
            sleep(SECOND / 2).await;
            counter.fetch_add(1, Ordering::Relaxed);
            let (near, far) = duplex(1024);
            acceptor.hand_over(far).map(|()| near).map_err(io::Error::other)
        }
    };
    let client = StreamTransport::new(config(2), dial).unwrap();
    send(&client, &server, b"x").await;
    server.confirm_packet(&receive(&server).await.1);
    server.open_stream(&to(&client), SECOND / 10).await.unwrap_err();
    client.close().await;
    sleep(SECOND).await;
    assert_eq!(completed.load(Ordering::Relaxed), 1);
}
