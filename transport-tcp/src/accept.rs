//! Inbound connections and their limits.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_transport::{
    HandshakeSlot, Handshakes, Source, canonical_addr, concerns_one_peer, descriptors,
};
use memberlist_transport_tls::alerts;
use memberlist_transport_tls::name_of;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::connection::PeerFacts;
use crate::dial::prepare;
use crate::hello::{HELLO_BYTES, Hello, Purpose};
use crate::shared::Shared;
use crate::stream::Link;

/// The backoff after an error that does not concern one connection, such as exhausted file descriptors.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections until the task is aborted.
pub(crate) async fn accept_connections(shared: Arc<Shared>, listener: TcpListener) {
    let handshakes = Arc::new(Mutex::new(Handshakes::default()));
    let config = &shared.config;
    loop {
        let (tcp, from) = match descriptors::with_reclaim(|| listener.accept()).await {
            Ok(accepted) => accepted,
            Err(error) => {
                shared.counters.accept_errors.add_one();
                if shared.free_descriptor(&error) {
                    sleep(descriptors::CLOSE_TIME).await;
                } else if !concerns_one_peer(&error) {
                    if let Some(more) = shared.warnings.allow() {
                        tracing::warn!(target: "memberlist", %error, more,
                            "cannot accept connections; retrying after a backoff");
                    }
                    sleep(ERROR_BACKOFF).await;
                }
                continue;
            }
        };
        let from = canonical_addr(from);
        let (max, of_source) = (config.max_handshakes, config.max_handshakes_per_source);
        let Some(slot) = HandshakeSlot::take(&handshakes, from.ip(), max, of_source) else {
            shared.counters.handshakes_dropped_over_limit.add_one();
            continue;
        };
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let handshake = timeout(shared.config.handshake_timeout, greet(&shared, tcp, from));
            let greeted = tokio::select! {
                () = slot.dropped() => {
                    return shared.counters.handshakes_dropped_over_limit.add_one();
                }
                () = shared.until_closed() => return,
                greeted = handshake => greeted,
            };
            drop(slot);
            match greeted {
                Ok(Ok(Some((link, peer, purpose)))) => {
                    shared.take_connection(link, peer, purpose).await;
                }
                // The peer has only checked whether this process exists.
                Ok(Ok(None)) => {}
                Ok(Err(error)) => {
                    shared.counters.handshakes_failed.add_one();
                    shared.warn_refused(from, &alerts::explain(error).to_string());
                }
                Err(_) => shared.counters.handshakes_timed_out.add_one(),
            }
        });
    }
}

/// Completes the handshake and reads the first bytes. Returns `None` if the peer has sent nothing.
async fn greet(
    shared: &Shared,
    tcp: tokio::net::TcpStream,
    remote: SocketAddr,
) -> io::Result<Option<(Link, PeerFacts, Purpose)>> {
    prepare(&tcp)?;
    let mut first = [0];
    if matches!(tcp.peek(&mut first).await, Ok(0) | Err(_)) {
        return Ok(None);
    }
    let certificates = shared.certificates.load_full();
    let mut name = None;
    let mut link = match &certificates.tls {
        None => Link::Plain(tcp),
        Some(tls) => {
            let stream = TlsAcceptor::from(Arc::clone(tls.server())).accept(tcp).await?;
            if tls.binds_names() {
                let chain = stream.get_ref().1.peer_certificates();
                name = chain.and_then(|chain| chain.first()).and_then(name_of);
                if name.is_none() {
                    shared.counters.names_refused.add_one();
                    return Err(io::Error::other("the peer's certificate has no name"));
                }
            }
            Link::Tls(Box::new(stream.into()))
        }
    };
    let mut hello = [0; HELLO_BYTES];
    link.read_exact(&mut hello).await?;
    let hello = Hello::decode(&hello).ok_or_else(|| {
        let text = "the peer is no node of memberlist with this transport, or does not use TLS";
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    let generation = certificates.generation;
    let peer = PeerFacts { addr: hello.addr, remote, name, dialled: false, generation, rtt: None };
    Ok(Some((link, peer, hello.purpose)))
}

impl Shared {
    async fn take_connection(self: &Arc<Self>, link: Link, peer: PeerFacts, purpose: Purpose) {
        match purpose {
            Purpose::Packets => {
                self.counters.connections_accepted.add_one();
                self.run_connection(link, peer).await;
            }
            Purpose::Stream => {
                let source = Source { addr: peer.addr, authenticated_name: peer.name };
                self.deliver_stream(link, source);
            }
            Purpose::Requested(token) => {
                if !self.requests.complete(&token, link) {
                    self.counters.handshakes_failed.add_one();
                }
            }
        }
    }

    /// Queues a stream for the caller of `accept_stream`, if there is room.
    pub(crate) fn deliver_stream(self: &Arc<Self>, link: Link, source: Source) {
        let Ok(slot) = Arc::clone(&self.inbound_slots).try_acquire_owned() else {
            return self.counters.streams_dropped_over_limit.add_one();
        };
        let stream = self.stream(link, self.config.stream_timeout).holding(slot);
        // This fails only if the transport is closed. The queue is as long as the number of slots.
        if self.accepted.try_send((stream, source)).is_ok() {
            self.counters.streams_accepted.add_one();
        }
    }
}
