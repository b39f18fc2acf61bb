//! A transport for memberlist with UDP for packets and TCP for streams, on one port. It corresponds
//! to Go memberlist's `NetTransport`.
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
//! This transport neither encrypts nor authenticates. A source address is what the packet's header
//! says. So the allow-list ([`NetConfig::allowed`]) stops misconfigured nodes, and not attackers
//! who forge addresses.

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

pub use ipnet::IpNet;

pub use config::NetConfig;
pub use error::BindError;
pub use stats::NetStats;
pub use transport::{NetStream, NetTransport};
