//! The TCP transport, on loopback.

mod common;
mod conformance;
mod hostile;
mod metrics;
mod paths;
mod tls;
