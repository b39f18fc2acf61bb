//! The hello and the key proof of the QUIC transport.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::seed_corpus;
use memberlist_transport_quic::fuzzing::{check_greeting, sample_greetings};

fuzz_target!(init: seed_corpus(sample_greetings(), check_greeting), |input: &[u8]| {
    check_greeting(input);
});
