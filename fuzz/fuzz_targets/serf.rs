//! The messages, tags, coordinates and query filters of Serf.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::seed_corpus;
use memberlist_serf::wire::fuzzing::{check, samples};

fuzz_target!(init: seed_corpus(samples(), check), |input: &[u8]| {
    check(input);
});
