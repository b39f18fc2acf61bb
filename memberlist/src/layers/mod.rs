//! The outer layers of packets and streams: the label, then encryption (`docs/WIRE.md`).
//!
//! ```text
//! packet   label → encryption → checksum or none → compression → messages
//! stream   label → encryption → frames, compressed one by one → messages     (native)
//!          label → encryption → compression → one message                    (HashiCorp's)
//! ```
//!
//! The inner layers, checksum and compression, belong to the wire format. The crate
//! `memberlist-security` has the code and the formats of the outer ones. A packet is wrapped and
//! unwrapped in place, in the buffer to which the state machine wrote it. A stream is encrypted
//! frame by frame, by a [`StreamWriter`] and a [`StreamReader`].
//!
//! A wrong label or key is a [`LayerError`], which is never mistaken for the end of a stream. The
//! node counts these errors by reason, and logs them at a limited rate with the sender's address.
//!
//! Labels and encryption have separate inbound and outbound switches, so either can be rolled out
//! gradually in a running cluster.
//!
//! Encrypted data is called *sealed*: it is encrypted and authenticated with a key of the cluster.
//! To *open* it means to decrypt and verify it. All members share the keys, so encryption does not
//! prove which member sent a message.

#[cfg(feature = "encryption")]
mod sealing;
mod stream;
#[cfg(all(test, feature = "encryption"))]
mod tests;
#[cfg(not(feature = "encryption"))]
mod unsealed;

#[cfg(not(feature = "encryption"))]
use unsealed as sealing;

use std::net::SocketAddr;

use memberlist_protocol::DropReason;
use memberlist_protocol::wire::{Room, WireFormat};
use memberlist_security::{Label, LabelError};
use memberlist_transport::RateLimit;

#[cfg(feature = "encryption")]
pub(crate) use sealing::SealingKeys;
pub(crate) use sealing::{KeyName, Sealing};
use sealing::{Place, StreamKeys, StreamName, name_of};
pub(crate) use stream::{StreamReader, StreamWriter};

use crate::config::InboundLabel;
use crate::log::macros::warn;

/// The reason why the label or encryption layer rejected a packet or stream, or could not create
/// one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LayerError {
    /// The label is not this node's.
    #[error("{0}; all nodes of a cluster need the same label")]
    Label(LabelError),
    /// The data is encrypted, and no key of this node opens it.
    #[error(
        "no key of this node opens the data; the sender has another key or label, or the data was changed \
         on its way; compare the keyrings (`keys list`) and labels"
    )]
    WrongKey,
    /// The data is encrypted, and this node has no keys.
    #[error(
        "the data is encrypted, but this node has no keys; give this node the cluster's keyring"
    )]
    NoKey,
    /// The data is not encrypted, and this node accepts only encrypted data.
    #[error(
        "the data is not encrypted, and this node accepts only encrypted data; give the sender the cluster's \
         keyring, or switch `verify_incoming` off here during a roll-out"
    )]
    PlaintextRefused,
    /// This node does not accept the encryption version.
    #[error("this node does not accept encryption version {}; {}", .0, version_advice(*.0))]
    Version(u8),
    /// The encrypted data is malformed.
    #[error("the encrypted data is malformed: {0}")]
    Malformed(String),
    /// The data could not be encrypted.
    #[error("could not encrypt the data: {0}")]
    Unsealed(String),
    /// Go's format encrypts a message as one frame, and this one exceeds the limit.
    #[error(
        "a message of {len} bytes is too large for Go's format with a key, whose limit is {limit}"
    )]
    TooLarge {
        /// The encrypted length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The data begins like that of another transport.
    #[error(
        "the data is that of another transport, or of TLS; all nodes of a cluster need the same transport, and \
         either all or none of them need certificates"
    )]
    OtherTransport,
}

memberlist_transport::from_cause!(LayerError::Label(LabelError));

fn version_advice(version: u8) -> &'static str {
    match version {
        0 => "set `accept_v0` if the sender is an old Go node",
        _ => "the sender is probably another program",
    }
}

impl LayerError {
    /// Returns the reason under which the error is counted.
    pub fn reason(&self) -> DropReason {
        match self {
            Self::Label(LabelError::Missing { .. }) => DropReason::LabelMissing,
            Self::Label(LabelError::Unexpected { .. }) => DropReason::LabelUnexpected,
            Self::Label(LabelError::Mismatch { .. }) => DropReason::LabelMismatch,
            Self::Label(_) => DropReason::LabelMalformed,
            Self::WrongKey => DropReason::WrongKey,
            Self::NoKey => DropReason::NoKey,
            Self::PlaintextRefused => DropReason::PlaintextRefused,
            Self::Version(_) => DropReason::EncryptionVersion,
            Self::Malformed(_) | Self::OtherTransport => DropReason::Malformed,
            Self::Unsealed(_) | Self::TooLarge { .. } => DropReason::TooLargeToSend,
        }
    }
}

