//! A secret key and its fingerprint.
//!
//! Keys are 16, 24 or 32 bytes long, selecting AES-128, AES-192 or AES-256 as in Go memberlist. Key
//! material is never printed: errors don't quote their input, and logs, listings and commands
//! identify a key by its [`Fingerprint`].

use std::fmt;
use std::hint::black_box;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::{
    STANDARD, STANDARD_PAD_INDIFFERENT, URL_SAFE_PAD_INDIFFERENT,
};
use rand::TryRng;
use rand::rngs::SysRng;
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// Domain separation, so that a fingerprint differs from any other SHA-256 hash of the key.
const FINGERPRINT_DOMAIN: &[u8] = b"memberlist key fingerprint v1\0";
/// Domain separation for [`SecretKey::transport_secret`].
const TRANSPORT_DOMAIN: &[u8] = b"memberlist transport secret v1\0";
/// The base64 length of a 32-byte key.
const MAX_BASE64_BYTES: usize = 44;

/// The OS random number generator failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the operating system returned no random numbers: {0}")]
pub struct RandomnessError(pub String);

pub(crate) fn fill_random(bytes: &mut [u8]) -> Result<(), RandomnessError> {
    SysRng.try_fill_bytes(bytes).map_err(|error| RandomnessError(error.to_string()))
}

/// An error parsing a key. The message never quotes the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The key isn't 16, 24 or 32 bytes long.
    #[error("the key has {len} bytes; it must have 16, 24 or 32")]
    WrongLength {
        /// The decoded length in bytes.
        len: usize,
    },
    /// The text is not base64.
    #[error("the key is not valid base64")]
    NotBase64,
    /// The text isn't a valid base64 key, but would be a valid hexadecimal one.
    #[error("the key looks like hexadecimal; convert it to base64")]
    LooksLikeHex,
    /// The text does not consist of pairs of hexadecimal digits.
    #[error("the key is not valid hexadecimal")]
    NotHex,
}

/// The length of a key, which selects the AES variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeySize {
    /// 16 bytes: AES-128.
    Bits128,
    /// 24 bytes: AES-192.
    Bits192,
    /// 32 bytes: AES-256. Serf and Consul generate such keys.
    Bits256,
}

impl KeySize {
    /// Returns the key length in bytes.
    pub const fn bytes(self) -> usize {
        match self {
            Self::Bits128 => 16,
            Self::Bits192 => 24,
            Self::Bits256 => 32,
        }
    }

    fn of(len: usize) -> Result<Self, KeyError> {
        match len {
            16 => Ok(Self::Bits128),
            24 => Ok(Self::Bits192),
            32 => Ok(Self::Bits256),
            _ => Err(KeyError::WrongLength { len }),
        }
    }
}

/// A secret key shared by all cluster members.
///
/// The key material is zeroed on drop, compared in constant time, and never printed. `Debug` shows
/// only the fingerprint and size.
///
/// The bytes live on the heap, so moving a key doesn't leave a copy behind. Each clone zeroes its
/// own copy.
///
/// ```
/// use memberlist_security::{KeySize, SecretKey};
///
/// let key = SecretKey::generate(KeySize::Bits256)?;
/// let parsed = SecretKey::from_base64(&key.to_base64())?;
/// assert_eq!(parsed.fingerprint(), key.fingerprint());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct SecretKey {
    bytes: Box<[u8]>,
    size: KeySize,
}

impl Zeroize for SecretKey {
    fn zeroize(&mut self) {
        self.bytes.zeroize();
    }
}

impl Drop for SecretKey {
    fn drop(&mut self) {
        self.zeroize();
    }
}

impl ZeroizeOnDrop for SecretKey {}

