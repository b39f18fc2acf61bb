//! A packet connection's socket, which any task can write to without blocking.

use std::io;
use std::net::Shutdown;

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::streams::PolledStream;

/// The two sources of connections. Calls that would have to wait fail with
/// [`io::ErrorKind::WouldBlock`].
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(TcpStream),
    Supplied(Box<PolledStream>),
}

impl Socket {
    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.try_read(buffer),
            Self::Supplied(stream) => stream.try_read(buffer),
        }
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.try_write(bytes),
            Self::Supplied(stream) => stream.try_write(bytes),
        }
    }

    /// Starts or continues a flush. [`ready`](Self::ready) returns when an incomplete flush can
    /// continue.
    pub(crate) fn advance_flush(&self) -> io::Result<()> {
        match self {
            Self::Tcp(_) => Ok(()),
            Self::Supplied(stream) => stream.advance_flush(),
        }
    }

    /// Returns whether written bytes are still in a buffer of this process.
    pub(crate) fn is_flushing(&self) -> bool {
        matches!(self, Self::Supplied(stream) if stream.is_flushing())
    }

    /// Waits until a call that would have had to wait may succeed.
    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => drop(tcp.ready(interest).await?),
            Self::Supplied(stream) => stream.ready().await,
        }
        Ok(())
    }

    /// Ends the writing direction if that needs no waiting. The caller may be outside the runtime.
    pub(crate) fn begin_shutdown(&self) {
        if let Self::Tcp(tcp) = self {
            // This fails if the connection has ended already.
            let _ = SockRef::from(tcp).shutdown(Shutdown::Write);
        }
    }

    /// Ends the writing direction if [`begin_shutdown`](Self::begin_shutdown) could not.
    pub(crate) async fn finish_shutdown(&self) {
        if let Self::Supplied(stream) = self {
            // The box keeps the timer out of the task of each connection.
            Box::pin(stream.shutdown()).await;
        }
    }
}
