//! The connection underlying a stream.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use memberlist_transport::TimedStream;
use memberlist_transport_tls::alerts;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::TlsStream;

use crate::certificates::Certificates;
use crate::socket::Socket;
use crate::streams::{PolledStream, SuppliedStream};

/// A [`TcpTransport`](crate::TcpTransport) or [`StreamTransport`](crate::streams::StreamTransport)
/// stream with timeouts.
///
/// [`read_timeout`](crate::TcpConfig::read_timeout) and
/// [`write_timeout`](crate::TcpConfig::write_timeout) apply to every stream, and
/// [`stream_timeout`](crate::TcpConfig::stream_timeout) to inbound ones.
pub type TcpStream = TimedStream<TcpLink>;

/// A TCP connection, with or without TLS, or an application-provided stream.
#[derive(Debug)]
pub struct TcpLink {
    link: Link,
    /// Treats an EOF without a TLS `close_notify` as a clean close.
    is_idle: bool,
    trust: Trust,
}

enum Trust {
    /// The future completes when the peer's certificate expires or a reload rejects it.
    Until(Pin<Box<dyn Future<Output = ()> + Send + Sync>>),
    Ended,
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Self::Ended) { "Ended" } else { "Until(..)" })
    }
}

impl Trust {
    fn of(link: &Link, mut certificates: watch::Receiver<Arc<Certificates>>) -> Self {
        let Link::Tls { stream, generation } = link else {
            return Self::Until(Box::pin(std::future::pending()));
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let dialled = matches!(**stream, TlsStream::Client(_));
        // If a reload happened during the handshake, check the peer again right away.
        if certificates.borrow_and_update().generation != *generation {
            certificates.mark_changed();
        }

        Self::Until(Box::pin(async move {
            while certificates.changed().await.is_ok() {
                if certificates.borrow_and_update().reject(&chain, dialled) {
                    return;
                }
            }
            // The transport is gone, so no reload can reject the peer any more.
            std::future::pending().await
        }))
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Self::Until(rejected) = self
            && rejected.as_mut().poll(cx).is_pending()
        {
            return Ok(());
        }

        *self = Self::Ended;
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the peer's certificate is no longer valid here",
        ))
    }
}

#[derive(Debug)]
pub(crate) enum Link {
    Plain(tokio::net::TcpStream),
    Tls {
        stream: Box<TlsStream<tokio::net::TcpStream>>,
        /// The certificate generation used for the handshake.
        generation: u64,
    },
    Supplied(SuppliedStream),
}

impl Link {
    fn writer(&mut self) -> Pin<&mut dyn AsyncWrite> {
        match self {
            Self::Plain(tcp) => Pin::<&mut tokio::net::TcpStream>::new(tcp),
            Self::Tls { stream: tls, .. } => Pin::<&mut TlsStream<_>>::new(tls),
            Self::Supplied(stream) => stream.inner(),
        }
    }

    /// Waits for data without consuming it. Returns `false` on EOF.
    pub(crate) async fn has_data(&mut self) -> io::Result<bool> {
        let len = match self {
            Self::Plain(tcp) => tcp.peek(&mut [0]).await?,
            Self::Tls { stream: tls, .. } => tls.fill_buf().await?.len(),
            Self::Supplied(stream) => stream.peek().await?,
        };
        Ok(len > 0)
    }

    /// Splits the link into its socket and TLS state, which packet connections drive separately.
    pub(crate) fn into_parts(self) -> (Socket, Option<rustls::Connection>) {
        match self {
            Self::Plain(tcp) => (Socket::Tcp(tcp), None),
            Self::Tls { stream: tls, .. } => match *tls {
                TlsStream::Client(tls) => {
                    let (tcp, tls) = tls.into_inner();
                    (Socket::Tcp(tcp), Some(tls.into()))
                }
                TlsStream::Server(tls) => {
                    let (tcp, tls) = tls.into_inner();
                    (Socket::Tcp(tcp), Some(tls.into()))
                }
            },
            Self::Supplied(stream) => (Socket::Supplied(Box::new(PolledStream::new(stream))), None),
        }
    }
}

impl TcpLink {
    pub(crate) fn new(link: Link, certificates: watch::Receiver<Arc<Certificates>>) -> Self {
        Self { trust: Trust::of(&link, certificates), link, is_idle: false }
    }

    /// Makes reads return EOF rather than an error when the peer's process exits.
    ///
    /// The kernel closes the connection without a `close_notify`. On a data stream that is an
    /// error, because it could be a truncation attack.
    pub(crate) fn into_idle(self) -> Self {
        Self { is_idle: true, ..self }
    }
}

impl AsyncRead for Link {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Self::Tls { stream: tls, .. } => Pin::new(tls).poll_read(cx, buf),
            Self::Supplied(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(cx, data)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(cx)
    }
}

impl AsyncRead for TcpLink {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.trust.check(cx)?;
        match ready!(Pin::new(&mut self.link).poll_read(cx, buf)) {
            Err(error) if self.is_idle && error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            outcome => Poll::Ready(outcome.map_err(alerts::explain)),
        }
    }
}

impl AsyncWrite for TcpLink {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.trust.check(cx)?;
        Pin::new(&mut self.link).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.link).poll_shutdown(cx)
    }
}
