//! The native wire format. The first byte of an input selects the parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::{bodies, packets, prefixed, samples, seed_corpus, streams};
use memberlist_protocol::{Dialect, WireFormat};

/// A packet with a stamp and a nack. The fields of a stamp are private.
const STAMPED_PACKET: &[u8] = b"\x4d\x01\x00\x0d\x0eSENDRRECVR\0\0\0\x01\x04\x01\x07";

fn check(input: &[u8]) -> bool {
    match input {
        [0, packet @ ..] => packets::check(WireFormat::Native, packet),
        [1, stream @ ..] => streams::check(WireFormat::Native, stream),
        [2, body @ ..] => bodies::check_sync(body),
        [3, body @ ..] => bodies::check_keys(body),
        [4, body @ ..] => bodies::check_user_state(body),
        [5, field @ ..] => bodies::check_extensions(field),
        _ => false,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        prefixed(&[0], packets::seeds(Dialect::Native)),
        prefixed(&[0], vec![STAMPED_PACKET.to_vec()]),
        prefixed(&[1], streams::seeds(Dialect::Native)),
        prefixed(&[2], bodies::sync_seeds()),
        prefixed(&[3], bodies::key_seeds()),
        prefixed(&[4], bodies::user_state_seeds()),
        prefixed(&[5], vec![samples::EXTENSIONS.to_vec()]),
    ];
    seeds.concat()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
