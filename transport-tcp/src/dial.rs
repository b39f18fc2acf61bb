//! Outbound connections.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use memberlist_transport::ip::skip_if_refused;
use memberlist_transport::pool::LOG_TARGET;
use memberlist_transport::{
    Backoff, Destination, OpenError, canonical_addr, catch_panic, descriptors,
};
use memberlist_transport_tls::name_of;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use tracing::debug;

use crate::connection::{Conn, PeerFacts};
use crate::error::DialError;
use crate::hello::{Hello, Purpose};
use crate::pool::Pool;
use crate::shared::{Network, Shared};
use crate::stream::{Link, TcpStream};
use crate::streams::{Connection, Dialler};
use crate::wire::Control;

/// How long the kernel retransmits unacknowledged data before it drops the connection.
#[cfg(target_os = "linux")]
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(15);
/// The first and last delay for retrying a handshake that the peer cut off. The delay doubles each
/// time.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_millis(400);
/// How long a handshake may hold its permit, so that a silent peer can't hold up other dials.
const MAX_TURN: Duration = Duration::from_millis(50);
/// A TLS handshake takes one round trip, so one that takes this long has probably lost packets.
const STALLED_AFTER: Duration = Duration::from_secs(2);
const STALL_ADVICE: &str = "TCP connects, but the TLS handshake gets no reply; unless the peer hangs, a \
    firewall or a small MTU drops large packets, so fix the path or use classical key exchange";
/// The minimum delay before we try a second way to reach the peer, as in Happy Eyeballs (RFC 8305).
const FALLBACK_DELAY: Duration = Duration::from_millis(250);
/// How many round trips to wait for a stream before falling back. With TLS, a requested stream
/// takes three.
const FALLBACK_ROUND_TRIPS: u32 = 4;

impl Shared {
    /// Like [`connect`](Self::connect), but retries if the peer hangs up during the handshake,
    /// which it does when it has too many handshakes in progress.
    ///
    /// Sets `is_stalled` if a TLS handshake takes [`STALLED_AFTER`].
    pub(crate) async fn connect_with_retries(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        purpose: Purpose,
        is_stalled: &AtomicBool,
    ) -> Result<(Link, PeerFacts), DialError> {
        let mut backoff = Backoff::new(FIRST_RETRY, Duration::MAX);
        loop {
            match self.connect(to, name, purpose, is_stalled).await {
                Err(error) if error.is_cut_off() && backoff.peek() <= LAST_RETRY => {
                    sleep(backoff.next_delay()).await
                }
                Err(error) if error.is_cut_off() && is_stalled.load(Relaxed) => {
                    return Err(error.into_rejection(STALL_ADVICE));
                }
                // A peer without TLS sees our handshake as an invalid hello and just hangs up, so
                // suggest that cause.
                Err(error) if error.is_cut_off() && self.certificates().tls.is_some() => {
                    return Err(error.into_rejection(
                        "the peer ended the TLS handshake; it may use another transport, have no certificates, or be overloaded",
                    ));
                }
                Err(error) => {
                    if let DialError::Rejected { text, .. } = &error {
                        self.reloader.note_failure(to.ip(), text);
                    }
                    return Err(error);
                }
                connected => return connected,
            }
        }
    }

    /// Connects and sends the hello. The caller must apply a timeout.
    async fn connect(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        purpose: Purpose,
        is_stalled: &AtomicBool,
    ) -> Result<(Link, PeerFacts), DialError> {
        let (mut link, peer) = match &self.network {
            Network::Tcp(_) => self.connect_tcp(to, name, is_stalled).await?,
            Network::Supplied { dialler, .. } => self.connect_supplied(dialler, to, name).await?,
        };
        let hello = Hello { purpose, addr: self.network.advertise_addr() };
        link.write_all(&hello.encode()).await?;
        link.flush().await?;
        Ok((link, peer))
    }

