//! [`TcpTransport`], the transport itself.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use memberlist_transport::ip::{self, AdvertisedAddr, Local};
use memberlist_transport::{
    Destination, EcoString, IdleStream, MAX_PACKET_BYTES, OpenError, PacketQueue, RecvError,
    SendError, Source, StreamTimeouts, TimedStream, Transport, canonical_addr, lock,
};
use memberlist_transport_tls::alerts;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::accept::accept_connections;
use crate::connection::{Conn, End, PeerFacts};
use crate::error::DialError;
use crate::pool::{Limits, Pool};
use crate::requested::Requests;
use crate::stats::Counters;
use crate::stream::{Link, TcpLink, TcpStream};
use crate::wire::{Arrived, Control};
use crate::{BindError, Reloader, TcpConfig, TcpStats, TlsConfig, TlsError};

/// The number of connections that the system completes before they are accepted.
const LISTEN_BACKLOG: i32 = 1024;
/// The number of simultaneous TLS handshakes of this node. More would delay each other on a busy machine.
const HANDSHAKES_AT_A_TIME: usize = 4;
/// The number of simultaneous streams that peers have requested.
const MAX_REQUESTED: usize = 32;
/// How long a closing transport waits for packets that wait for a connection.
const MAX_CLOSE_WAIT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The minimum time between two warnings about refused connections.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Carries packets and streams over TCP, on one port.
///
/// It follows the [contract of `Transport`](Transport#contract). Where the contract leaves a choice:
///
/// - **Packets** between two nodes share one connection. If the peer reads too slowly, packets to it are dropped and
///   counted. Packets to other peers are not delayed.
/// - **Streams** have a connection each.
/// - **NAT**: a node that accepts no connections can join, and other nodes reach it over the connections that it has
///   opened. For a stream, they ask it over this connection to open one.
/// - **Without TLS**, the advertised address of a peer is what the peer says. Anybody who can connect can send packets
///   in the name of another address, as with UDP. Packets to this address use that connection only until this node has
///   dialled the address itself.
///
/// Call its methods within the tokio runtime in which it was bound.
pub struct TcpTransport {
    pub(crate) shared: Arc<Shared>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<(TcpStream, Source)>>,
    tasks: Vec<AbortHandle>,
}

/// The certificates of this node. There are none without TLS.
pub(crate) struct Certificates {
    pub(crate) tls: Option<TlsConfig>,
    /// Increases with each reload.
    pub(crate) generation: u64,
}

/// The state that the tasks share.
pub(crate) struct Shared {
    pub(crate) config: TcpConfig,
    local: SocketAddr,
    pub(crate) advertised: AdvertisedAddr,
    pub(crate) certificates: ArcSwap<Certificates>,
    pub(crate) reloader: Reloader,
    /// The certificates of the last reload, for open streams.
    pub(crate) reloaded: watch::Sender<Option<TlsConfig>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) runtime: Handle,
    pub(crate) requests: Requests,
    pub(crate) requested_slots: Arc<Semaphore>,
    pub(crate) inbound_slots: Arc<Semaphore>,
    pub(crate) handshake_turns: Semaphore,
    pub(crate) accepted: mpsc::Sender<(TcpStream, Source)>,
    pool: Mutex<Pool>,
    received: PacketQueue,
    next_id: AtomicU64,
    closed: watch::Sender<bool>,
    warned: Mutex<Option<Instant>>,
    #[cfg(feature = "metrics")]
    pub(crate) series: memberlist_transport::metrics::Series,
}

