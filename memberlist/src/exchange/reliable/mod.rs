//! Reliable messages: one user message over a stream, delivered once (`docs/WIRE.md`).
//!
//! A stream can break between delivery and the receipt, so the sender retries with the same ID and
//! the receiver remembers which IDs it has delivered.
//!
//! Messages share a [multiplexed](super::multiplex) stream. For members of releases up to 0.1.3,
//! [`single`] opens a stream for each message. There, a *head* with the identifier and the names of
//! both nodes precedes the message. Nodes of release 0.1.0 reject the head, and receive the message
//! without one.
//!
//! In Go's format, a message has no receipt. It counts as delivered when the peer has read it and
//! closes the stream.

mod delivered;
mod id;
pub(crate) mod inbox;
mod send;
mod serve;
mod single;
pub(crate) mod state;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use memberlist_protocol::NodeId;
use memberlist_protocol::wire::stream::StreamError;

pub use id::MessageId;
pub(super) use serve::{deliver, serve, serve_without_head};

/// Bit 0 of a head's flags: the sender waits for an answer before it sends the message. Bit 1 asks
/// to reuse the stream, which this node neither asks for nor grants.
const WAITS: u8 = 1;

/// Status of an answer to a head: the receiver is ready for the message.
const GO_ON: u8 = 2;
/// Status of a receipt on a multiplexed stream: the receiver has no room for another waiting
/// message, or is shutting down. The sender retries.
pub(super) const NO_ROOM: u8 = 7;

/// The head that precedes a message.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Head {
    /// Whether the sender waits for an answer before it sends the message.
    waits: bool,
    id: MessageId,
    from: NodeId,
    /// The receiver. Another node that now has the address must reject the message.
    to: NodeId,
}

impl Head {
    fn encode(&self) -> Bytes {
        let mut body = vec![u8::from(self.waits) * WAITS];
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
            let from = NodeId::read(&mut rest)?;
            let to = NodeId::read(&mut rest)?;
            Some(Self { waits: flags & WAITS != 0, id: MessageId(*id), from, to })
        };
        read().ok_or(StreamError::Malformed("the head of a reliable message"))
    }
}
