//! [`StreamTransport`], the transport itself.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist_transport::memory::MemoryProcess;
use memberlist_transport::{
    Destination, EcoString, IdleStream, MAX_PACKET_BYTES, OpenError, RecvError, SendError, Source,
    Transport, canonical_addr, is_member_addr,
};
use tokio::runtime::Handle;

use super::{Acceptor, Connection, Dialler, StreamConfig};
use crate::endpoint::{Endpoint, forward_to_endpoint};
use crate::shared::Network;
use crate::{BindError, TcpStats, TcpStream};

/// Carries packets and streams over streams that the application dials and accepts.
///
/// It uses the same connection pool, wire format and metrics (`memberlist.tcp.*`) as
/// [`TcpTransport`](crate::TcpTransport). Packets between two nodes share one long-lived stream,
/// while every stream that the node opens needs its own dial.
///
/// [`close`](Transport::close) waits up to 1 s for unsent packets, closes the packet streams, and
/// rejects new streams. Your port stays open, because the transport doesn't own the listener.
pub struct StreamTransport {
    endpoint: Endpoint,
    config: StreamConfig,
}

impl StreamTransport {
    /// Creates the transport. Must be called within a tokio runtime with time enabled.
    ///
    /// `dial` opens a stream to a peer, whose application passes the other end to its [`Acceptor`].
    /// It can return any stream, or a [`Connection`] with a verified name, and must work from the
    /// address alone because the destination's name is often unknown. The transport drops the
    /// future if a dial times out, and backs off after errors.
    ///
    /// # Errors
    /// Returns [`BindError`] if the configuration is invalid, or there is no runtime.
    pub fn new<D, F, C>(config: StreamConfig, dial: D) -> Result<Self, BindError>
    where
        D: Fn(Destination) -> F + Send + Sync + 'static,
        F: Future<Output = io::Result<C>> + Send + 'static,
        C: Into<Connection>,
    {
        let addr = canonical_addr(config.advertise_addr);
        if !is_member_addr(addr) {
            return Err(BindError::IncompleteAdvertiseAddr { addr });
        }
        let pool_config = config.for_pool();
        pool_config.validate()?;
        memberlist_transport::StreamTimeouts::warn_if_too_short(pool_config.stream_timeout);

        let runtime = Handle::try_current().map_err(|_| BindError::NoRuntime)?;
        let requires_names = config.own_name.is_some();
        let network = Network::Supplied { addr, dialler: Dialler::new(dial), requires_names };
        Ok(Self { endpoint: Endpoint::new(pool_config, network, runtime), config })
    }

    /// Returns a handle for passing accepted streams to the transport.
    pub fn acceptor(&self) -> Acceptor {
        Acceptor(Arc::downgrade(&self.endpoint.shared))
    }

    /// Returns a snapshot of the counters, accumulated since creation.
    pub fn stats(&self) -> TcpStats {
        self.endpoint.shared.counters.snapshot()
    }

    /// Returns the number of open streams that carry packets.
    pub fn connection_count(&self) -> usize {
        self.endpoint.connection_count()
    }
}

impl fmt::Debug for StreamTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamTransport")
            .field("advertise_addr", &self.advertise_addr())
            .field("closed", &self.endpoint.shared.is_closed())
            .finish_non_exhaustive()
    }
}

impl Transport for StreamTransport {
    type Stream = TcpStream;

    forward_to_endpoint!();

    fn advertise_addr(&self) -> SocketAddr {
        self.endpoint.shared.network.advertise_addr()
    }

    fn shows_crashes(&self) -> bool {
        self.config.shows_crashes
    }

    async fn check_process(&self, to: &Destination, within: Duration) -> Result<(), OpenError> {
        match self.endpoint.shared.check_process(to, within).await {
            // Erase the error kind. The node would take a refusal as proof that the process exited,
            // but it may have come from a proxy.
            Err(OpenError::Io { to, source }) if !self.config.shows_crashes => {
                Err(OpenError::Io { to, source: io::Error::other(source) })
            }
            checked => checked,
        }
    }

    fn is_encrypted(&self) -> bool {
        self.config.is_encrypted
    }

    /// Always `false`, because the application owns the listener.
    fn is_loopback_only(&self) -> bool {
        false
    }

    fn own_name(&self) -> Option<EcoString> {
        self.config.own_name.clone()
    }

    fn memory_process(&self) -> Option<MemoryProcess> {
        self.config.memory_process.clone()
    }

    #[cfg(feature = "metrics")]
    fn write_metrics(&self) {
        self.endpoint.write_metrics(self.own_name(), self.advertise_addr());
    }

    async fn close(&self) {
        self.endpoint.close().await;
    }
}