impl TcpTransport {
    /// Opens the socket. The caller must be within a tokio runtime that has I/O and time enabled.
    ///
    /// # Errors
    /// Returns [`BindError`] if the configuration is invalid or the system refuses the socket.
    pub fn bind(config: TcpConfig) -> Result<Self, BindError> {
        config.validate()?;
        let runtime = Handle::try_current().map_err(|_| BindError::NoRuntime)?;
        let addr = canonical_addr(config.bind_addr);
        let failed = |source| BindError::Socket { addr, source };
        let dual_stack = addr.is_ipv6() && addr.ip().is_unspecified();
        let listener = ip::listen_tcp(Local { addr, dual_stack }, LISTEN_BACKLOG)
            .and_then(TcpListener::from_std)
            .map_err(failed)?;
        let local = Local { addr: listener.local_addr().map_err(failed)?, dual_stack };
        let advertised = AdvertisedAddr::new(config.advertise_addr.map(canonical_addr), local)
            .map_err(BindError::Interfaces)?;
        let streams = config.max_inbound_streams.min(Semaphore::MAX_PERMITS);
        let (accepted, receiver) = mpsc::channel(streams);
        let limits = Limits {
            connections: config.max_connections,
            per_source: config.max_connections_per_source,
            waiting: config.max_packets_waiting,
        };
        let tls = config.tls.clone();
        let shared = Arc::new_cyclic(|weak: &std::sync::Weak<Shared>| Shared {
            reloader: Reloader::new(weak.clone(), runtime.clone()),
            reloaded: watch::Sender::new(None),
            local: local.addr,
            advertised,
            certificates: ArcSwap::from_pointee(Certificates { tls, generation: 0 }),
            counters: Arc::default(),
            runtime,
            requests: Requests::default(),
            requested_slots: Arc::new(Semaphore::new(MAX_REQUESTED)),
            inbound_slots: Arc::new(Semaphore::new(streams)),
            handshake_turns: Semaphore::new(HANDSHAKES_AT_A_TIME),
            accepted,
            pool: Mutex::new(Pool::new(limits)),
            received: PacketQueue::new(config.max_packets_received),
            next_id: AtomicU64::new(0),
            closed: watch::Sender::new(false),
            warned: Mutex::default(),
            #[cfg(feature = "metrics")]
            series: memberlist_transport::metrics::Series::new("memberlist.tcp."),
            config,
        });
        shared.reloader.log_warnings();
        let accepting = tokio::spawn(accept_connections(Arc::clone(&shared), listener));
        let expiring = tokio::spawn(Arc::clone(&shared).close_expired());
        let tasks = vec![accepting.abort_handle(), expiring.abort_handle()];
        Ok(Self { shared, accepted: tokio::sync::Mutex::new(receiver), tasks })
    }

    /// Returns the bound address with its port.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local
    }

    /// Returns the counts since the transport was bound.
    pub fn stats(&self) -> TcpStats {
        self.shared.counters.snapshot()
    }

    /// Returns the number of open connections for packets.
    pub fn connection_count(&self) -> usize {
        self.shared.pool().all().count()
    }

    /// Replaces the certificates.
    ///
    /// Connections of peers that the new certificates reject are closed at once. The others are replaced when they are
    /// used next. If the peer rejects the new certificate, the old connection stays in use for packets, but new streams
    /// fail. A connection is closed after 10 s if only a new handshake can check its peer, as with custom verifiers.
    ///
    /// A certificate that is not valid yet takes effect when it becomes valid.
    ///
    /// # Errors
    /// The same as for [`Reloader::reload`]. The node then keeps its current certificates.
    pub fn reload(&self, tls: TlsConfig) -> Result<(), TlsError> {
        self.shared.reloader.reload(tls).map(drop)
    }

    /// Returns the handle that reloads certificates from files, and [watches](Reloader::watch) the files.
    pub fn reloader(&self) -> &Reloader {
        &self.shared.reloader
    }

    /// Ends everything except waiting packets.
    fn end(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.shared.closed.send_replace(true);
        self.shared.received.close();
        let conns: Vec<_> = self.shared.pool().all().cloned().collect();
        conns.iter().for_each(|conn| conn.close());
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpTransport")
            .field("advertise_addr", &self.shared.advertised.get())
            .field("closed", &*self.shared.closed.borrow())
            .finish_non_exhaustive()
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.end();
    }
}

impl Transport for TcpTransport {
    type Stream = TcpStream;

    fn advertise_addr(&self) -> SocketAddr {
        self.shared.advertised.get()
    }

    fn renew_advertise_addr(&self) -> io::Result<SocketAddr> {
        self.shared.advertised.renew()
    }

    async fn interfaces_changed(&self) {
        self.shared.advertised.interfaces_changed().await;
    }

