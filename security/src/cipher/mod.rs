//! Encrypts and decrypts messages in place: `version u8 | nonce 12 | ciphertext | tag 16`.
//!
//! The format is that of Go memberlist, with AES in Galois/counter mode. The associated data is authenticated and not
//! sent. It is a packet's label, or a frame's header and label.
//!
//! Version 1 encrypts the content unchanged. Version 0 first pads it to a multiple of 16 bytes with PKCS#7: 1 to 16
//! bytes that each contain the length of the padding.
//!
//! **The version byte is not authenticated**, which is a flaw of the format. An attacker can change a captured
//! version 1 message to version 0. The tag is still valid, and the last bytes of the content count as padding. In Go,
//! this truncates the content or ends the process. Two rules of this module limit the flaw:
//! - Version 0 is opened only if the caller accepts it.
//! - Padding must be complete and uniform, and fill whole blocks. Otherwise the message is refused.
//!
//! If opening fails, the buffer is unchanged.

pub use crate::aes::TAG;
use crate::key::{Fingerprint, RandomnessError};
use crate::keyring::{Entry, Keyring};
use crate::nonce::{NONCE, next_nonce};

/// The length in bytes of the version and the nonce, which precede the ciphertext.
pub const HEAD: usize = 1 + NONCE;
/// The overhead of version 1 in bytes.
pub const V1_OVERHEAD: usize = HEAD + TAG;
/// The maximum overhead of version 0 in bytes. The minimum is 30.
pub const V0_MAX_OVERHEAD: usize = V1_OVERHEAD + BLOCK;

/// The block size in bytes to which version 0 pads.
const BLOCK: usize = 16;

/// The format of a sealed message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Version {
    /// The content is padded. Only Go peers of protocol version 1 need this version, since they support no other. See
    /// the crate's documentation for the risk.
    V0,
    /// The content is not padded.
    #[default]
    V1,
}

impl Version {
    /// Returns the overhead in bytes for a content of `len` bytes.
    pub const fn overhead(self, len: usize) -> usize {
        V1_OVERHEAD + self.padding(len)
    }

    /// Returns the maximum overhead in bytes for any content.
    pub const fn max_overhead(self) -> usize {
        match self {
            Self::V0 => V0_MAX_OVERHEAD,
            Self::V1 => V1_OVERHEAD,
        }
    }

    const fn padding(self, len: usize) -> usize {
        match self {
            Self::V0 => BLOCK - len % BLOCK,
            Self::V1 => 0,
        }
    }

    const fn byte(self) -> u8 {
        match self {
            Self::V0 => 0,
            Self::V1 => 1,
        }
    }
}

/// The outcome of sealing a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use = "it contains the start of the message, and the warning to replace a key"]
pub struct Sealed {
    /// The start of the sealed message in the buffer. The message ends at the buffer's end.
    pub begin: usize,
    /// The key that has now sealed [`NONCE_WARNING`](crate::NONCE_WARNING) messages in this process, so that it should
    /// be replaced. This is reported once for each key.
    pub nonce_warning: Option<Fingerprint>,
}

/// The reason why a message was not sealed. The buffer is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The start of the content is outside the buffer, or there is too little room before it.
    #[error(
        "no room to seal: the content starts at {start} in a buffer of {len} bytes, and needs {head} bytes before it"
    )]
    NoRoom {
        /// The start of the content in the buffer.
        start: usize,
        /// The length of the buffer in bytes.
        len: usize,
        /// The required room before the content, in bytes.
        head: usize,
    },
    /// The content is too long for the format.
    #[error("content of {len} bytes is too long for one sealed message")]
    TooLarge {
        /// The length of the content in bytes.
        len: usize,
    },
    /// The operating system returned no random numbers for a nonce.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// The reason why a message was not opened. Either the data is invalid, or keys or labels differ. The buffer is
/// unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The message is shorter than any sealed message.
    #[error("message of {len} bytes is too short; a sealed message has at least {least}")]
    TooShort {
        /// The length of the message in bytes.
        len: usize,
        /// The minimum length for its version, in bytes.
        least: usize,
    },
    /// The first byte is not a known version. The peer uses another format, or does not encrypt.
    #[error("unknown encryption version {0}; the peer may not use encryption")]
    UnknownVersion(u8),
    /// The message has version 0, which this node does not accept.
    #[error("encryption version 0 is not accepted")]
    Version0Refused,
    /// No installed key opens the message. The peer uses another key or label, or the message was changed.
    #[error(
        "no installed key opens the message; the peer has another key or label, or the message was changed"
    )]
    NoKeyFits,
    /// A version 0 message is authentic, but its padding is invalid.
    ///
    /// The peer violates the format, or an attacker has changed the version of a version 1 message. Do not tell the
    /// peer more than for [`NoKeyFits`](Self::NoKeyFits), since the difference reveals something about the content.
    #[error("invalid padding in a version 0 message")]
    BadPadding,
}

