//! Encrypts and decrypts messages in place: `version u8 | nonce 12 | ciphertext | tag 16`.
//!
//! This is Go memberlist's AES-GCM format. The associated data (a packet's label, or a frame's
//! header and label) is authenticated, but isn't part of the message.
//!
//! Version 1 encrypts the content unchanged. Version 0 first pads it to a multiple of 16 bytes with
//! PKCS#7: 1 to 16 bytes that each contain the length of the padding.
//!
//! **The format doesn't authenticate the version byte**, so an attacker can relabel a captured
//! version 1 message as version 0. The tag still verifies, and the end of the plaintext is treated
//! as padding, which in Go truncates the message or crashes the process. This module has two
//! mitigations:
//! - Version 0 is rejected unless the caller opts in.
//! - Padding is rejected unless it is complete, uniform and block-aligned.
//!
//! A failed decryption leaves the buffer unchanged.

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

/// Version 0 pads the plaintext to a multiple of this many bytes.
const BLOCK: usize = 16;

/// The format version of an encrypted message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Version {
    /// Pads the plaintext. Only needed for Go peers on protocol version 1, which support nothing
    /// else; see the crate docs for the risk.
    V0,
    /// Doesn't pad the plaintext.
    #[default]
    V1,
}

impl Version {
    /// Returns the overhead in bytes for `len` bytes of plaintext.
    pub const fn overhead(self, len: usize) -> usize {
        V1_OVERHEAD + self.padding(len)
    }

    /// Returns the worst-case overhead in bytes.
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

/// The result of encrypting a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use = "it contains the start of the message, and the warning to replace a key"]
pub struct Sealed {
    /// The offset of the encrypted message, which runs to the end of the buffer.
    pub begin: usize,
    /// Set if the key has just reached [`NONCE_WARNING`](crate::NONCE_WARNING) encryptions in this
    /// process and should be rotated. Reported once per key.
    pub nonce_warning: Option<Fingerprint>,
}

/// An encryption error. The buffer is left unchanged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The plaintext starts outside the buffer, or doesn't have enough headroom.
    #[error(
        "no room to seal: the content starts at {start} in a buffer of {len} bytes, and needs {head} bytes before it"
    )]
    NoRoom {
        /// The plaintext's offset in the buffer.
        start: usize,
        /// The length of the buffer in bytes.
        len: usize,
        /// The required headroom, in bytes.
        head: usize,
    },
    /// The plaintext is too long for the format.
    #[error("content of {len} bytes is too long for one sealed message")]
    TooLarge {
        /// The plaintext length in bytes.
        len: usize,
    },
    /// The operating system failed to provide randomness for the nonce.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// A decryption error, caused by invalid data or a key or label mismatch. The buffer is left
/// unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The message is too short to be an encrypted message.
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
    /// Decryption failed with every installed key. Either the peer uses a different key or label,
    /// or the message was modified.
    #[error(
        "decryption failed with every installed key; the peer has another key or label, or the \
         message was altered"
    )]
    NoKeyFits,
    /// A version 0 message is authentic, but its padding is invalid.
    ///
    /// Either the peer violated the format, or an attacker downgraded a version 1 message. Don't
    /// let the peer distinguish this from [`NoKeyFits`](Self::NoKeyFits), because that would leak
    /// information about the plaintext.
    #[error("invalid padding in a version 0 message")]
    BadPadding,
}

/// Encrypts `buffer[start..]` in place with the primary key.
///
/// This overwrites the [`HEAD`] bytes before `start`, and appends the padding and tag. Spare
/// capacity is used, so a reused buffer only grows once.
///
/// For a packet, pass the label's bytes as `aad`. For frames, use
/// [`seal_frame`](crate::seal_frame).
///
/// # Errors
/// - [`SealError::NoRoom`] if there are fewer than [`HEAD`] bytes before `start`, or `start` is
///   outside the buffer.
/// - [`SealError::Randomness`] if the OS random number generator fails.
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

/// The caller must have called [`check_room`].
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
    // The cast is safe, since the padding is at most 16 bytes.
    buffer.resize(buffer.len() + padding, padding as u8);

    let Some(tag) = entry.cipher.encrypt(nonce, aad, &mut buffer[start..]) else {
        // Remove the padding again, since errors must leave the buffer unchanged.
        buffer.truncate(start + len);
        return Err(SealError::TooLarge { len });
    };
    buffer.extend_from_slice(&tag);

    let begin = start - HEAD;
    buffer[begin] = version.byte();
    buffer[begin + 1..start].copy_from_slice(nonce);
    Ok(Sealed { begin, nonce_warning: entry.count_sealed() })
}

