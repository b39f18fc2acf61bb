//! Keys, encryption and labels for a cluster's packets and streams.
//!
//! This crate works purely on bytes and keys, independently of sockets and protocol messages.
//!
//! - [`SecretKey`] is a key, identified publicly by its [`Fingerprint`]. [`Keyring`] holds the
//!   installed keys, and [`KeyringFile`] persists them.
//! - [`seal`] and [`open`] encrypt and decrypt packets. [`seal_frame`], [`FrameHeader`] and
//!   [`open_frame`] do the same for streams.
//! - [`Label`] and [`LabelReader`] mark packets and streams with the name of their cluster.
//!
//! Labels, packets, the keyring file and [`FramePlace::First`] frames are compatible with
//! HashiCorp's Go memberlist. Other frames aren't, because their place is authenticated.
//! `memberlist` uses those for everything on a stream after the dialling side's first frame.
//!
//! The cipher comes from the `aes-gcm` crate. The `aws-lc-rs` feature uses that library instead,
//! which is faster for large messages but needs a C compiler. Both produce the same bytes.
//!
//! # Bytes
//!
//! ```text
//! packet   [f4 | len u8 | label]  message
//! stream   [f4 | len u8 | label]  0a | length u32 big-endian | message  ...
//! message  version u8 | nonce 12 | ciphertext | tag 16
//! ```
//!
//! The cipher is AES-GCM, and the key length selects AES-128, AES-192 or AES-256. The label header
//! is present only if a label is configured, and on streams only the dialling side sends it.
//!
//! In version 1, n bytes of plaintext encrypt to n + 29 bytes. Version 0 adds 1 to 16 bytes of
//! padding to reach a multiple of 16.
//!
//! # Guarantees and limits
//!
//! A message that decrypts successfully was encrypted by a key holder, and hasn't been modified.
//! This also covers the associated data: a packet's label, or a frame's header, label and place.
//!
//! - **Sender**: not authenticated. All members share the keys, so each one can impersonate any
//!   other.
//! - **Time**: not authenticated. A captured message can be replayed while its key is installed, so
//!   the protocol above must tolerate duplicates.
//! - **Version byte**: not authenticated. This is harmless as long as version 0 is rejected, which
//!   is the default. If you accept it for Go peers on protocol version 1, an attacker can truncate
//!   a captured version 1 message whose plaintext is block-aligned and ends in valid padding.
//! - **Label and length** are not secret.
//!
//! # When to replace a key
//!
//! A key is safe for 2^32 messages across the whole cluster, because nonces are pseudorandom. Each
//! is 96 bits of SipHash-1-3 over the system time and the message's first 2,048 bytes, under a
//! fresh random key. This construction is specific to this library.
//!
//! - [`KeyInfo::sealed`] counts the messages of this process. [`Sealed::nonce_warning`] reports
//!   once that the count has reached [`NONCE_WARNING`].
//! - Rotate the key at that point, but keep encrypting in the meantime, because going silent would
//!   do more harm.
//! - The hash keys come from in-memory generators, which a `fork` or a restored VM snapshot
//!   duplicates. A nonce then repeats if both the time and those bytes do.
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
