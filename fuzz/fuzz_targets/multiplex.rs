//! The opening and the batches of a multiplexed stream. The first byte of an input selects the
//! parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist::fuzzing;
use memberlist_fuzz::{prefixed, seed_corpus};

fn check(input: &[u8]) -> bool {
    match input {
        [0, opening @ ..] => fuzzing::check_opening(opening),
        [1, batch @ ..] => fuzzing::check_batch(batch),
        _ => false,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let openings = prefixed(&[0], vec![fuzzing::sample_opening()]);
    [openings, prefixed(&[1], vec![fuzzing::sample_batch()])].concat()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
