//! Errors when binding a transport.

use std::io;
use std::net::SocketAddr;

/// The reason why [`NetTransport::bind`](crate::NetTransport::bind) failed. All sockets are closed
/// again.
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
    #[error("{name} is zero, so every stream would fail at once; set a longer time")]
    ZeroTimeout {
        /// The field of [`NetConfig`](crate::NetConfig).
        name: &'static str,
    },
    /// The configured address to advertise is a wildcard such as `0.0.0.0`.
    #[error("advertise_addr {addr} is a wildcard; set an address that other nodes can reach")]
    UnusableAdvertiseAddr {
        /// The configured address.
        addr: SocketAddr,
    },
    /// `bind` was called outside a tokio runtime.
    #[error("no tokio runtime; call bind within a runtime that has I/O and time enabled")]
    NoRuntime,
    /// The operating system refused a socket.
    #[error("could not bind {protocol} {addr}: {source}")]
    Socket {
        /// `"udp"` or `"tcp"`.
        protocol: &'static str,
        /// The address to bind.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// No port for port 0 was found. Each port that was tried was in use for another protocol or
    /// address.
    #[error(
        "found no port that is free for both UDP and TCP on all addresses in {attempts} attempts: {last}"
    )]
    NoCommonPort {
        /// The number of ports that were tried.
        attempts: u32,
        /// The error of the last attempt.
        last: Box<BindError>,
    },
    /// The system did not list its interfaces, so no address to advertise could be chosen for a
    /// wildcard.
    #[error("could not list this machine's interfaces; set advertise_addr instead: {0}")]
    Interfaces(#[source] io::Error),
}
