//! Sealing with a chosen nonce, for tests that compare bytes.
//!
//! Not for applications: a nonce that is used twice with one key reveals the contents. This module
//! can change at any time.

use crate::cipher::{self, HEAD, SealError, Sealed, Version};
use crate::frame::{self, FRAME_HEAD};
use crate::keyring::Keyring;
use crate::label::Label;

/// Works like [`seal`](crate::seal), with this nonce.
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

/// Works like [`seal_frame`](crate::seal_frame), with this nonce.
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
