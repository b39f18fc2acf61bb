//! LZW as in Go's `compress/lzw`: least significant bit first, 8-bit literals, and 9 to 12-bit
//! codes.
//!
//! weezl resets its table at other points than Go does, so the output differs from Go's above a few
//! kilobytes. Each side decodes the other's.
//!
//! The mutexes are never locked. They make weezl's state `Sync`, like the public types that hold
//! it.

use std::sync::{Mutex, PoisonError};

use weezl::{BitOrder, LzwStatus};

use crate::wire::compress::CompressionError;

const LITERAL_BITS: u8 = 8;

/// An LZW encoder that allocates its table on first use, and then reuses it.
#[derive(Default)]
pub struct Encoder(Mutex<Option<weezl::encode::Encoder>>);

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl Encoder {
    /// Appends the compressed `content` to `out`.
    pub fn encode(&mut self, content: &[u8], out: &mut Vec<u8>) {
        let new = || weezl::encode::Encoder::new(BitOrder::Lsb, LITERAL_BITS);
        let encoder =
            self.0.get_mut().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(new);
        encoder.into_vec(out).encode_all(content).status.expect("every byte is a valid literal");
        encoder.reset();
    }
}

/// An LZW decoder that reuses its table, since a packet may hold many small compressed messages.
#[derive(Default)]
pub struct Decoder(Mutex<Option<weezl::decode::Decoder>>);

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decoder").finish_non_exhaustive()
    }
}

impl Decoder {
    /// Appends the decompressed content to `out`. Bytes after the end code are ignored.
    ///
    /// # Errors
    /// Fails if the content exceeds `limit` bytes, or if the codes are invalid or have no end.
    /// `out` is then unchanged.
    pub fn decode(
        &mut self,
        mut compressed: &[u8],
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), CompressionError> {
        let new = || weezl::decode::Decoder::new(BitOrder::Lsb, LITERAL_BITS);
        let decoder =
            self.0.get_mut().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(new);
        let start = out.len();
        let mut chunk = [0; 4096];

        let result = loop {
            let step = decoder.decode_bytes(compressed, &mut chunk);
            compressed = &compressed[step.consumed_in..];
            if out.len() - start + step.consumed_out > limit {
                break Err(CompressionError::TooLarge { declared: limit.saturating_add(1), limit });
            }
            out.extend_from_slice(&chunk[..step.consumed_out]);
            match step.status {
                Ok(LzwStatus::Ok) => {}
                Ok(LzwStatus::Done) => break Ok(()),
                Ok(LzwStatus::NoProgress) | Err(_) => break Err(CompressionError::Malformed),
            }
        };

        decoder.reset();
        if result.is_err() {
            out.truncate(start);
        }
        result
    }
}

/// Same as [`Decoder::decode`], for a single piece of content.
///
/// # Errors
/// Fails like [`Decoder::decode`].
pub fn decode(compressed: &[u8], limit: usize, out: &mut Vec<u8>) -> Result<(), CompressionError> {
    Decoder::default().decode(compressed, limit, out)
}
