//! Streams, which carry the exchanges with peers.
//!
//! An exchange of the protocol, such as a push/pull, has a stream and a task of its own. So neither a large state nor a
//! slow peer delays the node. Reliable messages and requests are sent in the caller's task, and one stream can carry
//! many of them in turn. The node that opens a stream chooses the format, and the peer answers in it; see `docs/WIRE.md`.
//!
//! [`channel`] sends and receives the messages of a stream, and [`open`] has the exchanges that this node starts.
//! `driver::accept` serves those that peers start.

pub(crate) mod challenge;
pub(crate) mod channel;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod lanes;
pub(crate) mod memory;
pub(crate) mod open;
