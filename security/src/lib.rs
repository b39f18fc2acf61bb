//! Keys, encryption and labels of a cluster: the outer layers of packets and streams.
//!
//! This crate works on bytes and keys. It uses no sockets and does not depend on the protocol's
//! messages.
//!
//! - [`SecretKey`] is a key, and [`Fingerprint`] its public name. [`Keyring`] has the installed
//!   keys, and [`KeyringFile`] stores them.
//! - [`seal`] and [`open`] encrypt and decrypt packets. [`seal_frame`], [`FrameHeader`] and
//!   [`open_frame`] do the same for streams.
//! - [`Label`] and [`LabelReader`] mark packets and streams with the name of their cluster.
//!
//! Labels, packets, the keyring file and frames with [`FramePlace::First`] are compatible with
//! HashiCorp's Go memberlist. Frames with another place are not, since the place is authenticated.
//! `memberlist` uses them for all frames of a stream except the first one of the side that opened
//! it.
//!
//! # Bytes
//!
//! ```text
//! packet   [f4 | len u8 | label]  message
//! stream   [f4 | len u8 | label]  0a | length u32 big-endian | message  ...
//! message  version u8 | nonce 12 | ciphertext | tag 16
//! ```
//!
//! The cipher is AES in Galois/counter mode. The length of the key selects AES-128, AES-192 or
//! AES-256. The label's header exists only if a label is configured. On a stream, only the dialling
//! side sends it.
//!
//! A content of n bytes makes a message of n + 29 bytes in version 1. Version 0 adds 1 to 16 bytes
//! of padding, up to a multiple of 16.
//!
//! # Guarantees and limits
//!
//! If a message opens, a holder of one of the keys has sealed it, and its content is unchanged. The
//! associated data is authenticated too: the label of a packet; the header, label and place of a
//! frame.
//!
//! - **Sender**: not authenticated. All members share the keys, so each one can impersonate any
//!   other.
//! - **Time**: not authenticated. A captured message opens again while its key is installed. The
//!   protocol above must tolerate repeated messages.
//! - **Version byte**: not authenticated. This is harmless while version 0 is refused, which is the
//!   default. Go peers of protocol version 1 need version 0. If it is accepted, an attacker can
//!   truncate a captured version 1 message whose content consists of whole blocks and ends like
//!   padding.
//! - **Label and length** are not secret.
//!
//! # When to replace a key
//!
//! A nonce is 96 bits of SipHash-1-3 over the system time and the message's first 2,048 bytes,
//! under a fresh random key. This construction is the library's own. The nonces are pseudorandom,
//! so one key is safe for 2^32 messages of all members together.
//!
//! - [`KeyInfo::sealed`] counts the messages of this process. [`Sealed::nonce_warning`] reports
//!   once that the count has reached [`NONCE_WARNING`].
//! - Replace the key then, and continue to seal until that is done. Members that stop sending would
//!   do more harm.
//! - The keys of that hash come from generators in memory, which a `fork` or a restored snapshot of
//!   a virtual machine copies. A nonce then repeats if both the time and those bytes repeat.
//!
//! # Example
//!
//! ```
//! use memberlist_security::{HEAD, KeySize, Keyring, Label, SecretKey, Version, open, seal};
//!
//! let keyring = Keyring::new(SecretKey::generate(KeySize::Bits256)?);
//! let label = Label::new("dc1-prod")?;
//!
//! // Reserve room for the headers. The content behind it is sealed in place.
//! let start = label.header_len() + HEAD;
//! let mut packet = vec![0; start];
//! packet.extend_from_slice(b"ping");
//! let sealed = seal(&keyring, Version::V1, label.as_bytes(), &mut packet, start)?;
//! if let Some(fingerprint) = sealed.nonce_warning {
//!     eprintln!("key {fingerprint} has sealed 2^31 messages; rotate keys");
//! }
//! label.write_header(&mut packet);
//!
//! // The receiving side:
//! let message = label.check_mut(&mut packet, false)?;
//! let content = open(&keyring, label.as_bytes(), message, false)?;
//! assert_eq!(content, b"ping");
//!
//! // Rotation: install the new key on all members, activate it on all members, then remove the old one.
//! let old = keyring.primary();
//! let new = SecretKey::generate(KeySize::Bits256)?;
//! let name = new.fingerprint();
//! keyring.install(new)?;
//! keyring.activate(&name)?;
//! keyring.remove(&old)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(missing_debug_implementations)]

#[cfg(feature = "encryption")]
mod aes;
#[cfg(feature = "encryption")]
mod cipher;
#[doc(hidden)]
pub mod durable;
#[cfg(feature = "encryption")]
mod file;
#[cfg(feature = "encryption")]
mod frame;
#[cfg(feature = "encryption")]
mod key;
#[cfg(feature = "encryption")]
mod keyring;
mod label;
#[cfg(feature = "encryption")]
mod nonce;
#[cfg(feature = "encryption")]
#[doc(hidden)]
pub mod testing;

#[cfg(feature = "encryption")]
pub use cipher::{
    HEAD, OpenError, SealError, Sealed, TAG, V0_MAX_OVERHEAD, V1_OVERHEAD, Version, open, seal,
};
#[cfg(feature = "encryption")]
pub use file::{KeyringFile, KeyringFileError};
#[cfg(feature = "encryption")]
pub use frame::{
    DEFAULT_MAX_FRAME_BYTES, FRAME_HEAD, FRAME_HEADER, FRAME_MAX_OVERHEAD, FRAME_TYPE, FrameError,
    FrameHeader, FramePlace, frame_nonce, open_frame, open_frame_at, seal_frame, seal_frame_at,
};
#[cfg(feature = "encryption")]
pub use key::{Fingerprint, FingerprintParseError, KeyError, KeySize, RandomnessError, SecretKey};
#[cfg(feature = "encryption")]
pub use keyring::{KeyInfo, Keyring, KeyringError, MAX_KEYS, NONCE_WARNING};
pub use label::{
    LABEL_TYPE, Label, LabelError, LabelReader, LabelStep, LabelTooLong, MAX_LABEL_BYTES,
    ReceivedLabel,
};
