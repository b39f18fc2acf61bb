//! Transport errors.

use std::io;
use std::net::SocketAddr;

use memberlist_transport::HandshakeRejection;
use memberlist_transport_tls::alerts;

/// An error from [`TcpTransport::bind`](crate::TcpTransport::bind) or
/// [`StreamTransport::new`](crate::streams::StreamTransport::new).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// A setting is too small.
    #[error("{name} is {got}; it must be {least} or more")]
    TooSmall {
        /// The name of the [`TcpConfig`](crate::TcpConfig) field.
        name: &'static str,
        /// The configured value.
        got: usize,
        /// The minimum.
        least: usize,
    },
    /// A timeout is zero.
    #[error("{name} is zero; set a nonzero duration")]
    ZeroTimeout {
        /// The name of the [`TcpConfig`](crate::TcpConfig) field.
        name: &'static str,
    },
    /// The configured `advertise_addr` is a wildcard such as `0.0.0.0`.
    #[error("advertise_addr {addr} is a wildcard; set an address that other nodes can reach")]
    UnusableAdvertiseAddr {
        /// The configured address.
        addr: SocketAddr,
    },
    /// The transport was created outside a tokio runtime.
    #[error("no tokio runtime; call bind within a runtime that has I/O and time enabled")]
    NoRuntime,
    /// The socket couldn't be created or bound.
    #[error("could not bind tcp {addr}: {source}")]
    Socket {
        /// The address to bind.
        addr: SocketAddr,
        /// The underlying I/O error.
        r#source: io::Error,
    },
    /// The network interfaces can't be listed, or none has an address in `advertise_network`.
    #[error("could not choose an address to advertise: {0}")]
    Interfaces(io::Error),
    /// A `StreamTransport`'s advertised address is a wildcard or multicast address, or has port 0.
    #[error(
        "advertise_addr {addr} doesn't identify a single node; set a specific IP address and port"
    )]
    IncompleteAdvertiseAddr {
        /// The configured address.
        addr: SocketAddr,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum DialError {
    Refused {
        kind: io::ErrorKind,
        text: String,
    },
    /// One side rejected the other during the TLS handshake.
    Rejected {
        kind: io::ErrorKind,
        text: String,
    },
    Closed,
}

/// Returns whether the peer simply hung up, as opposed to sending a TLS alert.
pub(crate) fn is_cut_off(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(kind, BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        let error = alerts::explain(error);
        let kind = error.kind();
        let text = error.to_string();
        if HandshakeRejection::is_cause_of(&error) {
            Self::Rejected { kind, text }
        } else {
            Self::Refused { kind, text }
        }
    }
}

impl DialError {
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(self, Self::Refused { kind, .. } if is_cut_off(*kind))
    }

    pub(crate) fn into_rejection(self, explanation: &str) -> Self {
        let error = self.into_io();
        Self::Rejected { kind: error.kind(), text: format!("{error}: {explanation}") }
    }

    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Refused { kind, text } => io::Error::new(kind, text),
            Self::Rejected { kind, text } => io::Error::new(kind, HandshakeRejection(text)),
            Self::Closed => io::Error::new(io::ErrorKind::NotConnected, "the transport is closed"),
        }
    }
}
