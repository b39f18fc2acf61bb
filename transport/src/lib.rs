//! The interface between memberlist and the network.
//!
//! A [`Transport`] carries *packets* and *streams*. Packets may be lost, duplicated or reordered. Streams are
//! reliable. The trait does not depend on the protocol that runs over it.
//!
//! - [`Transport`] is the trait. Its documentation is the contract for implementations.
//! - [`memory`] is a network inside the process, with delay, loss and partitions, for tests.
//! - [`ip`], [`TimedStream`], [`concerns_one_peer`] and [`counters!`] are shared by transports over IP sockets.
//! - [`conformance`] checks an implementation against the contract.
//!
//! Items that this reference hides are shared by the crates of this library. They can change in any release.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod addr;
mod backoff;
mod certificates;
pub mod conformance;
mod counters;
#[doc(hidden)]
pub mod descriptors;
mod error;
mod handshakes;
pub mod ip;
mod lock;
pub mod memory;
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub mod metrics;
mod network_error;
mod packet_queue;
#[doc(hidden)]
pub mod pool;
mod rate_limit;
mod timed_stream;
mod transport;

/// A string that is cheap to clone. Node names use it.
pub use ecow::EcoString;

pub use addr::canonical_addr;
#[doc(hidden)]
pub use backoff::Backoff;
pub use certificates::CertificateStatus;
pub use counters::Counter;
pub use error::{OpenError, RecvError, SendError};
pub use handshakes::{HandshakeSlot, Handshakes};
pub use lock::lock;
pub use network_error::concerns_one_peer;
#[doc(hidden)]
pub use network_error::is_send_queue_full;
pub use packet_queue::{MAX_PACKET_BYTES, PacketQueue, Share};
#[doc(hidden)]
pub use rate_limit::RateLimit;
pub use timed_stream::{StreamTimeouts, TimedStream};
pub use transport::{Destination, IdleStream, ReadWrite, Source, Transport};
