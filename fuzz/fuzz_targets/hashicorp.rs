//! The wire format of Go `memberlist`. The first byte of an input selects the parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::{packets, prefixed, seed_corpus, streams};
use memberlist_protocol::{Dialect, WireFormat};

fn check(input: &[u8]) -> bool {
    match input {
        [0, packet @ ..] => packets::check(WireFormat::Hashicorp, packet),
        [1, stream @ ..] => streams::check(WireFormat::Hashicorp, stream),
        _ => false,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let packets = prefixed(&[0], packets::seeds(Dialect::Hashicorp));
    let streams = prefixed(&[1], streams::seeds(Dialect::Hashicorp));
    [packets, streams].concat()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
