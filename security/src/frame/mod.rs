//! Encrypted frames on streams: `0a | length u32 big-endian | sealed message`.
//!
//! The length is that of the sealed message. Header and label are associated data. So a frame with a changed length,
//! or from another cluster, is refused. Only the dialling side sends its label's header on a stream, but the label is
//! associated data in both directions.

use crate::cipher::{HEAD, OpenError, SealError, Sealed, V0_MAX_OVERHEAD, Version};
use crate::cipher::{check_room, open_with_fingerprint, seal_checked};
use crate::key::Fingerprint;
use crate::keyring::{Entry, Keyring};
use crate::label::{Label, MAX_LABEL_BYTES};
use crate::nonce::{NONCE, next_nonce};

/// The first byte of a sealed frame.
pub const FRAME_TYPE: u8 = 0x0A;
/// The length in bytes of a frame's header: type and length.
pub const FRAME_HEADER: usize = 5;
/// The room in bytes that [`seal_frame`] needs before the content.
pub const FRAME_HEAD: usize = FRAME_HEADER + HEAD;
/// The maximum overhead of a frame in bytes, for any version.
pub const FRAME_MAX_OVERHEAD: usize = FRAME_HEADER + V0_MAX_OVERHEAD;
/// The default limit for received frames, in bytes without the header: 20 MiB, as in Go memberlist.
///
/// If lower, states of large clusters may be refused. If higher, a peer outside the cluster can make a node use more
/// memory.
pub const DEFAULT_MAX_FRAME_BYTES: usize = 20 * 1024 * 1024;

/// The reason why a frame was not opened. Either the data is invalid, or keys or labels differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The stream does not start with a sealed frame.
    #[error("the peer does not encrypt: the stream starts with {first:#04x}")]
    NotEncrypted {
        /// The received byte in place of [`FRAME_TYPE`].
        first: u8,
    },
    /// The frame exceeds the limit.
    #[error("frame of {len} bytes exceeds the limit of {limit} bytes (`max_frame_bytes`)")]
    TooLarge {
        /// The length in the header, in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The length of the message differs from the one in its header.
    #[error("frame has {len} bytes, but its header says {announced}")]
    WrongLength {
        /// The length in the header, in bytes.
        announced: usize,
        /// The length of the message, in bytes.
        len: usize,
    },
    /// The sealed message could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// The header of a frame, with the length of the sealed message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    len: u32,
}

impl FrameHeader {
    /// Parses the header from the first bytes of a frame. Returns `None` if more bytes are needed.
    ///
    /// Type and length are checked before the message arrives, so the caller need not reserve memory for refused
    /// frames.
    ///
    /// # Errors
    /// Returns [`FrameError::NotEncrypted`] or [`FrameError::TooLarge`].
    pub fn parse(arrived: &[u8], max_frame_bytes: usize) -> Result<Option<Self>, FrameError> {
        match arrived.first() {
            Some(&first) if first != FRAME_TYPE => return Err(FrameError::NotEncrypted { first }),
            _ => {}
        }
        let Some(&[_, a, b, c, d]) = arrived.first_chunk::<FRAME_HEADER>() else {
            return Ok(None);
        };
        let header = Self { len: u32::from_be_bytes([a, b, c, d]) };
        match header.message_len() {
            len if len > max_frame_bytes => {
                Err(FrameError::TooLarge { len, limit: max_frame_bytes })
            }
            _ => Ok(Some(header)),
        }
    }

    /// Creates the header for a message of this length. Returns `None` if the length does not fit.
    fn of(len: usize) -> Option<Self> {
        u32::try_from(len).ok().map(|len| Self { len })
    }

    /// Returns the number of bytes after the header.
    pub fn message_len(self) -> usize {
        usize::try_from(self.len).unwrap_or(usize::MAX)
    }

    /// Returns the header in its wire format.
    pub fn to_bytes(self) -> [u8; FRAME_HEADER] {
        let [a, b, c, d] = self.len.to_be_bytes();
        [FRAME_TYPE, a, b, c, d]
    }
}

/// The place of a frame, which is authenticated. So a frame opens on its own stream and in its own direction only.
///
/// The nonce of the first frame identifies the stream. The side that opened the stream has drawn it at random. So
/// that side accepts no answers from earlier streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FramePlace {
    /// The first frame of a stream. For compatibility with Go memberlist, all frames use this place.
    #[default]
    First,
    /// A later frame from the side that opened the stream with this nonce.
    Question([u8; NONCE]),
    /// A frame from the other side. The nonce is zero if the request was not sealed.
    Answer([u8; NONCE]),
}

impl FramePlace {
    /// No label contains this byte, so the label and the place cannot be confused.
    const MARKER: u8 = 0xFF;
    const MAX_BYTES: usize = 2 + NONCE;

    fn write(self, out: &mut [u8; Self::MAX_BYTES]) -> usize {
        let (kind, name) = match self {
            Self::First => return 0,
            Self::Question(name) => (1, name),
            Self::Answer(name) => (2, name),
        };
        (out[0], out[1]) = (Self::MARKER, kind);
        out[2..].copy_from_slice(&name);
        Self::MAX_BYTES
    }
}