pub(crate) struct Layers {
    format: WireFormat,
    label: Label,
    /// The label that we send. Empty if `label_outgoing` is off.
    outgoing: Label,
    inbound: InboundLabel,
    pub(crate) sealing: Sealing,
    warnings: Warnings,
}

/// Separate rate limits, so that one kind of error can't hide another.
#[derive(Default)]
struct Warnings {
    label: RateLimit,
    key: RateLimit,
    plaintext: RateLimit,
    other: RateLimit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Wrapping {
    /// Bytes to reserve before the content.
    pub(crate) head: usize,
    /// Bytes to reserve after the content.
    pub(crate) tail: usize,
    pub(crate) sealed: bool,
}

/// The worst-case overhead per packet, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reserved {
    pub(crate) label: usize,
    pub(crate) sealing: usize,
}

impl Wrapping {
    pub(crate) fn room(self, max_packet_bytes: usize) -> Room {
        Room { head: self.head, tail: self.tail, max_packet_bytes }
    }
}

/// Guesses whether a packet is encrypted.
///
/// In Go's format, the ping message types clash with the encryption versions. The second byte tells
/// them apart: it starts a MessagePack map, array or nil in a ping, and is random otherwise.
fn is_sealed(format: WireFormat, packet: &[u8]) -> bool {
    match packet {
        [0 | 1, ..] if format == WireFormat::Native => true,
        [0 | 1, second, ..] => !matches!(second, 0x80..=0x9F | 0xC0 | 0xDC..=0xDF),
        _ => false,
    }
}

/// Detects a QUIC version 1 long header (RFC 9000 section 17.2). A label header can start with the
/// same byte, but its length is never zero.
fn is_quic_handshake(packet: &[u8]) -> bool {
    matches!(packet, [0xC0..=0xFF, 0, 0, 0, 1, ..])
}

/// Detects the TCP transport's hello, or a TLS handshake or alert. Neither wire format starts a
/// stream with these bytes.
fn is_stream_of_other_transport(first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(b"mbrlist") || matches!(first_bytes, [0x15 | 0x16, 3, ..])
}

impl Layers {
    pub(crate) fn new(
        format: WireFormat,
        label: Label,
        label_outgoing: bool,
        inbound: InboundLabel,
        sealing: Sealing,
    ) -> Self {
        let outgoing = if label_outgoing { label.clone() } else { Label::default() };
        Self { format, label, outgoing, inbound, sealing, warnings: Warnings::default() }
    }

    /// The result changes when encryption is switched on or off.
    pub(crate) fn wrapping(&self) -> Wrapping {
        let sealed = self.sealing.seals_outgoing();
        let (head, tail) = if sealed { self.sealing.packet_room() } else { (0, 0) };
        Wrapping { head: self.outgoing.header_len() + head, tail, sealed }
    }

    /// Includes the overhead of layers that are off now, but could be switched on later.
    pub(crate) fn reserved(&self) -> Reserved {
        let (head, tail) =
            if self.sealing.has_keys() { self.sealing.packet_room() } else { (0, 0) };
        Reserved { label: self.label.header_len(), sealing: head + tail }
    }

    /// Returns whether we reject data from other clusters, by enforcing a label or encryption.
    pub(crate) fn identify_cluster(&self) -> bool {
        let enforces_label = self.label.header_len() > 0 && self.inbound != InboundLabel::Optional;
        enforces_label || self.sealing.allow_plain().is_err()
    }

    /// Wraps a packet in place. The content must start at offset `how.head`.
    pub(crate) fn wrap(&self, packet: &mut Vec<u8>, how: Wrapping) -> Result<(), LayerError> {
        if how.sealed {
            self.sealing.seal_packet(&self.outgoing, packet, how.head)?;
        }
        self.outgoing.write_header(packet);
        Ok(())
    }

    /// Unwraps a packet in place and returns its content.
    pub(crate) fn unwrap<'p>(&self, packet: &'p mut [u8]) -> Result<&'p [u8], LayerError> {
        if is_quic_handshake(packet) {
            return Err(LayerError::OtherTransport);
        }
        let (received, _) = Label::split(packet)?;
        let label = self.expected(received);
        let stripped = self.inbound == InboundLabel::Stripped;
        let packet = label.check_mut(packet, stripped)?;
        self.sealing.open_packet(self.format, label, packet)
    }

    /// Returns the label that inbound data must carry, and be authenticated with if it's encrypted.
    fn expected(&self, received: &[u8]) -> &Label {
        static NONE: Label = Label::none();
        match self.inbound {
            InboundLabel::Optional if received.is_empty() => &NONE,
            _ => &self.label,
        }
    }

    pub(crate) fn warn(&self, from: SocketAddr, what: &str, error: &LayerError) {
        let limit = match error {
            LayerError::Label(_) => &self.warnings.label,
            LayerError::WrongKey | LayerError::NoKey => &self.warnings.key,
            LayerError::PlaintextRefused => &self.warnings.plaintext,
            _ => &self.warnings.other,
        };
        if let Some(more) = limit.allow() {
            warn!(%from, more, "{what}: {error}");
        }
    }
}
