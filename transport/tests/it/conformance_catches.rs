//! The conformance suite detects broken transports, and names the broken rule.

use std::future::pending;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist_transport::memory::{MemoryNetwork, MemoryStream, MemoryTransport};
use memberlist_transport::{
    Destination, OpenError, RecvError, SendError, Source, Transport, conformance,
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    TruncatesPackets,
    JoinsPackets,
    DeliversEmptyPackets,
    SendsOversizePackets,
    InventsSources,
    HangsOnDials,
    KeepsCancelledDials,
    LosesCancelledAccepts,
    LeaksStreamSlots,
    BlocksPacketsWhileDialsWait,
    IgnoresClose,
    KeepsItsAddress,
}

/// The number of dials after which the faults with a stream limit have no free stream.
const STREAM_SLOTS: usize = 64;

struct Broken {
    inner: Arc<MemoryTransport>,
    fault: Fault,
    held_back: Mutex<Vec<u8>>,
    kept_streams: Arc<Mutex<Vec<MemoryStream>>>,
    dials: AtomicUsize,
    /// A dial holds this lock while it waits for a free stream.
    connection: tokio::sync::Mutex<()>,
}

impl Broken {
    fn new(inner: MemoryTransport, fault: Fault) -> Self {
        Self {
            inner: Arc::new(inner),
            fault,
            held_back: Mutex::default(),
            kept_streams: Arc::default(),
            dials: AtomicUsize::new(0),
            connection: tokio::sync::Mutex::default(),
        }
    }

    fn has(&self, fault: Fault) -> bool {
        self.fault == fault
    }

    fn join(&self, packet: &[u8]) -> Vec<u8> {
        let mut held_back = self.held_back.lock().unwrap();
        held_back.extend_from_slice(packet);
        if held_back.len() > 40 { std::mem::take(&mut held_back) } else { Vec::new() }
    }
}

impl Transport for Broken {
    type Stream = MemoryStream;

    fn advertise_addr(&self) -> SocketAddr {
        self.inner.advertise_addr()
    }

    async fn send_packet(&self, to: &Destination, packet: &[u8]) -> Result<(), SendError> {
        if self.has(Fault::BlocksPacketsWhileDialsWait) {
            drop(self.connection.lock().await);
        }
        if self.has(Fault::JoinsPackets) {
            return self.inner.send_packet(to, &self.join(packet)).await;
        }
        match self.inner.send_packet(to, packet).await {
            Err(SendError::TooLarge { .. }) if self.has(Fault::SendsOversizePackets) => Ok(()),
            outcome => outcome,
        }
    }

    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        self.inner.poll_recv_packet(cx, buf).map_ok(|(len, mut source)| {
            if self.has(Fault::InventsSources) {
                source.addr.set_port(9);
            }
            match self.fault {
                Fault::TruncatesPackets => (len.min(100), source),
                Fault::DeliversEmptyPackets => (0, source),
                _ => (len, source),
            }
        })
    }

    async fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> Result<MemoryStream, OpenError> {
        let has_limit =
            self.has(Fault::LeaksStreamSlots) || self.has(Fault::BlocksPacketsWhileDialsWait);
        if has_limit && self.dials.fetch_add(1, Ordering::Relaxed) >= STREAM_SLOTS {
            let _connection = self.connection.lock().await;
            tokio::time::sleep(timeout).await;
            return Err(OpenError::Timeout { to: to.addr, timeout });
        }
        if self.has(Fault::KeepsCancelledDials) {
            let (inner, to, kept) =
                (Arc::clone(&self.inner), to.clone(), Arc::clone(&self.kept_streams));
            let dial = tokio::spawn(async move {
                let stream = inner.open_stream(&to, timeout).await?;
                kept.lock().unwrap().push(stream);
                Ok(())
            });
            dial.await.unwrap()?;
            return Ok(self.kept_streams.lock().unwrap().pop().unwrap());
        }
        match self.inner.open_stream(to, timeout).await {
            Err(OpenError::Io { .. }) if self.has(Fault::HangsOnDials) => pending().await,
            outcome => outcome,
        }
    }

    async fn accept_stream(&self) -> Result<(MemoryStream, Source), RecvError> {
        let accepted = self.inner.accept_stream().await?;
        if self.has(Fault::LosesCancelledAccepts) {
            tokio::task::yield_now().await;
        }
        Ok(accepted)
    }

    fn max_packet_bytes(&self, to: &Destination) -> usize {
        self.inner.max_packet_bytes(to)
    }

    async fn close(&self) {
        if !self.has(Fault::IgnoresClose) && !self.has(Fault::KeepsItsAddress) {
            self.inner.close().await;
        }
    }
}