/// Returns the nonce of a frame, or `None` if there are fewer than [`FRAME_HEAD`] bytes.
pub fn frame_nonce(frame: &[u8]) -> Option<[u8; NONCE]> {
    frame.get(FRAME_HEADER + 1..FRAME_HEAD)?.try_into().ok()
}

/// The associated data of a frame, built without an allocation.
struct FrameAad {
    bytes: [u8; FRAME_HEADER + MAX_LABEL_BYTES + FramePlace::MAX_BYTES],
    len: usize,
}

impl FrameAad {
    fn new(header: FrameHeader, label: &Label, place: FramePlace) -> Self {
        let label = label.as_bytes();
        let len = FRAME_HEADER + label.len();
        let mut bytes = [0; FRAME_HEADER + MAX_LABEL_BYTES + FramePlace::MAX_BYTES];
        bytes[..FRAME_HEADER].copy_from_slice(&header.to_bytes());
        bytes[FRAME_HEADER..len].copy_from_slice(label);
        let mut mark = [0; FramePlace::MAX_BYTES];
        let marked = place.write(&mut mark);
        bytes[len..len + marked].copy_from_slice(&mark[..marked]);
        Self { bytes, len: len + marked }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Seals the content of `buffer` from `start` on as a frame, in place.
///
/// `with` selects the key, so that a peer can read the answer to a request that it sealed with an older key. Without
/// it, or if that key is not installed any more, the primary key is used.
///
/// The [`FRAME_HEAD`] bytes before `start` are overwritten. Padding and tag are appended. The caller checks the frame
/// limit of the receiver.
///
/// # Errors
/// - [`SealError::NoRoom`] if there are fewer than [`FRAME_HEAD`] bytes before `start`, or `start` is outside the
///   buffer.
/// - [`SealError::TooLarge`] from 4 GiB on.
/// - [`SealError::Randomness`] if the operating system returns no random numbers.
pub fn seal_frame(
    keyring: &Keyring,
    with: Option<&Fingerprint>,
    version: Version,
    label: &Label,
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    seal_frame_at(keyring, with, version, label, FramePlace::First, buffer, start)
}

/// Works like [`seal_frame`], for a frame at this place.
///
/// # Errors
/// The same as for [`seal_frame`].
pub fn seal_frame_at(
    keyring: &Keyring,
    with: Option<&Fingerprint>,
    version: Version,
    label: &Label,
    place: FramePlace,
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    check_room(buffer, start, FRAME_HEAD)?;
    let ring = keyring.snapshot();
    let entry = with.and_then(|with| ring.find(with)).unwrap_or(ring.primary());
    seal_frame_checked(entry, version, &next_nonce(&buffer[start..])?, label, place, buffer, start)
}

/// Seals a frame. The caller has checked the room before it.
pub(crate) fn seal_frame_checked(
    entry: &Entry,
    version: Version,
    nonce: &[u8; NONCE],
    label: &Label,
    place: FramePlace,
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    let len = buffer.len() - start;
    let sealed_len = len.saturating_add(version.overhead(len));
    let header = FrameHeader::of(sealed_len).ok_or(SealError::TooLarge { len })?;
    let aad = FrameAad::new(header, label, place);
    let sealed = seal_checked(entry, version, nonce, aad.as_bytes(), buffer, start)?;
    let begin = sealed.begin - FRAME_HEADER;
    buffer[begin..sealed.begin].copy_from_slice(&header.to_bytes());
    Ok(Sealed { begin, ..sealed })
}

/// Opens the sealed message of a frame in place. Returns its content, which may be empty, and the key that opened it.
///
/// `message` is everything after the header. For `accept_v0`, see [`open`](crate::open).
///
/// # Errors
/// - [`FrameError::WrongLength`] if the length of `message` differs from the header.
/// - [`FrameError::Open`] if it cannot be opened.
///
/// After an error, `message` is unchanged.
pub fn open_frame<'m>(
    keyring: &Keyring,
    label: &Label,
    header: FrameHeader,
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<(&'m mut [u8], Fingerprint), FrameError> {
    open_frame_at(keyring, label, FramePlace::First, header, message, accept_v0)
}

/// Works like [`open_frame`], for a frame at this place.
///
/// # Errors
/// The same as for [`open_frame`]. A frame from another place does not open.
pub fn open_frame_at<'m>(
    keyring: &Keyring,
    label: &Label,
    place: FramePlace,
    header: FrameHeader,
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<(&'m mut [u8], Fingerprint), FrameError> {
    let (announced, len) = (header.message_len(), message.len());
    if announced != len {
        return Err(FrameError::WrongLength { announced, len });
    }
    let aad = FrameAad::new(header, label, place);
    Ok(open_with_fingerprint(keyring, aad.as_bytes(), message, accept_v0)?)
}

#[cfg(test)]
mod tests;
