//! An offer of keys, with the history in it.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist::key_fuzzing::{check_offer, sample_offer};
use memberlist_fuzz::seed_corpus;

fuzz_target!(init: seed_corpus(vec![sample_offer()], check_offer), |input: &[u8]| {
    check_offer(input);
});
