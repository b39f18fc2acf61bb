//! A transport selected at run time, for example by a configuration file.

mod bind;
mod config;
#[cfg(feature = "serde")]
mod file;
mod tuning;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use memberlist_transport::{Destination, IdleStream, OpenError, RecvError, Source, Transport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use self::bind::BindError;
pub use self::config::{Advertise, TlsPaths, TransportConfig, TransportKind};
#[cfg(feature = "serde")]
pub(crate) use self::tuning::TransportTable;
pub use self::tuning::TransportTuning;
#[cfg(all(feature = "_quic", not(feature = "_tcp")))]
use crate::quic as tls;
#[cfg(feature = "_tcp")]
use crate::tcp as tls;

/// Any of the transports that the cargo features enable.
///
/// A node behaves as it does on the transport itself.
///
/// ```
/// use memberlist::{AnyTransport, Config, Memberlist, TransportConfig};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let settings = TransportConfig::new("net".parse()?, "127.0.0.1:0".parse()?);
/// let node = Memberlist::start(AnyTransport::bind(&settings)?, Config::lan("a")).await?;
/// # node.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "a node has one transport")]
pub enum AnyTransport {
    /// UDP and TCP.
    #[cfg(feature = "net")]
    Net(crate::net::NetTransport),
    /// TCP alone.
    #[cfg(feature = "_tcp")]
    Tcp(crate::tcp::TcpTransport),
    /// QUIC.
    #[cfg(feature = "_quic")]
    Quic(crate::quic::QuicTransport),
}

/// A stream of an [`AnyTransport`].
#[derive(Debug)]
#[non_exhaustive]
pub enum AnyStream {
    /// A stream of the transport over UDP and TCP.
    #[cfg(feature = "net")]
    Net(crate::net::NetStream),
    /// A stream of the transport over TCP alone.
    #[cfg(feature = "_tcp")]
    Tcp(crate::tcp::TcpStream),
    /// A QUIC stream.
    #[cfg(feature = "_quic")]
    Quic(crate::quic::QuicStream),
}

/// Evaluates `$call` on whichever variant is present. `$stream` is bound to the matching
/// `AnyStream` constructor.
macro_rules! dispatch {
    ($value:expr, |$inner:ident $(, $stream:ident)?| $call:expr) => {
        match $value {
            #[cfg(feature = "net")]
            Self::Net($inner) => {
                $(let $stream = AnyStream::Net;)?
                $call
            }
            #[cfg(feature = "_tcp")]
            Self::Tcp($inner) => {
                $(let $stream = AnyStream::Tcp;)?
                $call
            }
            #[cfg(feature = "_quic")]
            Self::Quic($inner) => {
                $(let $stream = AnyStream::Quic;)?
                $call
            }
        }
    };
}

macro_rules! convert {
    ($feature:literal, $variant:ident, $transport:ty) => {
        #[cfg(feature = $feature)]
        impl From<$transport> for AnyTransport {
            fn from(transport: $transport) -> Self {
                Self::$variant(transport)
            }
        }
    };
}

convert!("net", Net, crate::net::NetTransport);
convert!("_tcp", Tcp, crate::tcp::TcpTransport);
convert!("_quic", Quic, crate::quic::QuicTransport);

impl AnyTransport {
    /// Returns which transport this is.
    pub fn kind(&self) -> TransportKind {
        match self {
            #[cfg(feature = "net")]
            Self::Net(_) => TransportKind::Net,
            #[cfg(feature = "_tcp")]
            Self::Tcp(_) => TransportKind::Tcp,
            #[cfg(feature = "_quic")]
            Self::Quic(_) => TransportKind::Quic,
        }
    }