/// Decrypts a message in place and returns the plaintext, which may be empty.
///
/// Tries every key, starting with the primary. `aad` must match the associated data used for
/// encryption, which for a packet is the label's bytes. For frames, use
/// [`open_frame`](crate::open_frame).
///
/// Set `accept_v0` only if you have Go peers on protocol version 1, because it lets an attacker
/// truncate captured messages; see the crate docs.
///
/// # Errors
/// Returns an [`OpenError`] and leaves `message` unchanged, so you can try other keys or read it as
/// plaintext.
pub fn open<'m>(
    keyring: &Keyring,
    aad: &[u8],
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<&'m mut [u8], OpenError> {
    open_with_fingerprint(keyring, aad, message, accept_v0).map(|(content, _)| content)
}

/// Like [`open`], but also returns the fingerprint of the key that worked.
pub(crate) fn open_with_fingerprint<'m>(
    keyring: &Keyring,
    aad: &[u8],
    message: &'m mut [u8],
    accept_v0: bool,
) -> Result<(&'m mut [u8], Fingerprint), OpenError> {
    let version = version_of(message, accept_v0)?;
    let (content, tag) = message.split_at_mut(message.len() - TAG);
    let (head, content) = content.split_at_mut(HEAD);
    let mut nonce = [0; NONCE];
    let mut proof = [0; TAG];
    nonce.copy_from_slice(&head[1..]);
    proof.copy_from_slice(tag);

    let ring = keyring.snapshot();
    let mut opened_by = None;
    for entry in ring.entries() {
        // A failed attempt leaves `content` unchanged, so we can try the next key.
        if entry.cipher.decrypt(&nonce, aad, content, &proof) {
            opened_by = Some(entry);
            break;
        }
    }
    let entry = opened_by.ok_or(OpenError::NoKeyFits)?;

    let len = match version {
        Version::V1 => content.len(),
        Version::V0 => match unpadded_len(content) {
            Some(len) => len,
            None => {
                // Errors must leave the buffer unchanged, and re-encrypting with the same nonce
                // restores it.
                entry.cipher.encrypt(&nonce, aad, content);
                return Err(OpenError::BadPadding);
            }
        },
    };
    entry.count_opened();
    Ok((&mut content[..len], entry.fingerprint()))
}

fn version_of(message: &[u8], accept_v0: bool) -> Result<Version, OpenError> {
    let (version, least) = match message.first() {
        None => return Err(OpenError::TooShort { len: 0, least: V1_OVERHEAD }),
        Some(0) if !accept_v0 => return Err(OpenError::Version0Refused),
        Some(0) => (Version::V0, V0_MAX_OVERHEAD),
        Some(1) => (Version::V1, V1_OVERHEAD),
        Some(&other) => return Err(OpenError::UnknownVersion(other)),
    };

    if message.len() < least {
        return Err(OpenError::TooShort { len: message.len(), least });
    }
    Ok(version)
}

