//! Errors in received packets and streams. Each has a `reason` under which the drop is counted.

use std::fmt;

use super::compress::CompressionError;
use super::hashicorp::kind;
use super::native;
use crate::drop_reason::DropReason;
pub use crate::field_error::BodyError;
use crate::message::MessageKind;

/// Why a packet, or a part of it, cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PacketError {
    /// The packet ends in the middle of its header or of a part.
    #[error("the packet is truncated")]
    Truncated,
    /// The packet has another wire format, or an unexpected outer layer.
    #[error(
        "the packet has another wire format: its first byte is {first:#04x}; {}",
        LooksLike { first: *first, stream: false }
    )]
    WrongFormat {
        /// The first byte of the packet.
        first: u8,
    },
    /// The version of the native format is unknown.
    #[error("unknown version {0} of the native format; this node may be too old")]
    WrongVersion(u8),
    /// The packet uses unknown features of the native format.
    #[error("the packet has unknown flags ({0:#04x}); this node may be too old")]
    UnknownFlags(u8),
    /// The packet was damaged.
    #[error(
        "the packet is damaged: its checksum is {stated:#010x}, but its bytes give {computed:#010x}"
    )]
    Checksum {
        /// The checksum in the packet.
        stated: u32,
        /// The checksum of the received bytes.
        computed: u32,
    },
    /// The parts could not be decompressed.
    #[error("the packet cannot be decompressed: {0}")]
    Compression(CompressionError),
    /// In Go's format, compounds and compressed messages are nested too deeply.
    #[error("compounds and compressed messages are nested too deeply")]
    NestedTooDeep,
    /// The length of a part is invalid or exceeds 32 bits.
    #[error("the length of a part is invalid")]
    PartLength,
    /// The kind of one part is unknown. Other parts are not affected.
    #[error("unknown message kind {0}")]
    UnknownKind(u8),
    /// One part is invalid. Other parts are not affected.
    #[error("invalid {} message: {error}", kind.as_str())]
    Body {
        /// The kind of the message.
        kind: MessageKind,
        /// The error in its body.
        error: BodyError,
    },
}

impl PacketError {
    /// Returns the reason under which the drop is counted.
    pub fn reason(&self) -> DropReason {
        match self {
            Self::Truncated => DropReason::Truncated,
            Self::WrongFormat { .. } => DropReason::WrongFormat,
            Self::WrongVersion(_) | Self::UnknownFlags(_) => DropReason::WrongVersion,
            Self::Checksum { .. } => DropReason::Checksum,
            Self::Compression(_) => DropReason::Compression,
            Self::PartLength | Self::NestedTooDeep => DropReason::Malformed,
            Self::UnknownKind(_) => DropReason::UnknownKind,
            Self::Body { error, .. } => error.reason(),
        }
    }
}

