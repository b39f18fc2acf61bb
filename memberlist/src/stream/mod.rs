//! Streams and their messages. The exchanges built on them are in `exchange`.
//!
//! The node that opens a stream chooses the format, and the peer answers in it; see `docs/WIRE.md`.
//! [`open`] starts a stream, and [`channel`] sends and receives its messages.

pub(crate) mod buffers;
pub(crate) mod challenge;
pub(crate) mod channel;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod memory;
pub(crate) mod open;
pub(crate) mod refused;
