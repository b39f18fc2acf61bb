//! The hello and the frames of the TCP transport. The first byte of an input selects the parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::{SEED_PIECES, prefixed, seed_corpus, split_pieces};
use memberlist_transport_tcp::fuzzing;

fn check(input: &[u8]) -> bool {
    match input {
        [0, hello @ ..] => fuzzing::check_hello(hello),
        [1, rest @ ..] => split_pieces(rest)
            .is_some_and(|(pieces, frames)| fuzzing::check_frames(frames, &pieces)),
        _ => false,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let frames = prefixed(&SEED_PIECES, vec![fuzzing::sample_frames()]);
    [prefixed(&[0], fuzzing::sample_hellos()), prefixed(&[1], frames)].concat()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