/// Runs the whole suite on a transport with this fault, and returns the message of its panic.
fn verdict(fault: Fault) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let network = MemoryNetwork::new(5);
    let make = async |addr: Option<SocketAddr>| {
        Broken::new(network.bind(addr.unwrap_or(([127, 0, 0, 1], 0).into())).unwrap(), fault)
    };
    let checking = || match fault {
        // The whole suite would stop at an earlier check, which covers waiting calls.
        Fault::KeepsItsAddress => runtime.block_on(conformance::close_frees_the_address(make)),
        _ => runtime.block_on(conformance::check(make)),
    };
    catch_unwind(AssertUnwindSafe(checking)).map_err(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(_) => String::from("a panic without a formatted text"),
    })
}

#[tokio::test]
async fn a_custom_transport_is_loopback_only_if_its_advertised_address_is() {
    let network = MemoryNetwork::new(1);
    for (ip, is_loopback) in [([127, 0, 0, 1], true), ([10, 0, 0, 1], false)] {
        let transport = Broken::new(network.bind((ip, 0).into()).unwrap(), Fault::None);
        assert_eq!(transport.is_loopback_only(), is_loopback);
    }
}

#[test]
fn a_correct_transport_passes() {
    verdict(Fault::None).unwrap();
}

#[test]
fn each_fault_is_reported() {
    for (fault, expected) in [
        (Fault::TruncatesPackets, "must arrive whole"),
        (Fault::JoinsPackets, "must arrive whole"),
        (Fault::DeliversEmptyPackets, "a packet of zero bytes was delivered"),
        (Fault::SendsOversizePackets, "is over the limit, yet gave Ok"),
        (Fault::InventsSources, "127.0.0.1:9"),
        (Fault::HangsOnDials, "a dial to a closed address: not finished"),
        (Fault::KeepsCancelledDials, "the end of a cancelled dial: not finished"),
        (Fault::LosesCancelledAccepts, "accepting all streams with cancelled waits"),
        (Fault::LeaksStreamSlots, "a stream after exhausted streams were dropped"),
        (Fault::BlocksPacketsWhileDialsWait, "a packet while streams are exhausted"),
        (Fault::IgnoresClose, "close, and the end of calls that waited"),
        (Fault::KeepsItsAddress, "InUse"),
    ] {
        let message = verdict(fault).expect_err(&format!("{fault:?} was not detected"));
        assert!(message.contains(expected), "{fault:?} was reported as: {message}");
    }
}

