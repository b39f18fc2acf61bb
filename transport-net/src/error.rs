//! Errors when binding a transport.

use std::io;
use std::net::SocketAddr;

/// An error from [`NetTransport::bind`](crate::NetTransport::bind). No sockets are left open.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// `bind_addrs` is empty.
    #[error("bind_addrs is empty; set at least one address")]
    NoBindAddress,
    /// `max_packet_bytes` is out of range.
    #[error("max_packet_bytes is {got}; it must be {min} to {max}")]
    MaxPacketBytes {
        /// The configured value.
        got: usize,
        /// The minimum.
        min: usize,
        /// The maximum.
        max: usize,
    },
    /// `max_inbound_streams` is 0, which would refuse every push/pull.
    #[error("max_inbound_streams is 0, which would refuse every stream; set it to at least 1")]
    NoInboundStreams,
    /// A timeout is zero, so every stream would fail at once.
    #[error("{name} is zero, so every stream would fail at once; set a nonzero duration")]
    ZeroTimeout {
        /// The name of the [`NetConfig`](crate::NetConfig) field.
        name: &'static str,
    },
    /// The configured `advertise_addr` is a wildcard such as `0.0.0.0`.
    #[error("advertise_addr {addr} is a wildcard; set an address that other nodes can reach")]
    UnusableAdvertiseAddr {
        /// The configured address.
        addr: SocketAddr,
    },
    /// `bind` was called outside a tokio runtime.
    #[error("no tokio runtime; call bind within a runtime that has I/O and time enabled")]
    NoRuntime,
    /// A socket couldn't be created or bound.
    #[error("could not bind {protocol} {addr}: {source}")]
    Socket {
        /// `"udp"` or `"tcp"`.
        protocol: &'static str,
        /// The address to bind.
        addr: SocketAddr,
        /// The underlying I/O error.
        r#source: io::Error,
    },
    /// Port 0 was requested, but every port tried was already in use for one of the protocols or
    /// addresses.
    #[error(
        "could not find a port that is free for both UDP and TCP on all addresses in {attempts} \
         attempts: {last}"
    )]
    NoCommonPort {
        /// The number of ports that were tried.
        attempts: u32,
        /// The error from the last attempt.
        last: Box<BindError>,
    },
    /// The network interfaces can't be listed, or none has an address in `advertise_network`.
    #[error("could not choose an address to advertise: {0}")]
    Interfaces(io::Error),
}
