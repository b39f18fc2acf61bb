//! A memberlist transport that sends packets over UDP and streams over TCP on a single port, like
//! Go memberlist's `NetTransport`.
//!
//! ```no_run
//! # async fn run() -> Result<(), memberlist_transport_net::BindError> {
//! use memberlist_transport_net::{NetConfig, NetTransport};
//!
//! let mut config = NetConfig::new("0.0.0.0:7946".parse().unwrap());
//! config.allowed = Some(vec!["10.0.0.0/8".parse().unwrap()]);
//! let transport = NetTransport::bind(config)?;
//! # Ok(()) }
//! ```
//!
//! This transport neither encrypts nor authenticates. Source addresses come straight from the
//! packet header, so the allow-list ([`NetConfig::allowed`]) stops misconfigured nodes, but not
//! attackers who spoof their address.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(missing_debug_implementations)]

mod acceptor;
mod config;
mod error;
mod sockets;
mod source;
mod stats;
mod tcp;
mod transport;
mod udp;

pub use memberlist_transport::ip::IpNet;

pub use config::NetConfig;
pub use error::BindError;
pub use stats::NetStats;
pub use transport::{NetStream, NetTransport};