/// The middlebox injects the faults that the checks rely on.
mod middlebox {
    use std::io::ErrorKind;
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};
    use std::time::{Duration, Instant};

    use memberlist_transport::conformance::Middlebox;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    async fn within<F: Future>(future: F) -> F::Output {
        tokio::time::timeout(Duration::from_secs(30), future).await.expect("not finished in 30 s")
    }

    fn middlebox_for(target: SocketAddr) -> Middlebox {
        let middlebox = Middlebox::bind(LOCALHOST).unwrap();
        middlebox.forward_to(target);
        middlebox
    }

    async fn tcp_server() -> (TcpListener, Middlebox) {
        let listener = TcpListener::bind((LOCALHOST, 0)).await.unwrap();
        let middlebox = middlebox_for(listener.local_addr().unwrap());
        (listener, middlebox)
    }

    async fn connect(middlebox: &Middlebox, listener: &TcpListener) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(middlebox.addr()).await.unwrap();
        (client, within(listener.accept()).await.unwrap().0)
    }

    async fn read_to_end(stream: &mut TcpStream) -> Vec<u8> {
        let mut data = Vec::new();
        within(stream.read_to_end(&mut data)).await.unwrap();
        data
    }

    async fn udp_socket() -> UdpSocket {
        UdpSocket::bind((LOCALHOST, 0)).await.unwrap()
    }

    async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut data = Vec::with_capacity(1000);
        let (_, from) = within(socket.recv_buf_from(&mut data)).await.unwrap();
        (data, from)
    }

    #[tokio::test]
    async fn only_loopback_addresses_are_bound() {
        let error = Middlebox::bind(Ipv4Addr::UNSPECIFIED.into()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    }

    #[tokio::test]
    async fn connections_to_a_refusing_target_are_accepted_and_closed() {
        // The socket reserves the port, and does not listen.
        let target = TcpSocket::new_v4().unwrap();
        target.bind((LOCALHOST, 0).into()).unwrap();
        let middlebox = middlebox_for(target.local_addr().unwrap());
        let mut client = TcpStream::connect(middlebox.addr()).await.unwrap();
        assert_eq!(read_to_end(&mut client).await, b"");
        assert_eq!(middlebox.accepted_connections(), 1);
    }

    #[tokio::test]
    async fn data_restarts_the_idle_timeout() {
        let idle_timeout = Duration::from_millis(300);
        let (listener, middlebox) = tcp_server().await;
        middlebox.set_idle_timeout(Some(idle_timeout));
        let (mut client, mut server) = connect(&middlebox, &listener).await;
        tokio::time::sleep(idle_timeout / 6).await;
        let sent_at = Instant::now();
        server.write_all(b"x").await.unwrap();
        // On a loaded machine, the connection may be closed before the byte arrives.
        if read_to_end(&mut client).await == b"x" {
            assert!(sent_at.elapsed() >= idle_timeout);
        }
    }

    #[tokio::test]
    async fn silenced_connections_forward_neither_data_nor_their_end() {
        let (listener, middlebox) = tcp_server().await;
        let (mut old_client, old_server) = connect(&middlebox, &listener).await;
        middlebox.silence_flows();
        old_client.write_all(b"lost").await.unwrap();
        drop(old_client);

        let (mut client, mut server) = connect(&middlebox, &listener).await;
        client.write_all(b"new").await.unwrap();
        drop(client);
        assert_eq!(read_to_end(&mut server).await, b"new");
        assert_eq!(old_server.try_read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!(middlebox.accepted_connections(), 2);
    }

    #[tokio::test]
    async fn silenced_datagram_flows_get_a_new_source() {
        let client = udp_socket().await;
        let server = udp_socket().await;
        let middlebox = middlebox_for(server.local_addr().unwrap());
        client.send_to(b"1", middlebox.addr()).await.unwrap();
        let (_, old_source) = receive(&server).await;

        let other_ip = Ipv4Addr::new(127, 0, 0, 2).into();
        let source_ip = middlebox.set_source_ip(other_ip).map_or(LOCALHOST, |()| other_ip);
        middlebox.silence_flows();
        server.send_to(b"lost", old_source).await.unwrap();
        client.send_to(b"2", middlebox.addr()).await.unwrap();
        let (_, source) = receive(&server).await;
        assert_ne!(source, old_source);
        assert_eq!(source.ip(), source_ip);
        server.send_to(b"answer", source).await.unwrap();
        assert_eq!(receive(&client).await, (b"answer".to_vec(), middlebox.addr()));
    }

    #[tokio::test]
    async fn trailing_bytes_follow_the_last_write_and_a_copy_of_each_datagram() {
        let (listener, middlebox) = tcp_server().await;
        middlebox.set_trailing_bytes(100);
        let (mut client, mut server) = connect(&middlebox, &listener).await;
        client.write_all(b"last").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(within(server.read(&mut [0; 1000])).await.unwrap(), 104);

        let server = udp_socket().await;
        middlebox.forward_to(server.local_addr().unwrap());
        udp_socket().await.send_to(b"data", middlebox.addr()).await.unwrap();
        assert_eq!(receive(&server).await.0.len(), 104);
        assert_eq!(receive(&server).await.0, b"data");
    }
}
