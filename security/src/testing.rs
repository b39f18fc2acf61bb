//! Encryption with a fixed nonce, for tests that compare exact bytes.
//!
//! Don't use this in applications: reusing a nonce with the same key exposes the plaintext. This
//! module can change at any time.

use crate::cipher::{self, HEAD, SealError, Sealed, Version};
use crate::frame::{self, FRAME_HEAD};
use crate::keyring::Keyring;
use crate::label::Label;

/// Like [`seal`](crate::seal), but uses the given nonce.
///
/// # Errors
/// Returns [`SealError::NoRoom`].
pub fn seal_with_nonce(
    keyring: &Keyring,
    version: Version,
    nonce: &[u8; 12],
    aad: &[u8],
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    cipher::check_room(buffer, start, HEAD)?;
    cipher::seal_checked(keyring.snapshot().primary(), version, nonce, aad, buffer, start)
}

/// Like [`seal_frame`](crate::seal_frame), but uses the given nonce.
///
/// # Errors
/// Returns [`SealError::NoRoom`].
pub fn seal_frame_with_nonce(
    keyring: &Keyring,
    version: Version,
    nonce: &[u8; 12],
    label: &Label,
    buffer: &mut Vec<u8>,
    start: usize,
) -> Result<Sealed, SealError> {
    cipher::check_room(buffer, start, FRAME_HEAD)?;
    let ring = keyring.snapshot();
    let place = frame::FramePlace::First;
    frame::seal_frame_checked(ring.primary(), version, nonce, label, place, buffer, start)
}
