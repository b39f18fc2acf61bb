//! Errors of a [`Transport`](crate::Transport), one type for each operation.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The reason why a packet was not sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The packet is larger than
    /// [`Transport::max_packet_bytes`](crate::Transport::max_packet_bytes) allows for this peer.
    /// Nothing was sent.
    #[error("packet of {len} bytes to {to} exceeds the transport's limit of {limit} bytes")]
    TooLarge {
        /// The destination.
        to: SocketAddr,
        /// The packet's length in bytes.
        len: usize,
        /// The limit in bytes at that time.
        limit: usize,
    },
    /// The operating system or the connection refused the packet, for example with "network
    /// unreachable". The failure detector counts this as a failure to reach the peer.
    #[error("could not send a packet to {to}: {source}")]
    Io {
        /// The destination.
        to: SocketAddr,
        /// The error of the operating system or the connection.
        source: io::Error,
    },
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

/// The reason why no packet or stream was received.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The transport was closed. Every later call returns the same error.
    #[error("the transport is closed")]
    Closed,
    /// A temporary error, for example no free file descriptor for a new stream. The caller may try
    /// again.
    #[error("receive failed: {0}")]
    Io(#[from] io::Error),
}

/// The reason why a stream was not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The peer did not answer within the timeout.
    #[error("no stream to {to} within {timeout:?}")]
    Timeout {
        /// The address of the peer.
        to: SocketAddr,
        /// The timeout of the call.
        timeout: Duration,
    },
    /// The peer or the operating system refused the stream.
    #[error("could not open a stream to {to}: {source}")]
    Io {
        /// The address of the peer.
        to: SocketAddr,
        /// The error of the operating system or the connection.
        source: io::Error,
    },
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

/// The cause of an [`io::Error`] if a process runs at the peer's address, and one side has rejected
/// the other's handshake.
///
/// A transport wraps its reason in this type, both in [`OpenError::Io`] and in the errors of a
/// stream. The node then reports that the peer has rejected it, and not that the peer is
/// unreachable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct HandshakeRejection(pub String);

impl HandshakeRejection {
    /// Returns whether an error was made of this type, as by [`io::Error::new`].
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}
