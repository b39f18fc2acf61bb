//! A queued message, encoded in both wire formats.

use std::sync::Arc;

use crate::message::MessageKind;
use crate::node::Node;
use crate::wire::Dialect;

/// A message in every wire format that it may be sent in.
///
/// Most messages are stored as bytes. To save memory, alive messages share the member's record
/// instead, and are encoded on demand.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct Encoded(Content);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Content {
    /// The native encoding, followed by the encoding in Go's format.
    Bytes { bytes: Box<[u8]>, native_len: u32 },
    /// An alive message that is encoded on demand, with its length in each format.
    Alive { node: Arc<Node>, incarnation: u32, lens: [u16; 2] },
}

/// A message in one wire format, to be written into a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    /// The encoded message.
    Encoded(&'a [u8]),
    /// An announcement that still has to be encoded.
    Alive(&'a Node, u32),
}

impl Encoded {
    /// Creates a message in one wire format.
    pub fn new(dialect: Dialect, bytes: &[u8]) -> Self {
        match dialect {
            Dialect::Native => Self::joined(bytes, bytes.len()),
            Dialect::Hashicorp => Self::joined(bytes, 0),
        }
    }

    /// Creates a message in both wire formats.
    ///
    /// The first `native_len` bytes are the native encoding, and the rest the one in Go's format.
    /// Either part may be empty.
    ///
    /// # Panics
    /// Panics if `native_len` exceeds the number of bytes, or if there are more than 4 GiB.
    pub fn joined(bytes: &[u8], native_len: usize) -> Self {
        assert!(native_len <= bytes.len() && u32::try_from(bytes.len()).is_ok());
        Self(Content::Bytes { bytes: bytes.into(), native_len: native_len as u32 })
    }

    /// Creates a lazily encoded alive message. `lens` holds its native and Go lengths, with 0 for a
    /// format that it isn't sent in.
    pub(crate) fn alive(node: Arc<Node>, incarnation: u32, lens: [u16; 2]) -> Self {
        Self(Content::Alive { node, incarnation, lens })
    }

    /// Returns the message in that format, or `None` if it is not sent in that format.
    pub fn get(&self, dialect: Dialect) -> Option<Part<'_>> {
        let len = self.len_in(dialect);
        let part = match &self.0 {
            Content::Alive { node, incarnation, .. } => Part::Alive(node, *incarnation),
            Content::Bytes { bytes, native_len } => match dialect {
                Dialect::Native => Part::Encoded(&bytes[..len]),
                Dialect::Hashicorp => Part::Encoded(&bytes[*native_len as usize..]),
            },
        };
        (len > 0).then_some(part)
    }

    /// Returns the encoded length in `dialect`, or 0 if the message isn't sent in that format.
    pub fn len_in(&self, dialect: Dialect) -> usize {
        let [native, hashicorp] = match &self.0 {
            Content::Bytes { bytes, native_len } => {
                [*native_len as usize, bytes.len() - *native_len as usize]
            }
            Content::Alive { lens, .. } => lens.map(usize::from),
        };
        match dialect {
            Dialect::Native => native,
            Dialect::Hashicorp => hashicorp,
        }
    }

    /// Returns whether the message is sent in that format only.
    pub fn is_only_in(&self, dialect: Dialect) -> bool {
        self.len_in(dialect) > 0 && self.len_in(dialect) == self.total()
    }

    fn total(&self) -> usize {
        self.len_in(Dialect::Native) + self.len_in(Dialect::Hashicorp)
    }

    /// Returns the native encoding, or the encoding in Go's format if there is no native one.
    pub(crate) fn any(&self) -> &[u8] {
        let parts = [Dialect::Native, Dialect::Hashicorp].map(|dialect| self.get(dialect));
        match parts.into_iter().flatten().next() {
            Some(Part::Encoded(bytes)) => bytes,
            _ => &[],
        }
    }

    /// Tells a queued fragment from a whole broadcast.
    pub(crate) fn broadcast_kind(&self) -> MessageKind {
        let is_fragment = self.any().first() == Some(&MessageKind::Fragment.number());
        if is_fragment { MessageKind::Fragment } else { MessageKind::Broadcast }
    }

    /// Returns the length of the longer encoding.
    pub fn len(&self) -> usize {
        self.len_in(Dialect::Native).max(self.len_in(Dialect::Hashicorp))
    }

    /// Returns whether the message has no encoding in either format.
    pub fn is_empty(&self) -> bool {
        self.total() == 0
    }
}