impl SecretKey {
    /// Creates a key by copying `bytes`. Zeroing the original is up to you.
    ///
    /// # Errors
    /// Fails unless the input is 16, 24 or 32 bytes long.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, KeyError> {
        let size = KeySize::of(bytes.len())?;
        Ok(Self { bytes: bytes.into(), size })
    }

    /// Parses a base64 key, as printed by `serf keygen` and `consul keygen`.
    ///
    /// Accepts the standard and URL-safe alphabets, with or without padding, and ignores
    /// surrounding whitespace. Note that 32 hex digits are also valid base64 for a 24-byte key; see
    /// [`looks_like_hex`](Self::looks_like_hex).
    ///
    /// # Errors
    /// Fails if the text is not base64, or does not encode 16, 24 or 32 bytes.
    pub fn from_base64(text: &str) -> Result<Self, KeyError> {
        Self::decode_base64(text).map_err(|error| match Self::from_hex(text) {
            Ok(_) => KeyError::LooksLikeHex,
            Err(_) => error,
        })
    }

    fn decode_base64(text: &str) -> Result<Self, KeyError> {
        let text = without_mark(text).trim_ascii();
        // Allocate up front, because reallocating would leave copies of the key in freed memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(text.len()));
        let engine = if text.contains(['-', '_']) {
            URL_SAFE_PAD_INDIFFERENT
        } else {
            STANDARD_PAD_INDIFFERENT
        };
        engine.decode_vec(text, &mut bytes).map_err(|_| KeyError::NotBase64)?;
        Self::from_bytes(&bytes)
    }

    /// Parses a hexadecimal key, ignoring case and surrounding whitespace.
    ///
    /// # Errors
    /// Fails if the text is not hexadecimal, or does not encode 16, 24 or 32 bytes.
    pub fn from_hex(text: &str) -> Result<Self, KeyError> {
        let digits = text.trim_ascii().as_bytes();
        if !digits.len().is_multiple_of(2) {
            return Err(KeyError::NotHex);
        }

        let mut bytes = Zeroizing::new(Vec::with_capacity(digits.len() / 2));
        for pair in digits.chunks_exact(2) {
            let high = hex_digit(pair[0]).ok_or(KeyError::NotHex)?;
            let low = hex_digit(pair[1]).ok_or(KeyError::NotHex)?;
            bytes.push((high << 4) | low);
        }
        Self::from_bytes(&bytes)
    }

    /// Generates a random key.
    ///
    /// # Errors
    /// Fails if the operating system can't provide randomness.
    pub fn generate(size: KeySize) -> Result<Self, RandomnessError> {
        let mut key = Self { bytes: vec![0; size.bytes()].into(), size };
        fill_random(&mut key.bytes)?;
        Ok(key)
    }

    /// Encodes the key as base64, the inverse of [`from_base64`](Self::from_base64).
    ///
    /// The string is secret and is zeroed on drop, but any copies that you make aren't.
    pub fn to_base64(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(MAX_BASE64_BYTES));
        STANDARD.encode_string(&self.bytes, &mut text);
        text
    }

    /// Returns whether the key's base64 form contains only hex digits.
    ///
    /// This almost never happens by chance, so the text was probably meant as a 16-byte hexadecimal
    /// key. A program that parses it that way ends up with a different key.
    pub fn looks_like_hex(&self) -> bool {
        self.to_base64().bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// Returns the secret bytes, for storing them or sending them over an encrypted channel.
    pub fn expose_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the size of the key.
    pub fn size(&self) -> KeySize {
        self.size
    }

    /// Returns the key's public identifier.
    ///
    /// The fingerprint doesn't help an attacker recover a random key, but does let them check
    /// guesses if the key was derived from a weak passphrase.
    pub fn fingerprint(&self) -> Fingerprint {
        let hash = Sha256::new().chain_update(FINGERPRINT_DOMAIN).chain_update(&self.bytes);
        let hash = hash.finalize();
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&hash[..8]);
        Fingerprint(bytes)
    }

    /// Derives the secret that a transport uses to prove that it holds this key.
    ///
    /// This is the SHA-256 hash of `"memberlist transport secret v1\0"` and the key, and can't
    /// decrypt messages.
    pub fn transport_secret(&self) -> [u8; 32] {
        Sha256::new().chain_update(TRANSPORT_DOMAIN).chain_update(&self.bytes).finalize().into()
    }
}

fn hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

impl PartialEq for SecretKey {
    /// Runs in constant time for keys of a given size.
    fn eq(&self, other: &Self) -> bool {
        let pairs = self.bytes.iter().zip(&other.bytes);
        let difference = pairs.fold(0, |difference, (a, b)| difference | (a ^ b));
        // `black_box` stops the compiler from exiting the loop at the first difference.
        self.size == other.size && black_box(difference) == 0
    }
}