    /// Runs `dial`. If it runs out of file descriptors, evicts a pooled connection and tries again.
    async fn with_descriptor<T, F>(&self, dial: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        loop {
            match descriptors::with_reclaim(&dial).await {
                Err(error) if self.free_descriptor(&error) => sleep(descriptors::CLOSE_TIME).await,
                connected => return connected,
            }
        }
    }

    async fn connect_supplied(
        &self,
        dialler: &Dialler,
        to: SocketAddr,
        wanted: Option<&str>,
    ) -> Result<(Link, PeerFacts), DialError> {
        let Connection { stream, name, .. } =
            self.with_descriptor(|| dialler.dial(to, wanted)).await?;
        // Even when names are optional, a verified one must match.
        if name.is_some() || self.network.requires_names() {
            self.check_name(name.as_deref(), wanted)?;
        }
        let peer =
            PeerFacts { addr: to, remote: None, name, dialled: true, generation: 0, rtt: None };
        Ok((Link::Supplied(stream), peer))
    }

    async fn connect_tcp(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        is_stalled: &AtomicBool,
    ) -> Result<(Link, PeerFacts), DialError> {
        let tcp = self.with_descriptor(|| tokio::net::TcpStream::connect(to)).await?;
        // When dialling a closed local port, the kernel can pick that same port as the source, and
        // TCP then connects the socket to itself.
        if tcp.local_addr()? == tcp.peer_addr()? {
            return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
        }
        prepare(&tcp);
        let remote = Some(canonical_addr(tcp.peer_addr()?));

        let certificates = self.certificates();
        let generation = certificates.generation;
        let mut peer =
            PeerFacts { addr: to, remote, name: None, dialled: true, generation, rtt: None };
        let Some(tls) = &certificates.tls else { return Ok((Link::Plain(tcp), peer)) };

        let server_name = ServerName::try_from(tls.server_name(name, to.ip()))
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let connector = TlsConnector::from(Arc::clone(tls.client()));
        let mut handshake = pin!(connector.connect(server_name, tcp));
        let stream = {
            let turn = self.handshake_turns.acquire().await;
            match timeout(MAX_TURN, &mut handshake).await {
                Ok(stream) => stream?,
                Err(_) => {
                    // Carry on without the permit, so that a silent peer can't hold up other dials.
                    drop(turn);
                    match timeout(STALLED_AFTER, &mut handshake).await {
                        Ok(stream) => stream?,
                        Err(_) => {
                            is_stalled.store(true, Relaxed);
                            handshake.await?
                        }
                    }
                }
            }
        };

        if tls.binds_names() {
            let chain = stream.get_ref().1.peer_certificates();
            peer.name = chain.and_then(|chain| chain.first()).and_then(name_of);
            self.check_name(peer.name.as_deref(), name)?;
        }
        Ok((Link::Tls { stream: Box::new(stream.into()), generation }, peer))
    }

    /// Requires a verified name, which must equal `wanted` if that is given.
    fn check_name(&self, found: Option<&str>, wanted: Option<&str>) -> Result<(), DialError> {
        if found.is_some() && wanted.is_none_or(|wanted| found == Some(wanted)) {
            return Ok(());
        }
        Err(self.wrong_name(found, wanted))
    }

    pub(crate) fn wrong_name(&self, found: Option<&str>, wanted: Option<&str>) -> DialError {
        self.counters.names_refused.add_one();
        let proof = match self.network {
            Network::Tcp(_) => "certificate",
            Network::Supplied { .. } => "verified identity",
        };
        let found = found.unwrap_or_default();
        let wanted = wanted.unwrap_or_default();
        let text = format!("the peer's {proof} is for {found:?}, not for {wanted:?}");
        DialError::Rejected { kind: io::ErrorKind::PermissionDenied, text }
    }

    pub(crate) async fn check_process(
        &self,
        to: &Destination,
        within: Duration,
    ) -> Result<(), OpenError> {
        let name = to.name.as_deref();
        let to = canonical_addr(to.addr);
        let dialling = async {
            match &self.network {
                Network::Tcp(_) => tokio::net::TcpStream::connect(to).await.map(drop),
                Network::Supplied { dialler, .. } => dialler.dial(to, name).await.map(drop),
            }
        };
        match timeout(within, dialling).await {
            Ok(dialled) => dialled.map_err(|source| OpenError::Io { to, source }),
            Err(_) => Err(OpenError::Timeout { to, timeout: within }),
        }
    }

