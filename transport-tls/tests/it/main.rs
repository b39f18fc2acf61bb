//! Certificates and their files, without a transport.

mod common;
mod dev_certs;
mod revocation;
mod watch;
