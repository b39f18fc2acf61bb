//! The streams of a wrapped transport.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::ReadWrite;

/// Details of a new stream, passed to [`Wrapper::wrap_stream`](super::Wrapper::wrap_stream).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StreamInfo {
    /// The peer's address. For an inbound stream, the port may be an ephemeral one.
    pub peer: SocketAddr,
    /// Whether the peer has opened the stream.
    pub is_inbound: bool,
}

/// Changes or observes the bytes of one stream, and is dropped with the stream.
///
/// By default, the `poll` methods forward to [`AsyncRead`] and [`AsyncWrite`] on `inner`.
pub trait StreamWrapper: Send + 'static {
    /// Reads bytes.
    fn poll_read(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner.poll_read(cx, buf)
    }

    /// Writes bytes.
    fn poll_write(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        inner.poll_write(cx, bytes)
    }

    /// Sends buffered bytes.
    fn poll_flush(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        inner.poll_flush(cx)
    }

    /// Closes the write half.
    fn poll_shutdown(
        &mut self,
        inner: Pin<&mut dyn ReadWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        inner.poll_shutdown(cx)
    }

    /// Called when the stream becomes an [idle stream](crate::Transport::make_idle). The wrapper
    /// stays in place.
    fn on_idle(&mut self) {}
}

/// Changes nothing.
impl StreamWrapper for () {}

/// A stream of a [`Wrapped`](super::Wrapped) transport.
pub struct WrappedStream<S> {
    pub(super) inner: S,
    pub(super) wrapper: Box<dyn StreamWrapper>,
}

impl<S: fmt::Debug> fmt::Debug for WrappedStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrappedStream").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl<S: ReadWrite> AsyncRead for WrappedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { inner, wrapper } = self.get_mut();
        wrapper.poll_read(Pin::new(inner), cx, buf)
    }
}

impl<S: ReadWrite> AsyncWrite for WrappedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { inner, wrapper } = self.get_mut();
        wrapper.poll_write(Pin::new(inner), cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, wrapper } = self.get_mut();
        wrapper.poll_flush(Pin::new(inner), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { inner, wrapper } = self.get_mut();
        wrapper.poll_shutdown(Pin::new(inner), cx)
    }
}
