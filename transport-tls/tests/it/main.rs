//! Certificates and their files, without a transport.

mod common;
mod dev_certs;
mod expiry;
mod revocation;
mod watch;
