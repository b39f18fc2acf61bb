//! Streams. Each one carries one exchange with a peer.
//!
//! Every exchange has its own task, so that neither a large state nor a slow peer delays the node. The node
//! that opens a stream chooses the format, and the peer answers in it; see `docs/WIRE.md`.
//!
//! [`channel`] sends and receives the messages of a stream, and [`exchange`] has the exchanges that this node starts.
//! `driver::accept` serves those that peers start.

pub(crate) mod challenge;
pub(crate) mod channel;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod exchange;
pub(crate) mod idle;
pub(crate) mod memory;
