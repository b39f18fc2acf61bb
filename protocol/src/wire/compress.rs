//! Compresses whole packets and stream frame bodies, using LZ4's raw block format.
//!
//! Compressed content is `length | block`, where `length` is the decompressed size in LEB128. We
//! only compress content of at least [`MIN_BYTES`], and only if it shrinks. A reader never
//! allocates more than its limit, or than the block could expand to.

use super::native::{length_bytes, take_length};
use crate::config::Config;

const MIN_BYTES: usize = 256;
/// The highest compression ratio that an LZ4 block can achieve.
const MAX_RATIO: usize = 255;

/// What a node compresses, in either wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Compression {
    /// Nothing.
    #[default]
    Off,
    /// Only content without application data, so that its encrypted length reveals none.
    ProtocolOnly,
    /// Everything.
    All,
}

impl Compression {
    /// Returns the choice for a node. `is_encrypted` says whether its keys or transport encrypt.
    pub fn of(config: &Config, is_encrypted: bool) -> Self {
        if !config.compression {
            Self::Off
        } else if is_encrypted && !config.compress_application_data {
            Self::ProtocolOnly
        } else {
            Self::All
        }
    }

    pub(super) fn covers(self, has_application_data: bool) -> bool {
        self == Self::All || (self == Self::ProtocolOnly && !has_application_data)
    }
}

/// Why compressed content was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompressionError {
    /// The content exceeds its limit.
    #[error("the content has {declared} bytes; the limit is {limit}")]
    TooLarge {
        /// The announced length in bytes.
        declared: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The content is invalid.
    #[error("the content is malformed")]
    Malformed,
    /// This node was built without compression.
    #[error("this node was built without the cargo feature `compression`")]
    Unsupported,
}

/// An LZ4 compressor that reuses its buffers.
#[derive(Default)]
pub(crate) struct Compressor {
    #[cfg(feature = "compression")]
    table: Option<lz4_flex::block::CompressTable>,
    block: Vec<u8>,
}

impl std::fmt::Debug for Compressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Compressor").field("kept_bytes", &self.block.capacity()).finish()
    }
}

impl Compressor {
    /// Compresses `buf[from..]` in place if that makes it shorter, and returns whether it did.
    pub(super) fn compress(&mut self, buf: &mut Vec<u8>, from: usize) -> bool {
        let content = &buf[from..];
        if content.len() < MIN_BYTES {
            return false;
        }
        let Ok(declared) = u32::try_from(content.len()) else { return false };
        let (length, used) = length_bytes(declared);
        let len = self.block(content);
        if len == 0 || used + len >= content.len() {
            return false;
        }
        buf.truncate(from);
        buf.extend_from_slice(&length[..used]);
        buf.extend_from_slice(&self.block[..len]);
        true
    }

    /// Compresses into `self.block`, and returns the block's length, or 0 on failure.
    #[cfg(feature = "compression")]
    fn block(&mut self, content: &[u8]) -> usize {
        use lz4_flex::block::{CompressTable, compress_into_with_table, get_maximum_output_size};
        let most = get_maximum_output_size(content.len());
        if self.block.len() < most {
            self.block.resize(most, 0);
        }
        let table = self.table.get_or_insert_with(CompressTable::small);
        compress_into_with_table(content, &mut self.block, table).unwrap_or(0)
    }

    #[cfg(not(feature = "compression"))]
    fn block(&mut self, _: &[u8]) -> usize {
        0
    }
}

pub(super) fn decompress(
    mut compressed: &[u8],
    limit: usize,
    out: &mut Vec<u8>,
) -> Result<(), CompressionError> {
    let declared = take_length(&mut compressed).map_err(|_| CompressionError::Malformed)?;
    if declared > limit {
        return Err(CompressionError::TooLarge { declared, limit });
    }
    // Reject impossible lengths, so that a tiny input can't make us allocate a lot.
    if declared > compressed.len().saturating_mul(MAX_RATIO) {
        return Err(CompressionError::Malformed);
    }
    let start = out.len();
    out.resize(start + declared, 0);
    let done = unblock(compressed, &mut out[start..]);
    if done != Ok(declared) {
        out.truncate(start);
        return Err(done.err().unwrap_or(CompressionError::Malformed));
    }
    Ok(())
}

#[cfg(feature = "compression")]
fn unblock(block: &[u8], content: &mut [u8]) -> Result<usize, CompressionError> {
    lz4_flex::block::decompress_into(block, content).map_err(|_| CompressionError::Malformed)
}

#[cfg(not(feature = "compression"))]
fn unblock(_: &[u8], _: &mut [u8]) -> Result<usize, CompressionError> {
    Err(CompressionError::Unsupported)
}

#[cfg(all(test, feature = "compression"))]
mod tests {
    use proptest::prelude::*;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn compressed(content: &[u8]) -> Option<Vec<u8>> {
        let mut buf = content.to_vec();
        Compressor::default().compress(&mut buf, 0).then_some(buf)
    }

    fn content(compressed: &[u8], limit: usize) -> Result<Vec<u8>, CompressionError> {
        let mut out = b"kept".to_vec();
        decompress(compressed, limit, &mut out)?;
        assert!(out.starts_with(b"kept"));
        Ok(out.split_off(4))
    }

    #[test]
    fn content_is_compressed_only_if_it_becomes_shorter() {
        assert_eq!(compressed(&[7; MIN_BYTES - 1]), None);
        assert!(compressed(&[7; MIN_BYTES]).unwrap().len() < 20);
        let mut noise = [0; 2000];
        rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut noise);
        assert_eq!(compressed(&noise), None);
    }

    #[test]
    fn memory_is_limited_by_the_limit_and_the_input() {
        let bomb = compressed(&vec![0; 1 << 20]).unwrap();
        assert_eq!(content(&bomb, 1 << 20).unwrap().len(), 1 << 20);
        let limit = (1 << 20) - 1;
        assert_eq!(
            content(&bomb, limit),
            Err(CompressionError::TooLarge { declared: 1 << 20, limit })
        );
        // Two bytes declare 16 MiB.
        let mut lie = Vec::new();
        lie.extend_from_slice(&length_bytes(16 << 20).0[..4]);
        lie.extend_from_slice(&[0, 0]);
        assert_eq!(content(&lie, usize::MAX), Err(CompressionError::Malformed));
    }

    #[test]
    fn a_false_length_is_malformed() {
        let good = compressed(&[7; 300]).unwrap();
        for wrong in [299_u32, 301, 0] {
            let mut bad = length_bytes(wrong).0[..length_bytes(wrong).1].to_vec();
            bad.extend_from_slice(&good[2..]);
            assert_eq!(content(&bad, 1000), Err(CompressionError::Malformed), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn compressed_content_can_be_decompressed(piece in prop::collection::vec(any::<u8>(), 1..50), times in 1_usize..100) {
            let original = piece.repeat(times);
            if let Some(compressed) = compressed(&original) {
                prop_assert!(compressed.len() < original.len());
                prop_assert_eq!(content(&compressed, original.len()), Ok(original));
            }
        }

        #[test]
        fn garbage_is_an_error_or_within_the_limit(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(content) = content(&bytes, 1000) {
                prop_assert!(content.len() <= 1000);
            }
        }
    }
}