    /// Starts dialling a packet connection, unless a dial is already running or has just failed.
    pub(crate) fn dial(self: &Arc<Self>, pool: &mut Pool, to: SocketAddr, name: Option<&str>) {
        if !pool.begin_dial(to) {
            return;
        }

        let is_replacement = pool.at(to).next().is_some();
        let reason = if is_replacement { "replacing a connection" } else { "no connection" };
        debug!(target: LOG_TARGET, peer = %to, name, reason, "dialling");
        let shared = Arc::clone(self);
        let name = name.map(str::to_owned);
        self.runtime.spawn(async move {
            // Box the handshake, so that its memory is freed rather than held for the connection's
            // lifetime.
            let connecting = Box::pin(shared.connect_for_packets(to, name, is_replacement));
            let connected = tokio::select! {
                biased;
                () = shared.until_closed() => return,
                connected = catch_panic("one dial", connecting) => {
                    connected.unwrap_or_else(|| Err(io::Error::other("the dial panicked").into()))
                }
            };

            match connected {
                Ok((link, peer)) => {
                    debug!(target: LOG_TARGET, peer = %to, "connected");
                    shared.counters.connections_dialled.add_one();
                    shared.run_connection(link, peer).await;
                }
                Err(error) => {
                    let reason = error.clone().into_io().to_string();
                    debug!(target: LOG_TARGET, peer = %to, reason, "dial failed");
                    shared.counters.dials_failed.add_one();
                    let mut pool = shared.pool();
                    pool.end_dial(to, Some(error));
                    // The queued packets may still be able to use a connection that the peer
                    // opened.
                    shared.fall_back(&mut pool, to);
                    shared.counters.packets_dropped_waiting.add(pool.pending.discard(to));
                }
            }
        });
    }

    async fn connect_for_packets(
        &self,
        to: SocketAddr,
        name: Option<String>,
        is_replacement: bool,
    ) -> Result<(Link, PeerFacts), DialError> {
        let connecting = async {
            let is_stalled = AtomicBool::default();
            let (mut link, mut peer) = self
                .connect_with_retries(to, name.as_deref(), Purpose::Packets, &is_stalled)
                .await?;
            // The new connection will displace the existing one, so first make sure that it works.
            if is_replacement {
                peer.rtt = Some(until_answered(&mut link).await?);
            }
            Ok((link, peer))
        };

        // While the dial is overdue, fall back to unproven connections, including any that the peer
        // opens meanwhile. The delay is fixed, since falling back doesn't cost a handshake.
        let falling_back = async {
            loop {
                sleep(FALLBACK_DELAY).await;
                self.fall_back(&mut self.pool(), to);
            }
        };

        let within = self.config.handshake_timeout;
        tokio::select! {
            biased;
            connected = timeout(within, connecting) => connected.unwrap_or_else(|_| {
                let text = format!("no connection within {within:?}");
                Err(DialError::Refused { kind: io::ErrorKind::TimedOut, text })
            }),
            never = falling_back => never,
        }
    }

