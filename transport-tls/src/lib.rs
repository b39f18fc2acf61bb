//! Certificates for the transports of memberlist.
//!
//! [`TlsConfig`] has the certificate of a node and the CAs of its cluster. The transports over QUIC
//! and over TCP use it for mutual TLS 1.3. Its methods for connections are meant for transports,
//! also for those outside this project.
//!
//! The cryptography is the provider of rustls that the process has installed. Without one, it comes
//! from the cargo feature `aws-lc-rs`, or else from the default feature `ring`.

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
pub use crypto::hmac_sha256;
#[cfg(feature = "dev-certs")]
pub use dev::{ClusterCa, NodeCertificate};
pub use error::TlsError;
pub use files::TlsFiles;
pub use reload::{Reload, Reloader, TlsUser};
pub use verify::name_of;
