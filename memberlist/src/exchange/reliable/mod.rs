//! Reliable messages: one user message over a stream, delivered once (`docs/WIRE.md`).
//!
//! A *head* precedes the message. It has the names of the sender and the receiver, and an identifier. A stream may
//! break after the delivery and before the receipt. So the sender retries with the same identifier, and the receiver
//! remembers the identifiers of delivered messages. Nodes of release 0.1.0 reject the head, and receive the message
//! without one.
//!
//! If streams cost a connection, both sides keep the stream open for further messages: see [`lanes`](crate::stream::lanes).
//!
//! In Go's format, a message has no receipt. It counts as delivered when the peer has read it and closes the stream.

mod delivered;
mod id;
pub(crate) mod inbox;
mod send;
mod serve;
pub(crate) mod state;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use memberlist_protocol::NodeId;
use memberlist_protocol::wire::stream::StreamError;

pub use id::MessageId;
pub(crate) use send::send_reliable;
pub(super) use serve::{serve, serve_without_head};

/// Bit 0 of a head's flags: the sender waits for an answer before it sends the message.
const WAITS: u8 = 1;
/// Bit 1 of a head's flags: the sender wants to reuse the stream.
const REUSES: u8 = 2;
/// The body of a receipt if the receiver waits for another head.
const KEPT: &[u8] = &[1];

/// Status of an answer: the application has the message.
const TAKEN: u8 = 0;
/// Status of an answer: the receiver is ready for the message.
const GO_ON: u8 = 2;
/// Status of an answer: the message is for another node.
const WRONG_NODE: u8 = 3;
/// Status of an answer: the application no longer accepts messages.
const NO_APPLICATION: u8 = 4;

/// The head that precedes a message.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Head {
    /// Whether the sender waits for an answer before it sends the message.
    waits: bool,
    /// Whether the sender wants to reuse the stream.
    reuses: bool,
    id: MessageId,
    from: NodeId,
    /// The receiver. Another node that now has the address must reject the message.
    to: NodeId,
}

impl Head {
    fn encode(&self) -> Bytes {
        let mut body = vec![(u8::from(self.waits) * WAITS) | (u8::from(self.reuses) * REUSES)];
        body.extend_from_slice(&self.id.0);
        self.from.write(&mut body);
        self.to.write(&mut body);
        body.into()
    }

    /// Decodes a head. Later versions may add fields at the end.
    fn decode(body: &[u8]) -> Result<Self, StreamError> {
        let read = || {
            let (&flags, rest) = body.split_first()?;
            let (id, mut rest) = rest.split_first_chunk()?;
            let (from, to) = (NodeId::read(&mut rest)?, NodeId::read(&mut rest)?);
            let [waits, reuses] = [WAITS, REUSES].map(|flag| flags & flag != 0);
            Some(Self { waits, reuses, id: MessageId(*id), from, to })
        };
        read().ok_or(StreamError::Malformed("the head of a reliable message"))
    }
}
