//! The transport of a process: the metered one alone, `StreamTransport` on its streams, or QUIC on its packets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist::Transport;
use memberlist::memory::MemoryProcess;
use memberlist::quic::{QuicConfig, QuicStream, QuicTransport};
use memberlist::streams::{Acceptor, Connection, StreamConfig, StreamTransport};
use memberlist::tcp::TcpStream;
use memberlist::transport::{
    ClusterKeys, Destination, IdleStream, OpenError, RecvError, SendError, Source,
};
use tokio_util::either::Either;

use super::transport::{Metered, MeteredStream};

/// One type for all transports, so that the node is compiled once.
pub(crate) enum ProcessTransport {
    Direct(Metered),
    Pooled(Box<StreamTransport>),
    Quic(Box<QuicTransport>),
}

type Stream = Either<MeteredStream, Either<TcpStream, Box<QuicStream>>>;

fn pooled(stream: TcpStream) -> Stream {
    Either::Right(Either::Left(stream))
}

fn quic(stream: QuicStream) -> Stream {
    Either::Right(Either::Right(Box::new(stream)))
}

/// Evaluates `$call` with the content of any variant.
macro_rules! dispatch {
    ($transport:expr, |$inner:ident| $call:expr) => {
        match $transport {
            ProcessTransport::Direct($inner) => $call,
            ProcessTransport::Pooled($inner) => $call,
            ProcessTransport::Quic($inner) => $call,
        }
    };
}

impl ProcessTransport {
    /// Creates a pool that uses only the streams of `host`.
    pub(crate) fn pooled(host: Metered) -> Self {
        let host = Arc::new(host);
        let mut config = StreamConfig::new(host.advertise_addr());
        config.shows_crashes = host.shows_crashes();
        config.memory_process = host.memory_process();
        let dialling = Arc::clone(&host);
        let transport = StreamTransport::new(config, move |to| dial(Arc::clone(&dialling), to))
            .expect("the settings are valid");
        tokio::spawn(accept(host, transport.acceptor()));
        Self::Pooled(Box::new(transport))
    }

    /// Creates a QUIC transport that uses only the packets of `host`.
    pub(crate) fn quic(host: Metered) -> Self {
        let process = host.memory_process().expect("the transport is in memory");
        let config = QuicConfig::in_memory(host, process).expect("the cryptography is built in");
        Self::Quic(Box::new(QuicTransport::bind(config).expect("the settings are valid")))
    }
}

async fn dial(host: Arc<Metered>, to: Destination) -> io::Result<Connection> {
    // The pool limits the time.
    match host.open_stream(&to, Duration::MAX).await {
        Ok(stream) => Ok(stream.into()),
        Err(OpenError::Io { source, .. }) => Err(source),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Hands over streams until the process ends.
async fn accept(host: Arc<Metered>, acceptor: Acceptor) {
    while let Ok((stream, source)) = host.accept_stream().await {
        // A rejected stream is closed, and the peer dials again.
        let _ = acceptor.hand_over(Connection::from(stream).with_remote_addr(source.addr));
    }
}

impl Transport for ProcessTransport {
    type Stream = Stream;

    fn advertise_addr(&self) -> SocketAddr {
        dispatch!(self, |inner| inner.advertise_addr())
    }

    async fn send_packet(&self, to: &Destination, packet: &[u8]) -> Result<(), SendError> {
        dispatch!(self, |inner| inner.send_packet(to, packet).await)
    }

    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        dispatch!(self, |inner| inner.poll_recv_packet(cx, buf))
    }

    fn confirm_packet(&self, source: &Source) {
        dispatch!(self, |inner| inner.confirm_packet(source));
    }

    async fn open_stream(&self, to: &Destination, timeout: Duration) -> Result<Stream, OpenError> {
        Ok(match self {
            Self::Direct(inner) => Either::Left(inner.open_stream(to, timeout).await?),
            Self::Pooled(inner) => pooled(Box::pin(inner.open_stream(to, timeout)).await?),
            Self::Quic(inner) => quic(Box::pin(inner.open_stream(to, timeout)).await?),
        })
    }

    async fn accept_stream(&self) -> Result<(Stream, Source), RecvError> {
        match self {
            Self::Direct(inner) => {
                inner.accept_stream().await.map(|(stream, from)| (Either::Left(stream), from))
            }
            Self::Pooled(inner) => {
                inner.accept_stream().await.map(|(stream, from)| (pooled(stream), from))
            }
            Self::Quic(inner) => {
                inner.accept_stream().await.map(|(stream, from)| (quic(stream), from))
            }
        }
    }

    fn shows_crashes(&self) -> bool {
        dispatch!(self, |inner| inner.shows_crashes())
    }

    async fn make_idle(&self, stream: Stream, to: Option<&Destination>) -> io::Result<IdleStream> {
        match (self, stream) {
            (Self::Pooled(inner), Either::Right(Either::Left(stream))) => {
                inner.make_idle(stream, to).await
            }
            (_, stream) => Ok(Box::new(stream)),
        }
    }

    async fn check_process(&self, to: &Destination, timeout: Duration) -> Result<(), OpenError> {
        dispatch!(self, |inner| inner.check_process(to, timeout).await)
    }

    fn needs_connections(&self) -> bool {
        dispatch!(self, |inner| inner.needs_connections())
    }

    fn max_packet_bytes(&self, to: &Destination) -> usize {
        dispatch!(self, |inner| inner.max_packet_bytes(to))
    }

    fn release_connections(&self, except: &[SocketAddr]) {
        dispatch!(self, |inner| inner.release_connections(except));
    }

    fn assured_packet_bytes(&self) -> usize {
        dispatch!(self, |inner| inner.assured_packet_bytes())
    }

    fn rtt(&self, to: &Destination) -> Option<Duration> {
        dispatch!(self, |inner| inner.rtt(to))
    }

    fn is_encrypted(&self) -> bool {
        dispatch!(self, |inner| inner.is_encrypted())
    }

    fn needs_cluster_keys(&self) -> bool {
        dispatch!(self, |inner| inner.needs_cluster_keys())
    }

    fn set_cluster_keys(&self, keys: Arc<dyn ClusterKeys>) {
        dispatch!(self, |inner| inner.set_cluster_keys(keys));
    }

    fn memory_process(&self) -> Option<MemoryProcess> {
        dispatch!(self, |inner| inner.memory_process())
    }

    async fn close(&self) {
        dispatch!(self, |inner| inner.close().await);
    }
}
