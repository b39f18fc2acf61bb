//! The QUIC transport, on loopback.

mod common;
mod conformance;
mod connections;
mod dial_limits;
mod hostile;
// Windows does not show crashes.
#[cfg(not(windows))]
mod idle_streams;
mod keys;
mod mappings;
mod metrics;
mod reload;
mod restart;
mod tls;
