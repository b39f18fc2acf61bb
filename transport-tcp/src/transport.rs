//! [`TcpTransport`], the transport itself.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use memberlist_transport::ip::{self, AdvertisedAddr, Local};
use memberlist_transport::{
    Destination, EcoString, IdleStream, MAX_PACKET_BYTES, OpenError, PacketQueue, RecvError,
    SendError, Source, StreamTimeouts, TimedStream, Transport, canonical_addr, lock,
};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::accept::accept_connections;
use crate::descriptors;
use crate::pool::{Limits, Pool};
use crate::requested::Requests;
use crate::stats::Counters;
use crate::stream::{Link, TcpLink, TcpStream};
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
/// - **Streams** have a connection each. A node sends many reliable messages over one stream.
/// - **NAT and firewalls**: a node that accepts no connections can join, and other nodes reach it over the connections
///   that it has opened. For a stream, they ask it over this connection to open one.
/// - **Peers** are identified by their advertised address, never by the source IP of a connection. An inbound connection
///   gets the packets to this address after a proof: a certificate, or a packet that the node has
///   [accepted](Transport::confirm_packet). Without a proof, it gets them only if a dial fails or takes over 250 ms.
/// - **Silent connections** are replaced. After 300 ms without an answer, the next packet is followed by a ping. The
///   transport dials again if the ping is not answered within 500 ms, or three round trips if these take longer.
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
    pub(crate) received: PacketQueue,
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
            connections: config.max_connections.min(descriptors::max_connections()),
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
        self.shared.pool().all().for_each(|conn| conn.close());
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
        let before = self.advertise_addr();
        let addr = self.shared.advertised.renew()?;
        if addr != before {
            // Peers link these connections to the old address, which the machine may have lost.
            let mut pool = self.shared.pool();
            pool.all().for_each(|conn| conn.close());
            pool.clear_backoffs();
        }
        Ok(addr)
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

    fn confirm_packet(&self, source: &Source) {
        if self.shared.received.confirm(source) {
            self.shared.settle(&mut self.shared.pool(), source.addr);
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

    fn streams_need_connections(&self) -> bool {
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
        while self.shared.pool().pending.has_any() && began.elapsed() < MAX_CLOSE_WAIT {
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

    pub(crate) fn is_closed(&self) -> bool {
        *self.closed.borrow()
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
}