/// Returns `None` if the PKCS#7 padding is invalid.
fn unpadded_len(content: &[u8]) -> Option<usize> {
    let padding = usize::from(*content.last()?);
    let len = content.len().checked_sub(padding)?;

    // Be strict, because an attacker can relabel a version 1 message as version 0.
    let whole_blocks = content.len().is_multiple_of(BLOCK);
    let uniform = content[len..].iter().all(|&byte| usize::from(byte) == padding);
    let is_valid = whole_blocks && (1..=BLOCK).contains(&padding) && uniform;
    is_valid.then_some(len)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::key::{KeySize, SecretKey};
    use crate::keyring::NONCE_WARNING;

    const SIZES: [KeySize; 3] = [KeySize::Bits128, KeySize::Bits192, KeySize::Bits256];

    fn key(size: KeySize, n: u8) -> SecretKey {
        SecretKey::from_bytes(&vec![n; size.bytes()]).unwrap()
    }

    fn ring(size: KeySize) -> Keyring {
        Keyring::new(key(size, 1))
    }

    /// Returns a sealed message without a header.
    fn sealed(keyring: &Keyring, version: Version, aad: &[u8], content: &[u8]) -> Vec<u8> {
        let mut buffer = vec![0xEE; HEAD];
        buffer.extend_from_slice(content);
        let sealed = seal(keyring, version, aad, &mut buffer, HEAD).unwrap();
        assert_eq!(sealed.begin, 0);
        assert_eq!(buffer.len(), content.len() + version.overhead(content.len()));
        buffer
    }

    #[test]
    fn bytes_before_the_message_are_unchanged() {
        let keyring = ring(KeySize::Bits128);
        let mut buffer = b"before".to_vec();
        buffer.extend_from_slice(&[0; HEAD]);
        let start = buffer.len();
        buffer.extend_from_slice(b"content");
        let sealed = seal(&keyring, Version::V1, b"", &mut buffer, start).unwrap();
        assert_eq!((sealed.begin, sealed.nonce_warning), (6, None));
        assert_eq!(&buffer[..6], b"before");
        assert_eq!(open(&keyring, b"", &mut buffer[6..], false).unwrap(), b"content");
    }

    #[test]
    fn a_buffer_with_enough_capacity_is_not_reallocated() {
        let keyring = ring(KeySize::Bits256);
        for version in [Version::V0, Version::V1] {
            let mut buffer = Vec::with_capacity(100 + version.overhead(100));
            buffer.resize(HEAD + 100, 7);
            let (place, capacity) = (buffer.as_ptr(), buffer.capacity());
            let _ = seal(&keyring, version, b"", &mut buffer, HEAD).unwrap();
            assert_eq!((buffer.as_ptr(), buffer.capacity()), (place, capacity));
        }
    }

    #[test]
    fn sealing_without_room_fails_and_is_not_counted() {
        let keyring = ring(KeySize::Bits128);
        for (start, len) in [(0, 20), (HEAD - 1, 20), (21, 20), (usize::MAX, 20), (HEAD, HEAD - 1)]
        {
            let mut buffer = vec![7; len];
            let result = seal(&keyring, Version::V1, b"", &mut buffer, start);
            assert_eq!(result, Err(SealError::NoRoom { start, len, head: HEAD }));
            assert_eq!(buffer, vec![7; len]);
        }
        assert_eq!(keyring.list()[0].sealed, 0);
    }

    #[test]
    fn the_overhead_is_the_added_length() {
        let constants = (HEAD, TAG, V1_OVERHEAD, V0_MAX_OVERHEAD);
        assert_eq!(constants, (13, 16, 29, 45));
        for len in 0..50 {
            assert_eq!(Version::V1.overhead(len), 29);
            let overhead = Version::V0.overhead(len);
            assert!(
                (30..=45).contains(&overhead) && (len + overhead - 29).is_multiple_of(16),
                "{len}"
            );
        }
        assert_eq!((Version::V0.max_overhead(), Version::V1.max_overhead()), (45, 29));
        assert_eq!((Version::V0.overhead(16), Version::V0.overhead(15)), (45, 30));
    }

    #[test]
    fn sealing_the_same_content_twice_gives_different_bytes() {
        let keyring = ring(KeySize::Bits128);
        let [a, b] = [0; 2].map(|_| sealed(&keyring, Version::V1, b"", b"ping"));
        assert_ne!(a[1..HEAD], b[1..HEAD]);
        assert_ne!(a[HEAD..], b[HEAD..]);
    }

    #[test]
    fn only_installed_keys_open_a_message() {
        let all: Vec<_> = SIZES.iter().flat_map(|&size| [key(size, 1), key(size, 2)]).collect();
        for (i, used) in all.iter().enumerate() {
            let message = sealed(&Keyring::new(used.clone()), Version::V1, b"x", b"content");
            for start in 0..all.len() {
                let mut keys: Vec<_> = all[start..].iter().chain(&all[..start]).cloned().collect();
                let keyring = Keyring::with_keys(keys.remove(0), keys.clone()).unwrap();
                let mut copy = message.clone();
                assert_eq!(open(&keyring, b"x", &mut copy, false).unwrap(), b"content");
                if i != start {
                    // Without the right key, five others fail, and leave all bytes unchanged.
                    keyring.remove(&used.fingerprint()).unwrap();
                    let mut copy = message.clone();
                    assert_eq!(open(&keyring, b"x", &mut copy, false), Err(OpenError::NoKeyFits));
                    assert_eq!(copy, message);
                }
            }
        }
    }

    #[test]
    fn a_change_of_any_bit_is_refused() {
        for size in SIZES {
            let keyring = Keyring::with_keys(key(size, 1), [key(size, 2)]).unwrap();
            // Whole blocks that end like padding are the hardest case for a changed version byte.
            let mut content = [0x33; 32];
            content[31] = 1;
            let message = sealed(&keyring, Version::V1, b"dc1", &content);
            for i in 0..message.len() {
                for value in 0..=255 {
                    let mut changed = message.clone();
                    changed[i] = value;
                    if changed == message {
                        continue;
                    }
                    let given = changed.clone();
                    let expected = match (i, value) {
                        (0, 0) => OpenError::Version0Refused,
                        (0, other) => OpenError::UnknownVersion(other),
                        _ => OpenError::NoKeyFits,
                    };
                    assert_eq!(open(&keyring, b"dc1", &mut changed, false), Err(expected));
                    assert_eq!(changed, given, "a refused message was modified");
                }
            }
        }
    }

    /// The content does not end like padding, so a version 1 message cannot pass as version 0.
    #[test]
    fn accepting_version_0_allows_only_the_known_flaw() {
        let keyring = ring(KeySize::Bits128);
        for len in 0..40 {
            let content: Vec<u8> = (0..len).map(|i| 0x40 | i).collect();
            for version in [Version::V0, Version::V1] {
                let message = sealed(&keyring, version, b"", &content);
                for i in 0..message.len() {
                    for bit in 0..8 {
                        let mut changed = message.clone();
                        changed[i] ^= 1 << bit;
                        let given = changed.clone();
                        let result = open(&keyring, b"", &mut changed, true).map(|c| c.to_vec());
                        if i == 0 && bit == 0 && version == Version::V0 {
                            // The known flaw: the padding counts as content.
                            assert_eq!(&result.unwrap()[..content.len()], content);
                            continue;
                        }
                        assert!(result.is_err(), "{version:?} {len} {i} {bit}");
                        assert_eq!(changed, given, "a refused message was modified");
                    }
                }
            }
        }
    }

    #[test]
    fn version_0_is_refused_unless_accepted() {
        let keyring = ring(KeySize::Bits192);
        let mut message = sealed(&keyring, Version::V0, b"", b"old");
        assert_eq!(open(&keyring, b"", &mut message, false), Err(OpenError::Version0Refused));
        assert_eq!(open(&keyring, b"", &mut message, true).unwrap(), b"old");
    }

    /// Creates an authentic version 0 message with the given padded content.
    fn as_version_0(keyring: &Keyring, padded: &[u8]) -> Vec<u8> {
        let mut message = sealed(keyring, Version::V1, b"", padded);
        message[0] = 0;
        message
    }

    #[test]
    fn the_padding_of_authentic_messages_is_checked() {
        let keyring = ring(KeySize::Bits128);
        let with_end = |len: usize, end: &[u8]| {
            let mut padded = vec![b'a'; len];
            padded[len - end.len()..].copy_from_slice(end);
            padded
        };
        let good = [
            (with_end(16, &[1]), 15),
            (with_end(32, &[2, 2]), 30),
            (vec![16; 16], 0),
            (with_end(32, &[16; 16]), 16),
        ];
        for (padded, len) in good {
            let mut message = as_version_0(&keyring, &padded);
            assert_eq!(open(&keyring, b"", &mut message, true).unwrap(), &padded[..len]);
        }
        let bad = [
            with_end(16, &[0]),
            with_end(16, &[17]),
            with_end(32, &[17; 17]),
            with_end(32, &[32; 32]),
            with_end(16, &[255]),
            with_end(32, &[1, 2]),
            with_end(32, &[3, 2, 3]),
            with_end(32, &[2, 3, 3]),
            // The content does not consist of whole blocks, so no implementation of version 0
            // creates it.
            with_end(17, &[1]),
            with_end(31, &[15; 15]),
        ];
        for padded in bad {
            let mut message = as_version_0(&keyring, &padded);
            let given = message.clone();
            assert_eq!(open(&keyring, b"", &mut message, true), Err(OpenError::BadPadding));
            assert_eq!(message, given, "{padded:?}");
        }
    }

    #[test]
    fn short_messages_and_unknown_versions_are_refused() {
        let keyring = ring(KeySize::Bits128);
        for len in 0..100 {
            for version in 0..=255 {
                let mut message = vec![version; len];
                let expected = match (version, len) {
                    (_, 0) => OpenError::TooShort { len, least: 29 },
                    (0, ..45) => OpenError::TooShort { len, least: 45 },
                    (1, ..29) => OpenError::TooShort { len, least: 29 },
                    (0 | 1, _) => OpenError::NoKeyFits,
                    _ => OpenError::UnknownVersion(version),
                };
                assert_eq!(open(&keyring, b"", &mut message, true), Err(expected));
            }
        }
    }

    #[test]
    fn the_nonce_warning_is_reported_once() {
        let keyring = ring(KeySize::Bits128);
        let warning = || {
            let mut buffer = vec![0; HEAD];
            seal(&keyring, Version::V1, b"", &mut buffer, HEAD).unwrap().nonce_warning
        };
        keyring.testing_set_sealed(NONCE_WARNING - 2);
        let primary = keyring.primary();
        assert_eq!([0; 4].map(|_| warning()), [None, Some(primary), None, None]);
        assert_eq!(keyring.list()[0].sealed, NONCE_WARNING + 2);
        // Only one of many threads gets the warning.
        keyring.testing_set_sealed(NONCE_WARNING - 100);
        let warnings: usize = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..4).map(|_| scope.spawn(|| (0..50).filter_map(|_| warning()).count())).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        assert_eq!(warnings, 1);
    }

    #[test]
    fn messages_are_counted_for_each_key() {
        let keyring =
            Keyring::with_keys(key(KeySize::Bits128, 1), [key(KeySize::Bits128, 2)]).unwrap();
        let second = key(KeySize::Bits128, 2).fingerprint();
        for _ in 0..3 {
            sealed(&keyring, Version::V1, b"", b"");
        }
        keyring.activate(&second).unwrap();
        sealed(&keyring, Version::V1, b"", b"");
        let counts: Vec<_> = keyring.list().iter().map(|key| key.sealed).collect();
        assert_eq!(counts, [1, 3]);
    }

    fn any_version() -> impl Strategy<Value = Version> {
        prop_oneof![Just(Version::V0), Just(Version::V1)]
    }

    proptest! {
        #[test]
        fn any_content_can_be_sealed_and_opened(
            content in vec(any::<u8>(), 0..2000),
            aad in vec(any::<u8>(), 0..300),
            size in proptest::sample::select(SIZES.to_vec()),
            version in any_version(),
        ) {
            let keyring = ring(size);
            let mut message = sealed(&keyring, version, &aad, &content);
            // Other associated data does not open the message.
            let given = message.clone();
            let other = [&aad[..], b"x"].concat();
            prop_assert_eq!(open(&keyring, &other, &mut message, true), Err(OpenError::NoKeyFits));
            prop_assert_eq!(&message, &given);
            prop_assert_eq!(open(&keyring, &aad, &mut message, true).unwrap(), content);
        }

        #[test]
        fn arbitrary_bytes_are_refused_and_unchanged(
            mut message in vec(any::<u8>(), 0..200),
            version in 0..3u8,
            accept_v0: bool,
        ) {
            if let Some(first) = message.first_mut() {
                *first = version;
            }
            let given = message.clone();
            prop_assert!(open(&ring(KeySize::Bits128), b"", &mut message, accept_v0).is_err());
            prop_assert_eq!(message, given);
        }

        /// The messages are authentic, so that the check of the padding is reached.
        #[test]
        fn arbitrary_padding_causes_no_panic(padded in vec(0..20u8, 0..70)) {
            let keyring = ring(KeySize::Bits256);
            let mut message = as_version_0(&keyring, &padded);
            let given = message.clone();
            let opened = open(&keyring, b"", &mut message, true).map(|content| content.to_vec());
            match opened {
                Ok(content) => {
                    let padding = padded.len() - content.len();
                    prop_assert_eq!(&content[..], &padded[..content.len()]);
                    prop_assert!((1..=16).contains(&padding));
                    prop_assert!(padded[content.len()..].iter().all(|&b| usize::from(b) == padding));
                }
                Err(_) => prop_assert_eq!(message, given),
            }
        }
    }
}
