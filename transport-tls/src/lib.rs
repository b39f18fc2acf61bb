//! TLS certificates for memberlist transports.
//!
//! [`TlsConfig`] holds a node's certificate and its cluster's CAs, which the QUIC and TCP
//! transports use for mutual TLS 1.3. Its connection-level methods are meant for transports,
//! including third-party ones.
//!
//! Cryptography comes from the process-wide rustls provider, if one is installed. Otherwise the
//! crate uses `aws-lc-rs` if that feature is enabled, or else the default `ring` feature.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(missing_debug_implementations)]

#[cfg(not(any(feature = "ring", feature = "aws-lc-rs")))]
compile_error!("enable the cargo feature `ring` or `aws-lc-rs` of the transport");

pub mod alerts;
mod config;
mod crypto;
#[cfg(feature = "dev-certs")]
mod dev;
mod error;
mod files;
mod formats;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod own;
#[cfg(feature = "quic")]
mod quic;
mod reload;
mod revocation;
mod roots;
mod verify;
mod x509;

pub use config::{ALPN, TlsConfig};
#[doc(hidden)]
pub use crypto::{hmac_sha256, install_classical_provider};
#[cfg(feature = "dev-certs")]
pub use dev::{ClusterCa, NodeCertificate};
pub use error::TlsError;
pub use files::TlsFiles;
pub use reload::{Reload, Reloader, TlsUser};
pub use verify::name_of;