/// Why a stream cannot be read. The rest of the stream is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The stream ended in the middle of a frame or a message.
    #[error("the stream ended in the middle of a message")]
    Truncated,
    /// The stream has another wire format, or an unexpected outer layer.
    #[error(
        "the stream has another wire format: its first byte is {first:#04x}; {}",
        LooksLike { first: *first, stream: true }
    )]
    WrongFormat {
        /// The first byte of the stream.
        first: u8,
    },
    /// The version of the native format is unknown.
    #[error("unknown version {0} of the native format; this node may be too old")]
    WrongVersion(u8),
    /// A frame exceeds [`StreamLimits::max_frame_bytes`](super::stream::StreamLimits).
    #[error("a frame has {len} bytes; the limit is {limit}")]
    FrameTooLarge {
        /// The announced length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A message, or the application's bytes in it, exceeds its limit in
    /// [`StreamLimits`](super::stream::StreamLimits).
    #[error("a message has {len} bytes or more; the limit is {limit}")]
    MessageTooLarge {
        /// The received or announced length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// A state exceeds [`StreamLimits::max_nodes`](super::stream::StreamLimits).
    #[error("a state has {count} nodes; the limit is {limit}")]
    TooManyNodes {
        /// The announced number of nodes.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// A frame is missing, repeated or out of order.
    #[error("received frame {got} instead of frame {expected}")]
    OutOfOrder {
        /// The expected number.
        expected: u64,
        /// The received number.
        got: u32,
    },
    /// A frame could not be decompressed.
    #[error("a frame of the stream cannot be decompressed: {0}")]
    Compression(CompressionError),
    /// The frames or messages are invalid.
    #[error("the stream is malformed: {0}")]
    Malformed(&'static str),
    /// The body of a message is invalid.
    #[error("invalid {message} on a stream: {error}")]
    Body {
        /// The name of the message.
        message: &'static str,
        /// The error in its body.
        error: BodyError,
    },
}

impl StreamError {
    /// Checks the end of a stream, given its reader's state.
    pub(in crate::wire) fn at_end(failed: Option<Self>, is_idle: bool) -> Result<(), Self> {
        if is_idle { Ok(()) } else { Err(failed.unwrap_or(Self::Truncated)) }
    }

    /// Returns the reason under which the drop is counted.
    pub fn reason(&self) -> DropReason {
        match self {
            Self::Truncated => DropReason::Truncated,
            Self::WrongFormat { .. } => DropReason::WrongFormat,
            Self::WrongVersion(_) => DropReason::WrongVersion,
            Self::FrameTooLarge { .. }
            | Self::MessageTooLarge { .. }
            | Self::TooManyNodes { .. } => DropReason::TooLarge,
            Self::Compression(_) => DropReason::Compression,
            Self::OutOfOrder { .. } | Self::Malformed(_) => DropReason::Malformed,
            Self::Body { error, .. } => error.reason(),
        }
    }
}

/// Go `memberlist`'s message types, indexed by the first byte of a packet or stream.
const HASHICORP_TYPES: [&str; 14] = [
    "ping",
    "indirect ping",
    "ack",
    "suspect",
    "alive",
    "dead",
    "push/pull",
    "compound",
    "user",
    "compress",
    "encrypt",
    "nack",
    "checksum",
    "error",
];

/// The first byte of a label header, in both wire formats.
const LABEL_HEADER: u8 = 244;

const TLS_HANDSHAKE: u8 = 0x16;

const TLS_ALERT: u8 = 0x15;

/// The first byte of the `tcp` transport's hello.
const TCP_HELLO: u8 = b'm';

/// Guesses what unreadable data is from its first byte, so that the log can hint at the fix.
struct LooksLike {
    first: u8,
    stream: bool,
}

impl fmt::Display for LooksLike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first;
        if self.stream && first == kind::ENCRYPT {
            return f.write_str(
                "it looks like an encrypted hashicorp stream, and this node has no key",
            );
        }
        if let Some(name) = HASHICORP_TYPES.get(usize::from(first)) {
            let what = if self.stream { "stream" } else { "packet" };
            write!(f, "it looks like a hashicorp {what} (message type {first}, {name})")?;
            // Encrypted packets start with the encryption version, which is also 0 or 1.
            if !self.stream && first <= 1 {
                f.write_str(" or an encrypted packet")?;
            }
            return Ok(());
        }
        f.write_str(match first {
            native::MAGIC => "it has the native format, which this node does not read",
            LABEL_HEADER => "it looks like a label header, but this node has no label",
            TLS_HANDSHAKE if self.stream => "it looks like a TLS handshake",
            TLS_ALERT if self.stream => "the peer seems to use TLS, and this node does not",
            TCP_HELLO if self.stream => "the peer seems to use the transport tcp",
            _ => "it may be encrypted, or belong to another protocol",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_is_explained() {
        let packet = |first| PacketError::WrongFormat { first }.to_string();
        assert!(packet(7).contains("hashicorp packet (message type 7, compound)"), "{}", packet(7));
        assert!(packet(0).contains("encrypted"), "{}", packet(0));
        assert!(packet(13).contains("message type 13"), "{}", packet(13));
        assert!(packet(14).contains("another protocol"), "{}", packet(14));
        assert!(packet(244).contains("label"), "{}", packet(244));
        let stream = |first| StreamError::WrongFormat { first }.to_string();
        assert!(stream(6).contains("hashicorp stream (message type 6, push/pull)"));
        assert!(stream(10).contains("this node has no key"), "{}", stream(10));
        assert!(stream(0x16).contains("TLS"), "{}", stream(0x16));
        assert!(stream(0x15).contains("TLS"), "{}", stream(0x15));
        assert!(stream(b'm').contains("transport tcp"), "{}", stream(b'm'));
        assert!(stream(244).contains("label"), "{}", stream(244));
    }
}
