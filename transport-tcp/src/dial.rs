//! Outbound connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::{OpenError, canonical_addr};
use memberlist_transport_tls::name_of;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::connection::PeerFacts;
use crate::error::DialError;
use crate::hello::{Hello, Purpose};
use crate::pool::Pool;
use crate::stream::{Link, TcpStream};
use crate::transport::Shared;
use crate::wire::Control;

/// How long the system repeats data that the peer does not confirm.
#[cfg(target_os = "linux")]
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(15);
/// The pauses after a handshake that the peer has ended. Each one is twice as long as the one before.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_millis(400);
/// The longest time for which a handshake counts towards the limit of simultaneous ones. A silent peer then delays no
/// others.
const MAX_TURN: Duration = Duration::from_millis(50);

impl Shared {
    /// Works like [`connect`](Self::connect), but tries again if the peer ends the handshake without a reason. A peer does so
    /// while it has too many handshakes.
    async fn connect_patiently(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        purpose: Purpose,
    ) -> Result<(Link, PeerFacts), DialError> {
        let mut pause = FIRST_RETRY;
        loop {
            match self.connect(to, name, purpose).await {
                Err(error) if error.is_cut_off() && pause <= LAST_RETRY => sleep(pause).await,
                Err(error) => {
                    if let DialError::Refused { text, .. } = &error {
                        self.reloader.note_failure(to.ip(), text);
                    }
                    return Err(error);
                }
                connected => return connected,
            }
            pause *= 2;
        }
    }

    /// Opens a connection and sends the first bytes. The caller limits the time.
    pub(crate) async fn connect(
        &self,
        to: SocketAddr,
        name: Option<&str>,
        purpose: Purpose,
    ) -> Result<(Link, PeerFacts), DialError> {
        let tcp = tokio::net::TcpStream::connect(to).await?;
        // A dial to a local port without a listener can get that very port as its source. TCP then connects the socket
        // to itself.
        if tcp.local_addr()? == tcp.peer_addr()? {
            return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
        }
        prepare(&tcp)?;
        let remote = canonical_addr(tcp.peer_addr()?);
        let certificates = self.certificates.load_full();
        let generation = certificates.generation;
        let mut peer = PeerFacts { addr: to, remote, name: None, dialled: true, generation };
        let mut link = match &certificates.tls {
            None => Link::Plain(tcp),
            Some(tls) => {
                let server_name = ServerName::try_from(tls.server_name(name, to.ip()))
                    .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
                let connector = TlsConnector::from(Arc::clone(tls.client()));
                let mut handshake = std::pin::pin!(connector.connect(server_name, tcp));
                let stream = {
                    let turn = self.handshake_turns.acquire().await;
                    match timeout(MAX_TURN, &mut handshake).await {
                        Ok(stream) => stream?,
                        Err(_) => {
                            drop(turn);
                            handshake.await?
                        }
                    }
                };
                if tls.binds_names() {
                    let chain = stream.get_ref().1.peer_certificates();
                    peer.name = chain.and_then(|chain| chain.first()).and_then(name_of);
                    self.check_name(peer.name.as_deref(), name)?;
                }
                Link::Tls(Box::new(stream.into()))
            }
        };
        let hello = Hello { purpose, addr: self.advertised.get() };
        link.write_all(&hello.encode()).await?;
        link.flush().await?;
        Ok((link, peer))
    }

    /// Checks the name in a certificate. `wanted` is the name of the member, if the caller knows it.
    fn check_name(&self, found: Option<&str>, wanted: Option<&str>) -> Result<(), DialError> {
        if found.is_some() && wanted.is_none_or(|wanted| found == Some(wanted)) {
            return Ok(());
        }
        self.counters.names_refused.add_one();
        let [found, wanted] = [found, wanted].map(|name| name.unwrap_or_default().to_owned());
        Err(DialError::WrongName { found, wanted })
    }

    /// Starts a dial for packets, unless one is running.
    pub(crate) fn dial(self: &Arc<Self>, pool: &mut Pool, to: SocketAddr, name: Option<&str>) {
        if !pool.begin_dial(to) {
            return;
        }
        let is_replacement = pool.get(to).is_some();
        let (shared, name) = (Arc::clone(self), name.map(str::to_owned));
        self.runtime.spawn(async move {
            let within = shared.config.handshake_timeout;
            let connecting = async {
                let (mut link, peer) =
                    shared.connect_patiently(to, name.as_deref(), Purpose::Packets).await?;
                if is_replacement {
                    until_accepted(&mut link).await?;
                }
                Ok((link, peer))
            };
            let connected = tokio::select! {
                () = shared.until_closed() => return,
                connected = timeout(within, connecting) => connected,
            };
            match connected.unwrap_or(Err(DialError::Timeout(within))) {
                Ok((link, peer)) => {
                    shared.counters.connections_dialled.add_one();
                    shared.run_connection(link, peer, true).await;
                }
                Err(error) => {
                    shared.counters.dials_failed.add_one();
                    let lost = shared.pool().end_dial(to, Some(error));
                    shared.counters.packets_dropped_waiting.add(lost);
                }
            }
        });
    }

    /// Opens a stream to a peer.
    pub(crate) async fn open(
        self: &Arc<Self>,
        to: SocketAddr,
        name: Option<&str>,
        within: Duration,
    ) -> Result<TcpStream, OpenError> {
        let behind_nat = self.pool().get(to).filter(|conn| conn.is_behind_nat()).cloned();
        let opening = async {
            match behind_nat {
                Some(conn) if conn.has_name(name) => self.request_stream(&conn).await,
                _ => self.connect_patiently(to, name, Purpose::Stream).await.map(|(link, _)| link),
            }
        };
        let opened = tokio::select! {
            biased;
            () = self.until_closed() => return Err(OpenError::Closed),
            opened = timeout(within, opening) => opened,
        };
        let error = match opened {
            Ok(Ok(link)) => {
                self.counters.streams_opened.add_one();
                return Ok(self.stream(link, None));
            }
            Ok(Err(DialError::Closed)) => OpenError::Closed,
            Ok(Err(error)) => OpenError::Io { to, source: error.into_io() },
            Err(_) => OpenError::Timeout { to, timeout: within },
        };
        self.counters.streams_open_errors.add_one();
        Err(error)
    }
}

/// Waits until the peer has accepted this node's certificate on a connection for packets.
///
/// A TLS 1.3 client completes its handshake before the server has checked the certificate. Only data from the server
/// shows the result, so this function sends a ping. The data stays unread.
async fn until_accepted(link: &mut Link) -> io::Result<()> {
    let Link::Tls(tls) = link else { return Ok(()) };
    tls.write_all(&Control::Ping.frame()).await?;
    tls.flush().await?;
    match tls.fill_buf().await? {
        [] => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Sets the options of a connection.
pub(crate) fn prepare(tcp: &tokio::net::TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(UNCONFIRMED_TIMEOUT))?;
    Ok(())
}
