//! [`Transport`](crate::Transport) errors, with one type per operation.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// An error sending a packet.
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
        /// The underlying OS or connection error.
        r#source: io::Error,
    },
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

/// An error receiving a packet or accepting a stream.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The transport was closed. Every later call returns the same error.
    #[error("the transport is closed")]
    Closed,
    /// A temporary error, such as running out of file descriptors. The call can be retried.
    #[error("receive failed: {0}")]
    Io(io::Error),
}

/// An error opening a stream.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The peer didn't respond within the timeout.
    #[error("could not open a stream to {to} within {timeout:?}")]
    Timeout {
        /// The peer's address.
        to: SocketAddr,
        /// The timeout that expired.
        timeout: Duration,
    },
    /// The peer or the operating system refused the stream.
    #[error("could not open a stream to {to}: {source}")]
    Io {
        /// The peer's address.
        to: SocketAddr,
        /// The underlying OS or connection error.
        r#source: io::Error,
    },
    /// The transport was closed.
    #[error("the transport is closed")]
    Closed,
}

/// An [`io::Error`] cause meaning that the peer is running, but one side rejected the handshake.
///
/// Transports wrap the reason in this type, both in [`OpenError::Io`] and in stream errors, so that
/// the node reports a rejection rather than an unreachable peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct HandshakeRejection(pub String);

impl HandshakeRejection {
    /// Returns whether `error` was created by passing this type to [`io::Error::new`].
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// Implements `From` for a variant that prints its cause. thiserror's `#[from]` would also return
/// the cause from `source()`, and reports would show it twice.
#[doc(hidden)]
#[macro_export]
macro_rules! from_cause {
    ($error:ident::$variant:ident($cause:ty)) => {
        impl From<$cause> for $error {
            fn from(cause: $cause) -> Self {
                Self::$variant(cause)
            }
        }
    };
}

from_cause!(RecvError::Io(io::Error));