    /// Gets a connection for a stream.
    ///
    /// A peer that dialled this node might not accept connections, and a proxy would hide that, so
    /// we ask the peer to open the stream. If that fails or is slow, we dial as well.
    async fn connect_for_stream(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        within: Duration,
        is_stalled: &AtomicBool,
    ) -> Result<Link, DialError> {
        let route = self.pool().route(to, name).filter(|conn| conn.has_name(name)).cloned();
        // Streams often follow a failed probe, so take the chance to detect a dead connection
        // before the next probe.
        if let Some(conn) = &route {
            conn.ping_if_silent();
        }

        let mut dial = pin!(async {
            Ok(self.connect_with_retries(to, name, Purpose::Stream, is_stalled).await?.0)
        });
        let Some(conn) = route.filter(|conn| !conn.peer.dialled) else { return dial.await };

        // Try the request first if the peer is proven and responsive, and the dial otherwise. Start
        // the other after an error or a delay.
        let mut request = pin!(self.request_stream(&conn));
        if conn.is_proven() && !conn.is_unanswered() {
            if let Some(requested) = unless_late(&conn, within, &mut request).await {
                return if requested.is_ok() { requested } else { dial.await };
            }
        } else if let Some(dialled) = unless_late(&conn, within, &mut dial).await {
            return if dialled.is_ok() { dialled } else { request.await.or(dialled) };
        }

        // Race both attempts. If both fail, report the dial's error, which is more informative.
        tokio::select! {
            biased;
            requested = &mut request => if requested.is_ok() { requested } else { dial.await },
            dialled = &mut dial => if dialled.is_ok() { dialled } else { request.await.or(dialled) },
        }
    }

    pub(crate) async fn open(
        self: &Arc<Self>,
        to: SocketAddr,
        name: Option<&str>,
        within: Duration,
    ) -> Result<TcpStream, OpenError> {
        debug!(target: LOG_TARGET, peer = %to, name, reason = "new stream", "dialling");
        // An existing connection shows that the path carries a handshake.
        let is_new_path = self.pool().at(to).next().is_none();
        let is_stalled = AtomicBool::default();
        let opening = self.connect_for_stream(to, name, within, &is_stalled);
        let opened = tokio::select! {
            biased;
            () = self.until_closed() => return Err(OpenError::Closed),
            opened = timeout(within, opening) => opened,
        };

        let error = match opened {
            Ok(Ok(link)) => {
                debug!(target: LOG_TARGET, peer = %to, "stream connected");
                self.counters.streams_opened.add_one();
                return Ok(self.stream(link, None));
            }
            Ok(Err(DialError::Closed)) => OpenError::Closed,
            Ok(Err(error)) => OpenError::Io { to, source: error.into_io() },
            Err(_) if is_new_path && is_stalled.load(Relaxed) => {
                OpenError::Io { to, source: io::Error::new(io::ErrorKind::TimedOut, STALL_ADVICE) }
            }
            Err(_) => OpenError::Timeout { to, timeout: within },
        };
        debug!(target: LOG_TARGET, peer = %to, reason = error.to_string(), "dial failed");
        self.counters.streams_open_errors.add_one();
        Err(error)
    }
}

/// Awaits `first_way`, or returns `None` once it's time to start the fallback.
async fn unless_late<T>(
    conn: &Conn,
    within: Duration,
    mut first_way: impl Future<Output = T> + Unpin,
) -> Option<T> {
    conn.measure_round_trip();
    if let Ok(result) = timeout(FALLBACK_DELAY, &mut first_way).await {
        return Some(result);
    }

    // The fallback needs just as long, so start it early enough to finish before the caller's
    // timeout.
    let expected = conn.round_trip() * FALLBACK_ROUND_TRIPS;
    let delay = expected.min(within.saturating_sub(expected));
    timeout(delay.checked_sub(FALLBACK_DELAY)?, first_way).await.ok()
}

/// Sends a ping on a new connection, and returns the time until data arrives. The data stays
/// unread.
///
/// A handshake alone proves too little. A proxy accepts connections for an unreachable peer, and a
/// TLS 1.3 client finishes before the server has checked its certificate.
async fn until_answered(link: &mut Link) -> io::Result<Duration> {
    let began = Instant::now();
    link.write_all(&Control::Ping.frame()).await?;
    link.flush().await?;
    if !link.has_data().await? {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(began.elapsed())
}

/// Sets socket options on a best-effort basis, because some sandboxes and emulators don't support
/// them.
pub(crate) fn prepare(tcp: &tokio::net::TcpStream) {
    skip_if_refused("TCP_NODELAY", tcp.set_nodelay(true));
    #[cfg(target_os = "linux")]
    skip_if_refused(
        "TCP_USER_TIMEOUT",
        socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(UNCONFIRMED_TIMEOUT)),
    );
}