/// Seals the content of `buffer` from `start` on in place, with the primary key.
///
/// The [`HEAD`] bytes before `start` are overwritten. Padding and tag are appended. A reused buffer grows only once,
/// since existing capacity is used.
///
/// `aad` is the label's bytes for a packet. For frames, use [`seal_frame`](crate::seal_frame).
///
/// # Errors
/// - [`SealError::NoRoom`] if there are fewer than [`HEAD`] bytes before `start`, or `start` is outside the buffer.
/// - [`SealError::Randomness`] if the operating system returns no random numbers.
pub fn seal(
    keyring: &Keyring,
    version: Version,
    aad: &[u8],
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    check_room(buffer, start, HEAD)?;
    let ring = keyring.snapshot();
    seal_checked(ring.primary(), version, &next_nonce(&buffer[start..])?, aad, buffer, start)
}

pub(crate) fn check_room(buffer: &[u8], start: usize, head: usize) -> Result<(), SealError> {
    if start < head || start > buffer.len() {
        return Err(SealError::NoRoom { start, len: buffer.len(), head });
    }
    Ok(())
}

/// Seals a message. The caller has checked the room before it.
pub(crate) fn seal_checked(
    entry: &Entry,
    version: Version,
    nonce: &[u8; NONCE],
    aad: &[u8],
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    let len = buffer.len() - start;
    let padding = version.padding(len);
    buffer.reserve(padding + TAG);
    // The padding has at most 16 bytes, so its length fits into a byte.
    buffer.resize(buffer.len() + padding, padding as u8);
    let Some(tag) = entry.cipher.encrypt(nonce, aad, &mut buffer[start..]) else {
        buffer.truncate(start + len);
        return Err(SealError::TooLarge { len });
    };
    buffer.extend_from_slice(&tag);
    let begin = start - HEAD;
    buffer[begin] = version.byte();
    buffer[begin + 1..start].copy_from_slice(nonce);
    Ok(Sealed { begin, nonce_warning: entry.count_sealed() })
}

/// Opens a sealed message in place, and returns its content, which may be empty.
///
/// All keys are tried, the primary first. `aad` must equal the associated data at sealing: the label's bytes for a
/// packet. For frames, use [`open_frame`](crate::open_frame).
///
/// Set `accept_v0` only if there are Go peers of protocol version 1. With it, an attacker can truncate captured
/// messages; see the crate's documentation.
///
/// # Errors
/// See [`OpenError`]. After an error, `message` is unchanged. The caller can try other keys, or read it as plaintext.
pub fn open<'m>(
    keyring: &Keyring,
    aad: &[u8],
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<&'m mut [u8], OpenError> {
    open_with_fingerprint(keyring, aad, message, accept_v0).map(|(content, _)| content)
}

/// Works like [`open`], and also returns the key that opened the message.
pub(crate) fn open_with_fingerprint<'m>(
    keyring: &Keyring,
    aad: &[u8],
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<(&'m mut [u8], Fingerprint), OpenError> {
    let version = version_of(message, accept_v0)?;
    let (content, tag) = message.split_at_mut(message.len() - TAG);
    let (head, content) = content.split_at_mut(HEAD);
    let (mut nonce, mut proof) = ([0; NONCE], [0; TAG]);
    nonce.copy_from_slice(&head[1..]);
    proof.copy_from_slice(tag);

    let ring = keyring.snapshot();
    let mut entries = ring.entries();
    let entry = entries.find(|entry| entry.cipher.decrypt(&nonce, aad, content, &proof));
    let entry = entry.ok_or(OpenError::NoKeyFits)?;
    let len = match version {
        Version::V1 => content.len(),
        Version::V0 => match unpadded_len(content) {
            Some(len) => len,
            None => {
                // Encrypting again with the same nonce restores the received bytes.
                entry.cipher.encrypt(&nonce, aad, content);
                return Err(OpenError::BadPadding);
            }
        },
    };
    entry.count_opened();
    Ok((&mut content[..len], entry.fingerprint()))
}

/// Returns the version of a message, after a check of its length.
fn version_of(message: &[u8], accept_v0: bool) -> Result<Version, OpenError> {
    let (version, least) = match message.first() {
        None => return Err(OpenError::TooShort { len: 0, least: V1_OVERHEAD }),
        Some(0) if !accept_v0 => return Err(OpenError::Version0Refused),
        Some(0) => (Version::V0, V0_MAX_OVERHEAD),
        Some(1) => (Version::V1, V1_OVERHEAD),
        Some(&other) => return Err(OpenError::UnknownVersion(other)),
    };
    match message.len() {
        len if len < least => Err(OpenError::TooShort { len, least }),
        _ => Ok(version),
    }
}

/// Returns the length of a content without its padding, or `None` if the padding is invalid.
fn unpadded_len(content: &[u8]) -> Option<usize> {
    let padding = usize::from(*content.last()?);
    let len = content.len().checked_sub(padding)?;
    let whole_blocks = content.len() % BLOCK == 0;
    let uniform = content[len..].iter().all(|&byte| usize::from(byte) == padding);
    (whole_blocks && (1..=BLOCK).contains(&padding) && uniform).then_some(len)
}

#[cfg(test)]
mod tests;
