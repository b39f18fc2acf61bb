//! The contract of `Transport`, over in-memory streams and over buffered sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_transport::memory::{LinkConfig, MemoryNetwork, MemoryStream, MemoryTransport};
use memberlist_transport::{Destination, OpenError, Transport, conformance, lock};
use memberlist_transport_tcp::TcpTransport;
use memberlist_transport_tcp::streams::{Acceptor, Connection, StreamConfig, StreamTransport};
use tokio::io::BufStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::SECOND;
use crate::common::{MAX_WAIT, receive, to};

/// Gives the listener of a closed transport the time to end.
async fn wait_if_reused(addr: Option<SocketAddr>) -> SocketAddr {
    if addr.is_some() {
        sleep(SECOND / 2).await;
    }
    addr.unwrap_or(([127, 0, 0, 1], 0).into())
}

async fn in_memory(network: &MemoryNetwork, addr: Option<SocketAddr>) -> StreamTransport {
    let host = Arc::new(network.bind(wait_if_reused(addr).await).unwrap());
    let mut config = StreamConfig::new(host.advertise_addr());
    config.shows_crashes = true;
    config.max_inbound_streams = 64;
    let dialling = Arc::clone(&host);
    let transport =
        StreamTransport::new(config, move |to| dial(Arc::clone(&dialling), to)).unwrap();
    let acceptor = transport.acceptor();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = acceptor.closed() => return host.close().await,
                Ok((stream, _)) = host.accept_stream() => drop(acceptor.hand_over(stream)),
            }
        }
    });
    transport
}

async fn dial(host: Arc<MemoryTransport>, to: Destination) -> io::Result<MemoryStream> {
    host.open_stream(&to, Duration::MAX).await.map_err(|error| match error {
        OpenError::Io { source, .. } => source,
        error => io::Error::other(error),
    })
}

async fn on_sockets(addr: Option<SocketAddr>) -> StreamTransport {
    rlimit::increase_nofile_limit(u64::MAX).unwrap();
    let listener = TcpListener::bind(wait_if_reused(addr).await).await.unwrap();
    let config = StreamConfig::new(listener.local_addr().unwrap());
    let dial = |to: Destination| async move {
        until_closed_ports_are_free().await;
        buffered(TcpStream::connect(to.addr).await?)
    };
    let transport = StreamTransport::new(config, dial).unwrap();
    let listening = tokio::spawn(listen(listener, transport.acceptor()));
    lock(&LISTENERS).push((transport.acceptor(), listening));
    transport
}

static LISTENERS: Mutex<Vec<(Acceptor, JoinHandle<()>)>> = Mutex::new(Vec::new());

/// The suite expects a free port after `close`, but the application's listener ends in a task of
/// its own.
async fn until_closed_ports_are_free() {
    let are_free =
        || lock(&LISTENERS).iter().all(|(it, task)| !it.is_closed() || task.is_finished());
    conformance::until("the closed listeners have ended", are_free).await;
}

fn buffered(tcp: TcpStream) -> io::Result<Connection> {
    tcp.set_nodelay(true)?;
    Ok(BufStream::new(tcp).into())
}

async fn listen(listener: TcpListener, acceptor: Acceptor) {
    loop {
        let (tcp, _) = tokio::select! {
            () = acceptor.closed() => return,
            accepted = listener.accept() => accepted.unwrap(),
        };
        let _ = buffered(tcp).map(|connection| acceptor.hand_over(connection));
    }
}

#[tokio::test(start_paused = true)]
async fn streams_in_memory_pass_the_suite() {
    let network = MemoryNetwork::new(1);
    network.set_default_link(LinkConfig { delay: SECOND / 1000, ..LinkConfig::default() });
    conformance::check(async |addr| in_memory(&network, addr).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_sockets_pass_the_suite() {
    conformance::check(on_sockets).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn buffered_sockets_pass_the_middlebox_checks() {
    conformance::check_middleboxes(on_sockets).await;
}

#[tokio::test]
async fn the_bytes_are_those_of_the_tcp_transport() {
    let streams = on_sockets(None).await;
    let tcp = TcpTransport::bind(crate::common::config()).unwrap();
    streams.send_packet(&to(&tcp), b"there").await.unwrap();
    assert_eq!(receive(&tcp).await, (b"there".to_vec(), streams.advertise_addr().into()));
    tcp.send_packet(&to(&streams), b"back").await.unwrap();
    assert_eq!(receive(&streams).await, (b"back".to_vec(), tcp.advertise_addr().into()));
    let _near = tcp.open_stream(&to(&streams), MAX_WAIT).await.unwrap();
    assert_eq!(streams.accept_stream().await.unwrap().1, tcp.advertise_addr().into());
}