    async fn send_packet(&self, to: &Destination, packet: &[u8]) -> Result<(), SendError> {
        self.shared.send(canonical_addr(to.addr), to.name.as_deref(), packet)
    }

    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        loop {
            let (packet, source) = ready!(self.shared.received.poll_pop(cx))?;
            match buf.get_mut(..packet.len()) {
                Some(room) => {
                    room.copy_from_slice(&packet);
                    return Poll::Ready(Ok((packet.len(), source)));
                }
                None => self.shared.counters.packets_dropped_unfit.add_one(),
            }
        }
    }

    async fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> Result<TcpStream, OpenError> {
        self.shared.open(canonical_addr(to.addr), to.name.as_deref(), timeout).await
    }

    async fn accept_stream(&self) -> Result<(TcpStream, Source), RecvError> {
        let accepting = async { self.accepted.lock().await.recv().await };
        tokio::select! {
            biased;
            () = self.shared.until_closed() => Err(RecvError::Closed),
            accepted = accepting => accepted.ok_or(RecvError::Closed),
        }
    }

    fn shows_crashes(&self) -> bool {
        true
    }

    async fn make_idle(
        &self,
        stream: TcpStream,
        _: Option<&Destination>,
    ) -> io::Result<IdleStream> {
        Ok(Box::new(stream.into_inner().into_idle()))
    }

    async fn check_process(&self, to: &Destination, within: Duration) -> Result<(), OpenError> {
        let to = canonical_addr(to.addr);
        match timeout(within, tokio::net::TcpStream::connect(to)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(source)) => Err(OpenError::Io { to, source }),
            Err(_) => Err(OpenError::Timeout { to, timeout: within }),
        }
    }

    fn needs_connections(&self) -> bool {
        true
    }

    fn max_packet_bytes(&self, _: &Destination) -> usize {
        MAX_PACKET_BYTES
    }

    fn is_encrypted(&self) -> bool {
        self.shared.certificates.load().tls.is_some()
    }

    fn certificate_status(&self) -> Option<memberlist_transport::CertificateStatus> {
        self.shared.reloader.status()
    }

    fn own_name(&self) -> Option<EcoString> {
        self.shared.certificates.load().tls.as_ref()?.bound_name().cloned()
    }

    #[cfg(feature = "metrics")]
    fn set_metrics_labels(&self, labels: &[(String, String)]) {
        self.shared.series.set_labels(labels);
    }

    async fn close(&self) {
        // The last packets may be a leave message.
        let began = Instant::now();
        while self.shared.pool().has_waiting() && began.elapsed() < MAX_CLOSE_WAIT {
            sleep(CHECK_INTERVAL).await;
        }
        self.end();
        // An aborted task drops the listener when it is scheduled next.
        while !self.tasks.iter().all(AbortHandle::is_finished) {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Shared {
    pub(crate) fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }

    pub(crate) async fn until_closed(&self) {
        // This cannot fail, since the sender lives as long as `self`.
        let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
    }

    /// Writes a warning, unless the last one was written a moment ago.
    pub(crate) fn warn(&self, write: impl FnOnce()) {
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            write();
        }
    }

    pub(crate) fn warn_refused(&self, peer: SocketAddr, text: &str) {
        self.reloader.note_failure(peer.ip(), text);
        self.warn(|| tracing::warn!(target: "memberlist", %peer, "connection refused: {text}"));
    }

    pub(crate) fn stream(&self, link: Link, total: Option<Duration>) -> TcpStream {
        let (read, write) = (self.config.read_timeout, self.config.write_timeout);
        let counters = Arc::clone(&self.counters);
        TimedStream::new(
            TcpLink::new(link, &self.reloaded),
            StreamTimeouts { read, write, total },
            move || {
                counters.streams_timed_out.add_one();
            },
        )
    }

    fn send(
        self: &Arc<Self>,
        to: SocketAddr,
        name: Option<&str>,
        packet: &[u8],
    ) -> Result<(), SendError> {
        if *self.closed.borrow() {
            return Err(SendError::Closed);
        }
        if packet.is_empty() {
            self.counters.packets_dropped_empty.add_one();
            return Ok(());
        }
        if packet.len() > MAX_PACKET_BYTES {
            self.counters.packets_dropped_too_large.add_one();
            return Err(SendError::TooLarge { to, len: packet.len(), limit: MAX_PACKET_BYTES });
        }
        let mut pool = self.pool();
        let conn = pool.get(to).cloned();
        let is_outdated =
            conn.as_ref().is_none_or(|conn| self.is_outdated(conn) || !conn.has_name(name));
        let failure = pool.recent_failure(to);
        if is_outdated && failure.is_none() {
            self.dial(&mut pool, to, name);
        }
        let Some(conn) = conn else {
            return match failure {
                Some(error) => Err(self.not_sent(to, error)),
                None if !pool.is_dialling(to) => {
                    self.counters.packets_dropped_waiting.add_one();
                    Ok(())
                }
                None => {
                    let dropped = pool.queue_packet(to, name, packet);
                    self.counters.packets_dropped_waiting.add(dropped);
                    Ok(())
                }
            };
        };
        drop(pool);
        if !conn.has_name(name) {
            self.counters.names_refused.add_one();
            let found = conn.peer.name.as_deref().unwrap_or_default().to_owned();
            let wanted = name.unwrap_or_default().to_owned();
            return Err(self.not_sent(to, DialError::WrongName { found, wanted }));
        }
        self.send_on(&conn, packet);
        Ok(())
    }

    fn send_on(&self, conn: &Conn, packet: &[u8]) {
        match conn.send(packet) {
            Ok(true) => {
                self.counters.packets_sent.add_one();
                self.counters.packet_bytes_sent.add(packet.len());
            }
            Ok(false) => self.counters.packets_dropped_busy.add_one(),
            // The connection has just ended. The packet counts as lost.
            Err(_) => self.counters.packets_dropped_waiting.add_one(),
        }
    }

    /// Returns whether a connection should be replaced: it is from before a reload, the peer does not answer, or the
    /// peer's address may belong to another node.
    fn is_outdated(&self, conn: &Conn) -> bool {
        conn.peer.generation != self.certificates.load().generation
            || conn.is_unanswered()
            || conn.is_behind_nat() && conn.peer.name.is_none()
    }

    fn not_sent(&self, to: SocketAddr, error: DialError) -> SendError {
        self.counters.packets_send_errors.add_one();
        SendError::Io { to, source: error.into_io() }
    }

    /// Runs a connection for packets until it ends.
    pub(crate) async fn run_connection(
        self: &Arc<Self>,
        link: Link,
        peer: PeerFacts,
        ends_dial: bool,
    ) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let conn = Arc::new(Conn::new(id, link, peer));
        let admitted = {
            let mut pool = self.pool();
            if ends_dial {
                pool.end_dial(conn.peer.addr, None);
            }
            pool.admit(Arc::clone(&conn), self.advertised.get())
        };
        let Some(admitted) = admitted else {
            return self.counters.connections_refused_over_limit.add_one();
        };
        if let Some(evicted) = admitted.evicted {
            self.counters.connections_evicted.add_one();
            evicted.close();
        }
        self.counters.packets_dropped_waiting.add(admitted.unsent);
        match *self.closed.borrow() {
            true => conn.close(),
            false => {
                let send = |packet: &bytes::Bytes| self.send_on(&admitted.used, packet);
                admitted.waiting.iter().for_each(send);
            }
        }
        drop(admitted.used);
        let end = conn.run(self.config.idle_timeout, |arrived| self.receive(&conn, arrived)).await;
        self.pool().remove(&conn);
        match end {
            End::Idle => self.counters.connections_idle.add_one(),
            End::Failed(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.counters.connections_invalid.add_one();
                self.warn_refused(conn.peer.addr, &alerts::explain(error).to_string());
            }
            End::Closed | End::ClosedHere | End::Failed(_) => {}
        }
    }

    fn receive(self: &Arc<Self>, conn: &Conn, arrived: Arrived) {
        let source = || Source { addr: conn.peer.addr, authenticated_name: conn.peer.name.clone() };
        for packet in arrived.packets {
            let bytes = packet.len();
            if self.received.push(packet, source(), &conn.share) {
                self.counters.packets_received.add_one();
                self.counters.packet_bytes_received.add(bytes);
            } else {
                self.counters.packets_dropped_over_limit.add_one();
            }
        }
        for control in arrived.controls {
            match control {
                Control::RequestStream(token) => self.open_requested(conn, token),
                // If this fails, the task of the connection notices it, too.
                Control::Ping => drop(conn.send_control(Control::Pong)),
                Control::Pong => {}
            }
        }
    }
}
