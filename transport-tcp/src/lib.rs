//! A memberlist transport that needs only a single TCP port.
//!
//! Use it where a firewall, load balancer or service mesh blocks UDP. Traffic can optionally be
//! encrypted with mutual TLS 1.3.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use memberlist_transport_tcp::{TcpConfig, TcpTransport, TlsConfig};
//!
//! let mut config = TcpConfig::new("0.0.0.0:7946".parse()?);
//! config.tls = Some(TlsConfig::from_pem_files("node.pem", "node.key", "ca.pem")?);
//! let transport = TcpTransport::bind(config)?;
//! # Ok(()) }
//! ```
//!
//! - All packets between two nodes use one connection, which stays open while it is used.
//! - Each stream gets its own connection, so a slow reader can't delay packets or other streams.
//! - A node behind NAT or a firewall is reachable over the connections that it opens; see
//!   [`TcpTransport`].
//!
//! The [`streams`] module runs the same protocol over streams that you dial and accept yourself.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(missing_debug_implementations)]

mod accept;
mod certificates;
mod config;
mod connection;
mod dial;
mod endpoint;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod hello;
mod liveness;
#[cfg(feature = "metrics")]
mod metrics;
mod packets;
mod pool;
mod reload;
mod requested;
mod round_trip;
mod shared;
mod socket;
mod stats;
mod stream;
pub mod streams;
mod tokens;
mod transport;
mod wire;

#[cfg(feature = "dev-certs")]
pub use memberlist_transport_tls::{ClusterCa, NodeCertificate};
pub use memberlist_transport_tls::{Reload, Reloader, TlsConfig, TlsError, TlsFiles};

pub use config::TcpConfig;
pub use error::BindError;
pub use stats::TcpStats;
pub use stream::{TcpLink, TcpStream};
pub use transport::TcpTransport;
