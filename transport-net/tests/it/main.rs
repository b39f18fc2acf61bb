//! The transport over UDP and TCP, on loopback.

mod bind;
mod common;
mod conformance;
mod limits;
