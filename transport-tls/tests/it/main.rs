//! Certificates and their files, without a transport.

mod common;
mod revocation;
mod watch;
