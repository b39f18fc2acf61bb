//! The parts that the connection pools of transports share.
//!
//! A pool finds a peer by its advertised address. The source IP of a connection never identifies
//! the peer, because hosts, NATs and proxies share and change IPs. Several connections can claim
//! one address, and their [`Standing`] decides which one carries the packets.

mod backoff;
mod pending;
mod sources;

pub use backoff::{DialBackoff, MAX_DIAL_BACKOFF};
pub use pending::{MAX_PENDING_TIME, PendingPackets};
pub use sources::SourceCounts;

/// The rank of a connection among those to one address. The highest one is used.
///
/// The fields are compared in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Standing<T> {
    /// Whether the peer's certificate has the wanted name, or names are not checked.
    pub has_name: bool,
    /// Whether the peer answers on the connection.
    pub answers: bool,
    /// Whether the peer has proved itself. Each transport states what counts as a proof.
    pub is_proven: bool,
    /// Decides between otherwise equal connections.
    pub tie_breaker: T,
}

/// The `tracing` target for the debug events that follow a connection from its dial to its close.
pub const LOG_TARGET: &str = "memberlist::connection";
