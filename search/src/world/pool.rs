//! The transport of a process: the metered one alone, `StreamTransport` on its streams, or QUIC on
//! its packets.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use memberlist::Transport;
use memberlist::quic::{QuicConfig, QuicStream, QuicTransport};
use memberlist::streams::{Acceptor, Connection, StreamConfig, StreamTransport};
use memberlist::tcp::TcpStream;
use memberlist::transport::{Destination, IdleStream, OpenError, RecvError, Source};
use tokio_util::either::Either;

use super::transport::{Metered, MeteredStream};

/// One type for all transports, so that a scenario can choose one.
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

#[deny(clippy::missing_trait_methods, reason = "a default would hide the transport's method")]
impl Transport for ProcessTransport {
    type Stream = Stream;

    memberlist::transport::forward_to_variants!(dispatch);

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

    async fn make_idle(&self, stream: Stream, to: Option<&Destination>) -> io::Result<IdleStream> {
        match (self, stream) {
            (Self::Pooled(inner), Either::Right(Either::Left(stream))) => {
                inner.make_idle(stream, to).await
            }
            (_, stream) => Ok(Box::new(stream)),
        }
    }
}
