//! The payloads of all benchmarks. Constant bytes would measure how fast LZ4 removes them.
//!
//! `tests/go-peer/payload.go` is the same in Go.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The minimum size of a corpus. Small payloads from a smaller one would repeat so soon that the
/// processor's caches and branch predictor could learn them.
const MIN_CORPUS_BYTES: usize = 8 << 20;

/// Advances Knuth's MMIX generator. Only the upper bits of its state are random.
fn advance(state: &mut u64) -> u64 {
    *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    *state
}

/// Returns incompressible bytes, which differ for each seed.
pub fn random_bytes(len: usize, mut seed: u64) -> Vec<u8> {
    (0..len).map(|_| (advance(&mut seed) >> 56) as u8).collect()
}

/// Data that is generated up front, so that a timed loop gets its payloads for free.
///
/// The data is leaked, so don't use a corpus while you measure memory.
#[derive(Debug)]
pub struct Corpus {
    data: &'static [u8],
    position: AtomicUsize,
}

impl Corpus {
    /// Generates incompressible data for payloads of up to `max_len` bytes.
    pub fn random(max_len: usize) -> Self {
        Self::new(random_bytes(Self::size(max_len), 0))
    }

    /// Generates JSON records for payloads of up to `max_len` bytes. Payloads can start and end
    /// within a record.
    pub fn json(max_len: usize) -> Self {
        let mut state = 0;
        let mut below = |limit: u64| (advance(&mut state) >> 32) % limit;
        let mut data = Vec::new();
        while data.len() < Self::size(max_len) {
            let record = format!(
                r#"{{"order":{},"customer":"customer-{}","trace":"{:08x}{:08x}","state":"{}","cents":{}}},"#,
                below(100_000_000),
                below(100_000),
                below(1 << 32),
                below(1 << 32),
                ["open", "paid", "shipped"][below(3) as usize],
                below(100_000),
            );
            data.extend_from_slice(record.as_bytes());
        }
        Self::new(data)
    }

    fn size(max_len: usize) -> usize {
        MIN_CORPUS_BYTES + 2 * max_len
    }

    fn new(data: Vec<u8>) -> Self {
        Self { data: data.leak(), position: AtomicUsize::new(0) }
    }

    /// Returns the next payload, which differs from the previous ones.
    pub fn payload(&self, len: usize) -> &'static [u8] {
        // The extra byte shifts the payloads of each pass through the data.
        let start = self.position.fetch_add(len + 1, Ordering::Relaxed) % (self.data.len() - len);
        &self.data[start..start + len]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn payloads_differ_across_several_passes_through_the_corpus() {
        const LEN: usize = 1 << 20;
        let corpus = Corpus::random(LEN);
        let starts: HashSet<_> = (0..50).map(|_| &corpus.payload(LEN)[..16]).collect();
        assert_eq!(starts.len(), 50);
    }
}