    /// Returns the bound address and port, or the first one if there are several.
    pub fn local_addr(&self) -> SocketAddr {
        match self {
            // `bind` rejects an empty address list.
            #[cfg(feature = "net")]
            Self::Net(inner) => inner.local_addrs()[0],
            #[cfg(feature = "_tcp")]
            Self::Tcp(inner) => inner.local_addr(),
            #[cfg(feature = "_quic")]
            Self::Quic(inner) => inner.local_addr(),
        }
    }

    /// Returns the counters of the transport by name.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        dispatch!(self, |inner| inner.stats().counts().collect())
    }

    /// Returns a handle for replacing the certificates, or `None` for the UDP and TCP transport.
    #[cfg(any(feature = "_tcp", feature = "_quic"))]
    pub fn reloader(&self) -> Option<&tls::Reloader> {
        match self {
            #[cfg(feature = "net")]
            Self::Net(_) => None,
            #[cfg(feature = "_tcp")]
            Self::Tcp(inner) => Some(inner.reloader()),
            #[cfg(feature = "_quic")]
            Self::Quic(inner) => Some(inner.reloader()),
        }
    }

    /// Writes the TCP or QUIC metrics to the current recorder. Once you call this, the node stops
    /// recording them itself.
    #[cfg(feature = "metrics")]
    pub fn record_metrics(&self) {
        match self {
            #[cfg(feature = "net")]
            Self::Net(_) => {}
            #[cfg(feature = "_tcp")]
            Self::Tcp(inner) => inner.record_metrics(),
            #[cfg(feature = "_quic")]
            Self::Quic(inner) => inner.record_metrics(),
        }
    }

    /// Describes these metrics to the recorder. Call it once, before the first
    /// [`record_metrics`](Self::record_metrics).
    #[cfg(feature = "metrics")]
    pub fn describe_metrics(&self) {
        match self {
            #[cfg(feature = "net")]
            Self::Net(_) => {}
            #[cfg(feature = "_tcp")]
            Self::Tcp(inner) => inner.describe_metrics(),
            #[cfg(feature = "_quic")]
            Self::Quic(inner) => inner.describe_metrics(),
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a wrapper forwards the methods with a default too")]
impl Transport for AnyTransport {
    type Stream = AnyStream;

    memberlist_transport::forward_to_variants!(dispatch);

    async fn open_stream(
        &self,
        to: &Destination,
        timeout: Duration,
    ) -> Result<AnyStream, OpenError> {
        // Boxed, or every exchange would be as large as the largest transport's handshake.
        dispatch!(self, |inner, stream| Box::pin(inner.open_stream(to, timeout)).await.map(stream))
    }

    async fn accept_stream(&self) -> Result<(AnyStream, Source), RecvError> {
        dispatch!(self, |inner, stream| {
            let (accepted, source) = inner.accept_stream().await?;
            Ok((stream(accepted), source))
        })
    }

    async fn make_idle(
        &self,
        stream: AnyStream,
        to: Option<&Destination>,
    ) -> io::Result<IdleStream> {
        match (self, stream) {
            #[cfg(feature = "net")]
            (Self::Net(inner), AnyStream::Net(stream)) => inner.make_idle(stream, to).await,
            #[cfg(feature = "_tcp")]
            (Self::Tcp(inner), AnyStream::Tcp(stream)) => inner.make_idle(stream, to).await,
            #[cfg(feature = "_quic")]
            (Self::Quic(inner), AnyStream::Quic(stream)) => {
                Box::pin(inner.make_idle(stream, to)).await
            }
            #[allow(unreachable_patterns, reason = "only one transport may be compiled in")]
            _ => Err(io::Error::other("the stream belongs to another transport")),
        }
    }
}

impl AsyncRead for AnyStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), |inner| Pin::new(inner).poll_read(cx, buf))
    }
}

impl AsyncWrite for AnyStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        dispatch!(self.get_mut(), |inner| Pin::new(inner).poll_write(cx, data))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), |inner| Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        dispatch!(self.get_mut(), |inner| Pin::new(inner).poll_shutdown(cx))
    }
}