impl Eq for SecretKey {}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretKey")
            .field("fingerprint", &format_args!("{}", self.fingerprint()))
            .field("size", &self.size)
            .finish()
    }
}

/// Parses base64, like [`SecretKey::from_base64`].
impl FromStr for SecretKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        Self::from_base64(text)
    }
}

/// An error parsing a fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid fingerprint; it must have 16 hexadecimal digits")]
pub struct FingerprintParseError;

/// A key's public identifier, written as 16 hexadecimal digits.
///
/// It is the first 8 bytes of the SHA-256 hash of `"memberlist key fingerprint v1\0"` and the key.
/// A key has the same fingerprint on every node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint([u8; 8]);

impl Fingerprint {
    /// Creates a fingerprint from its bytes.
    pub const fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the fingerprint.
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

impl FromStr for Fingerprint {
    type Err = FingerprintParseError;

    fn from_str(text: &str) -> Result<Self, FingerprintParseError> {
        // Check the digits ourselves, because `from_str_radix` also accepts a leading sign.
        if text.len() != 16 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(FingerprintParseError);
        }
        let number = u64::from_str_radix(text, 16).map_err(|_| FingerprintParseError)?;
        Ok(Self(number.to_be_bytes()))
    }
}

/// Strips the byte-order mark that some editors add.
pub(crate) fn without_mark(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_safe_and_unpadded_base64_give_the_same_key() {
        for len in [16, 24, 32] {
            let key = SecretKey::from_bytes(&[0xFB, 0xFF].repeat(len / 2)).unwrap();
            let standard = key.to_base64().to_string();
            let url_safe = standard.replace('+', "-").replace('/', "_");
            assert_ne!(standard, url_safe);
            for text in [standard, url_safe] {
                assert_eq!(SecretKey::from_base64(&text), Ok(key.clone()));
                assert_eq!(SecretKey::from_base64(text.trim_end_matches('=')), Ok(key.clone()));
            }
            assert!(!key.looks_like_hex());
        }
    }

    #[test]
    fn thirty_two_hexadecimal_digits_are_base64() {
        let key = SecretKey::from_base64(&"5a".repeat(16)).unwrap();
        assert_eq!(key.size(), KeySize::Bits192);
        assert!(key.looks_like_hex());
    }

    const SIZES: [KeySize; 3] = [KeySize::Bits128, KeySize::Bits192, KeySize::Bits256];

    #[test]
    fn only_three_key_lengths_are_valid() {
        for len in 0..100 {
            let key = SecretKey::from_bytes(&vec![7; len]);
            match len {
                16 | 24 | 32 => assert_eq!(key.unwrap().size().bytes(), len),
                _ => assert_eq!(key, Err(KeyError::WrongLength { len })),
            }
        }
    }

    #[test]
    fn keys_are_parsed_and_printed() {
        for size in SIZES {
            let key = SecretKey::generate(size).unwrap();
            let text = key.to_base64();
            assert_eq!(text.parse(), Ok(key.clone()));
            assert_eq!(SecretKey::from_base64(&format!("  {}\r\n", *text)), Ok(key.clone()));
            let hex: String = key.expose_bytes().iter().map(|b| format!("{b:02x}")).collect();
            assert_eq!(SecretKey::from_hex(&hex), Ok(key.clone()));
            assert_eq!(SecretKey::from_hex(&format!("{}\n", hex.to_uppercase())), Ok(key));
        }
        let key = SecretKey::from_hex("000102030405060708090a0b0c0d0e0f").unwrap();
        assert_eq!(*key.to_base64(), "AAECAwQFBgcICQoLDA0ODw==");
    }

    #[test]
    fn invalid_texts_have_distinct_errors_that_do_not_quote_them() {
        let base64 = [
            ("", KeyError::WrongLength { len: 0 }),
            ("c2VjcmV0", KeyError::WrongLength { len: 6 }),
            ("AAECAwQFBgcICQoLDA0OD", KeyError::NotBase64),
            ("AAECAwQFBgcICQoLDA0-/w==", KeyError::NotBase64),
            ("AAECAwQFBgcICQoLDA0OD!==", KeyError::NotBase64),
            ("AAECAwQFBgcI\nCQoLDA0ODw==", KeyError::NotBase64),
            ("secret, in ä text", KeyError::NotBase64),
            (&"5a".repeat(24), KeyError::LooksLikeHex),
            (&"5A".repeat(32), KeyError::LooksLikeHex),
            (&"5a".repeat(33), KeyError::NotBase64),
            (&"5a".repeat(34), KeyError::WrongLength { len: 51 }),
        ];
        let hex = [
            ("", KeyError::WrongLength { len: 0 }),
            ("0001", KeyError::WrongLength { len: 2 }),
            ("000102030405060708090a0b0c0d0e0", KeyError::NotHex),
            ("000102030405060708090a0b0c0d0e0g", KeyError::NotHex),
            ("+00102030405060708090a0b0c0d0e0f", KeyError::NotHex),
            ("ää", KeyError::NotHex),
        ];
        let base64 = base64.map(|(text, error)| (text, SecretKey::from_base64(text), error));
        let hex = hex.map(|(text, error)| (text, SecretKey::from_hex(text), error));
        for (text, result, error) in base64.into_iter().chain(hex) {
            assert_eq!(result, Err(error), "{text:?}");
            assert!(text.is_empty() || !error.to_string().contains(text), "{error}");
        }
    }

    #[test]
    fn keys_with_one_different_byte_differ() {
        for size in SIZES {
            let key = SecretKey::from_bytes(&vec![0x5A; size.bytes()]).unwrap();
            assert_eq!(key, key.clone());
            for i in 0..size.bytes() {
                let mut bytes = key.expose_bytes().to_vec();
                bytes[i] ^= 1;
                let other = SecretKey::from_bytes(&bytes).unwrap();
                assert_ne!(key, other);
                assert_ne!(key.fingerprint(), other.fingerprint());
            }
        }
        // The short key is a prefix of the long one.
        let [short, long] = [16, 32].map(|len| SecretKey::from_bytes(&vec![1; len]).unwrap());
        assert_ne!(short, long);
        assert_ne!(long, short);
    }

    #[test]
    fn generated_keys_differ() {
        for size in SIZES {
            let [a, b] = [0; 2].map(|_| SecretKey::generate(size).unwrap());
            assert_eq!(a.size(), size);
            assert_ne!(a, b);
            assert_ne!(a.expose_bytes(), vec![0; size.bytes()]);
        }
    }

    #[test]
    fn debug_output_shows_the_fingerprint_only() {
        let key = SecretKey::from_bytes(b"sixteen letters!").unwrap();
        let expected = format!("SecretKey {{ fingerprint: {}, size: Bits128 }}", key.fingerprint());
        assert_eq!(format!("{key:?}"), expected);
    }

    #[test]
    fn an_erased_key_contains_zeros() {
        let mut key = SecretKey::from_bytes(&[9; 32]).unwrap();
        key.zeroize();
        assert_eq!(key.expose_bytes(), [0; 32]);
    }

    #[test]
    fn the_fingerprint_format_is_stable() {
        // Members with other versions name keys by the same text, so it must never change.
        let key = SecretKey::from_hex("000102030405060708090a0b0c0d0e0f").unwrap();
        let text = key.fingerprint().to_string();
        assert_eq!(text, "32cce6eaf8e997f4");
        assert_eq!(text.parse(), Ok(key.fingerprint()));
        assert_eq!(text.to_uppercase().parse(), Ok(key.fingerprint()));
        assert_eq!(Fingerprint::from_bytes(key.fingerprint().to_bytes()), key.fingerprint());
        assert_eq!(
            Fingerprint::from_bytes([0, 0, 0, 0, 0, 0, 0, 1]).to_string(),
            "0000000000000001"
        );
        for bad in
            ["", "1", "+123456789abcdef", "0123456789abcdeg", "0123456789abcdef0", "ääääääää"]
        {
            assert_eq!(bad.parse::<Fingerprint>(), Err(FingerprintParseError), "{bad}");
        }
    }
}
