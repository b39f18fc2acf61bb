//! Checks and valid inputs that several fuzz targets share.
//!
//! A check panics if a property is violated. Otherwise it returns whether the parser has accepted
//! the bytes.

pub mod bodies;
pub mod packets;
pub mod samples;
pub mod streams;

use std::path::PathBuf;
use std::{env, fs};

/// The piece lengths of all seeds. See [`split_pieces`].
pub const SEED_PIECES: [u8; 4] = [0, 2, 40, 255];

/// Splits an input into the lengths of the pieces in which a stream arrives, and the stream.
///
/// Each of the first four bytes is a length less one. The lengths repeat until the stream ends.
pub fn split_pieces(input: &[u8]) -> Option<([usize; 4], &[u8])> {
    let (lengths, stream) = input.split_first_chunk()?;
    Some((lengths.map(|len| usize::from(len) + 1), stream))
}

/// Writes valid inputs into the corpus, which is the first directory among the arguments of
/// libFuzzer.
///
/// # Panics
/// Panics if `check` rejects a seed, since the fuzzer would then hardly reach that parser.
pub fn seed_corpus(seeds: Vec<Vec<u8>>, check: fn(&[u8]) -> bool) {
    let mut paths = env::args_os().skip(1).map(PathBuf::from);
    let Some(corpus) = paths.find(|path| path.is_dir()) else { return };
    for (number, seed) in seeds.iter().enumerate() {
        let path = corpus.join(format!("seed-{number}"));
        fs::write(&path, seed).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert!(check(seed), "the parser rejects {}", path.display());
    }
}

/// Puts the same bytes before each seed.
pub fn prefixed(prefix: &[u8], seeds: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    seeds.iter().map(|seed| [prefix, seed].concat()).collect()
}
