//! Dials TCP streams, and accepts them from all listeners in turn.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist_transport::ip::skip_if_refused;
use memberlist_transport::{
    OpenError, RecvError, StreamTimeouts, TimedStream, canonical_addr, concerns_one_peer,
    descriptors, lock,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::NetStream;
use crate::transport::{Shared, keep_waker, read};

impl Shared {
    pub(crate) fn poll_accept(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(NetStream, SocketAddr), RecvError>> {
        let sockets = read(&self.sockets);
        let Some(sockets) = &*sockets else {
            return Poll::Ready(Err(RecvError::Closed));
        };
        let mut acceptor = lock(&self.acceptor);
        keep_waker(&mut acceptor.waker, cx);

        loop {
            std::task::ready!(acceptor.backoff.poll_pause(cx));
            let (at, accepted) =
                std::task::ready!(poll_listeners(&sockets.tcp, acceptor.next_listener, cx));
            // Rotate through the listeners, so that a busy one can't starve the others.
            acceptor.next_listener = at + 1;

            match accepted {
                Ok((tcp, from)) => {
                    acceptor.backoff.reset();
                    if let Some(admitted) = self.admit(tcp, canonical_addr(from)) {
                        return Poll::Ready(Ok(admitted));
                    }
                }
                Err(error) => {
                    self.counters.streams_accept_errors.add_one();
                    // Back off unless the error only concerns one connection, or we would spin on
                    // it.
                    if !concerns_one_peer(&error) {
                        descriptors::reclaim(&error);
                        acceptor.start_backoff(&error);
                    }
                }
            }
        }
    }

    fn admit(&self, tcp: TcpStream, from: SocketAddr) -> Option<(NetStream, SocketAddr)> {
        if !self.config.allows(from.ip()) {
            self.counters.streams_dropped_not_allowed.add_one();
            return None;
        }
        let Ok(slot) = Arc::clone(&self.inbound_slots).try_acquire_owned() else {
            self.counters.streams_dropped_over_limit.add_one();
            return None;
        };
        skip_if_refused("TCP_NODELAY", tcp.set_nodelay(true));
        self.counters.streams_accepted.add_one();
        Some((self.stream(tcp, self.config.stream_timeout).holding(slot), from))
    }

    fn stream(&self, tcp: TcpStream, total: Option<Duration>) -> NetStream {
        let read = self.config.read_timeout;
        let write = self.config.write_timeout;
        let counters = Arc::clone(&self.counters);
        TimedStream::new(tcp, StreamTimeouts { read, write, total }, move || {
            counters.streams_timed_out.add_one();
        })
    }

    pub(crate) async fn dial(
        &self,
        to: SocketAddr,
        within: Duration,
    ) -> Result<NetStream, OpenError> {
        let dialled = tokio::select! {
            biased;
            () = self.closed() => return Err(OpenError::Closed),
            dialled = timeout(within, connect(to)) => dialled,
        };

        let failed = match dialled {
            Ok(Ok(tcp)) => {
                self.counters.streams_opened.add_one();
                return Ok(self.stream(tcp, None));
            }
            Ok(Err(source)) => OpenError::Io { to, source },
            Err(_) => OpenError::Timeout { to, timeout: within },
        };
        self.counters.streams_open_errors.add_one();
        Err(failed)
    }
}

/// Polls the listeners round-robin starting at `first`, and returns the first result with its
/// index.
fn poll_listeners(
    listeners: &[TcpListener],
    first: usize,
    cx: &mut Context<'_>,
) -> Poll<(usize, io::Result<(TcpStream, SocketAddr)>)> {
    let count = listeners.len();
    for at in (first..first + count).map(|at| at % count) {
        if let Poll::Ready(accepted) = listeners[at].poll_accept(cx) {
            return Poll::Ready((at, accepted));
        }
    }
    Poll::Pending
}

async fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let tcp = descriptors::with_reclaim(|| TcpStream::connect(to)).await?;
    // When dialling a closed local port, the kernel can pick that same port as the source, and TCP
    // then connects the socket to itself.
    if tcp.local_addr()? == tcp.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    skip_if_refused("TCP_NODELAY", tcp.set_nodelay(true));
    Ok(tcp)
}
