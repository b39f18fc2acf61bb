//! Requests: one payload for a member's application, whose answer returns on the same stream (`docs/WIRE.md`).
//!
//! An answer needs no stream of its own, so it cannot wait behind other messages, and it also reaches a sender that the
//! receiver does not list yet. A request is sent once, and never repeated: only the application can decide whether a
//! repetition is safe.
//!
//! Requests share the [lanes](crate::stream::lanes) and the inbound limit of reliable messages. So both together leave
//! streams for the protocol.

mod error;
mod inbox;
mod send;
mod serve;

use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::NodeId;
use memberlist_protocol::wire::stream::StreamError;

pub use error::RequestError;
pub(crate) use inbox::Handler;
pub use inbox::{IncomingRequest, IncomingRequests};
pub(crate) use send::send;
pub(super) use serve::serve;

/// The longest head in bytes: flags, timeout, and two names with their lengths.
const MAX_HEAD_BYTES: usize = 1 + 4 + 2 * 256;

/// Bit 0 of a head's flags: the sender wants to reuse the stream.
const REUSES: u8 = 1;

/// Status of a response: the body is the answer.
const ANSWERED: u8 = 0;
/// Status of a response: the body is the answer, and the receiver waits for another request or message.
const ANSWERED_AND_KEPT: u8 = 2;
/// Status of a response: the request is for another node.
const WRONG_NODE: u8 = 3;
/// Status of a response: the application reads no requests.
const NO_HANDLER: u8 = 4;
/// Status of a response: the handler has dropped the request without an answer.
const DROPPED: u8 = 5;
/// Status of a response: the time of the request is over.
const EXPIRED: u8 = 6;

/// The fields before the payload of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Head {
    /// Whether the sender wants to reuse the stream.
    reuses: bool,
    /// How long the sender waits for the answer, in whole milliseconds.
    timeout: Duration,
    from: NodeId,
    /// The receiver. Another node that now has the address must reject the request.
    to: NodeId,
}

impl Head {
    fn encode(&self, payload: &[u8]) -> Bytes {
        let millis = self.timeout.as_nanos().div_ceil(1_000_000);
        let mut body = vec![u8::from(self.reuses) * REUSES];
        body.extend_from_slice(&u32::try_from(millis).unwrap_or(u32::MAX).to_le_bytes());
        self.from.write(&mut body);
        self.to.write(&mut body);
        body.extend_from_slice(payload);
        body.into()
    }

    /// Returns the head and the payload.
    fn decode(body: &Bytes) -> Result<(Self, Bytes), StreamError> {
        let read = || {
            let (&flags, rest) = body.split_first()?;
            let (millis, mut rest) = rest.split_first_chunk()?;
            let timeout = Duration::from_millis(u32::from_le_bytes(*millis).into());
            let from = NodeId::read(&mut rest)?;
            let to = NodeId::read(&mut rest)?;
            let head = Self { reuses: flags & REUSES != 0, timeout, from, to };
            Some((head, body.slice(body.len() - rest.len()..)))
        };
        read().ok_or(StreamError::Malformed("the head of a request"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(timeout: Duration) -> Head {
        Head { reuses: true, timeout, from: "a".parse().unwrap(), to: "bc".parse().unwrap() }
    }

    #[test]
    fn a_request_has_the_documented_bytes() {
        let head = head(Duration::from_millis(258));
        let body = head.encode(b"hi");
        assert_eq!(&body[..], b"\x01\x02\x01\0\0\x01a\x02bchi");
        assert_eq!(Head::decode(&body).unwrap(), (head, "hi".into()));
    }

    #[test]
    fn a_truncated_head_is_an_error() {
        let body = head(Duration::ZERO).encode(b"");
        assert!((0..body.len()).all(|len| Head::decode(&body.slice(..len)).is_err()));
    }

    #[test]
    fn a_timeout_is_rounded_up_and_limited() {
        let sent =
            |timeout| Head::decode(&head(timeout).encode(b"")).unwrap().0.timeout.as_millis();
        assert_eq!([Duration::from_micros(1001), Duration::MAX].map(sent), [2, u32::MAX.into()]);
    }
}
