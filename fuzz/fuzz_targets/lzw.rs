//! LZW. Each input is both content for the encoder and codes for the decoder.

#![no_main]

use libfuzzer_sys::fuzz_target;
use memberlist_fuzz::seed_corpus;
use memberlist_protocol::wire::CompressionError;
use memberlist_protocol::wire::hashicorp::lzw::{Decoder, Encoder};

const LIMIT_BYTES: usize = 65_507;
/// Bytes that are in the output buffer before each call, and must stay there.
const EARLIER: &[u8] = b"earlier";

fn encode(content: &[u8]) -> Vec<u8> {
    let mut codes = Vec::new();
    Encoder::default().encode(content, &mut codes);
    codes
}

fn decode(decoder: &mut Decoder, codes: &[u8], limit: usize) -> Result<Vec<u8>, CompressionError> {
    let mut out = EARLIER.to_vec();
    let result = decoder.decode(codes, limit, &mut out);
    let content = out.strip_prefix(EARLIER).expect("the decoder only appends");
    assert!(content.len() <= if result.is_ok() { limit } else { 0 });
    result.map(|()| content.to_vec())
}

fn check(input: &[u8]) -> bool {
    let mut used = Decoder::default();
    assert_eq!(decode(&mut used, &encode(input), input.len()).as_deref(), Ok(input));

    let content = decode(&mut Decoder::default(), input, LIMIT_BYTES);
    assert_eq!(decode(&mut used, input, LIMIT_BYTES), content, "old table entries have no effect");
    let Ok(content) = content else { return false };
    if let Some(limit) = content.len().checked_sub(1) {
        assert!(matches!(decode(&mut used, input, limit), Err(CompressionError::TooLarge { .. })));
    }
    true
}

fn seeds() -> Vec<Vec<u8>> {
    // No pair of bytes repeats, so each byte adds a code. About 3,840 codes fill the table.
    let distinct_pairs: Vec<u8> =
        (0..2000u16).flat_map(|n| [128 + n / 128, n % 128]).map(|n| n as u8).collect();
    let contents = [b"".as_slice(), b"abababab to be or not to be", &[7; 2000], &distinct_pairs];
    contents.map(encode).into()
}

fuzz_target!(init: seed_corpus(seeds(), check), |input: &[u8]| {
    check(input);
});
