//! LZW, compared with a slow and simple implementation, and streams that Go's decoder accepts.

use std::collections::HashMap;

use proptest::collection::vec;
use proptest::prelude::*;
use rand::{Rng, SeedableRng, rngs::StdRng};

use crate::wire::CompressionError;
use crate::wire::hashicorp::lzw::{Decoder, Encoder, decode};

const CLEAR: u16 = 256;
const END: u16 = 257;

/// Packs codes of the given widths, with the lowest bit first.
fn pack(codes: &[(u16, u32)]) -> Vec<u8> {
    let bits = codes.iter().flat_map(|&(code, width)| (0..width).map(move |bit| code >> bit & 1));
    let bits: Vec<_> = bits.collect();
    let byte = |bits: &[u16]| bits.iter().rev().fold(0, |byte, &bit| byte << 1 | bit as u8);
    bits.chunks(8).map(byte).collect()
}

fn plainly_encoded(content: &[u8]) -> Vec<u8> {
    pack(&plain_codes(content))
}

/// Encodes as Go does, with a map of strings as its table.
fn plain_codes(content: &[u8]) -> Vec<(u16, u32)> {
    let mut table: HashMap<Vec<u8>, u16> = HashMap::new();
    let (mut width, mut last, mut overflow) = (9, END, 512);
    let mut codes = vec![(CLEAR, 9)];
    let code = |table: &HashMap<Vec<u8>, u16>, text: &[u8]| match text {
        &[byte] => u16::from(byte),
        text => table[text],
    };
    let mut text: Vec<u8> = Vec::new();
    let mut emit = |text: &[u8], longer: Option<Vec<u8>>, table: &mut HashMap<Vec<u8>, u16>| {
        codes.push((code(table, text), width));
        last += 1;
        if last == overflow {
            width += 1;
            overflow *= 2;
        }
        if last == 4095 {
            codes.push((CLEAR, width));
            (width, last, overflow) = (9, END, 512);
            table.clear();
        } else if let Some(longer) = longer {
            table.insert(longer, last);
        }
        width
    };
    let mut end = 9;
    for &byte in content {
        let longer = [&text[..], &[byte]].concat();
        if text.is_empty() || table.contains_key(&longer) {
            text = longer;
        } else {
            emit(&text, Some(longer), &mut table);
            text = vec![byte];
        }
    }
    if !text.is_empty() {
        end = emit(&text, None, &mut table);
    }
    codes.push((END, end));
    codes
}

fn encoded(content: &[u8]) -> Vec<u8> {
    let mut out = b"kept".to_vec();
    Encoder::default().encode(content, &mut out);
    assert!(out.starts_with(b"kept"));
    out.split_off(4)
}

fn decoded(bytes: &[u8], limit: usize) -> Result<Vec<u8>, CompressionError> {
    let mut out = b"kept".to_vec();
    let done = decode(bytes, limit, &mut out);
    assert!(out.starts_with(b"kept"));
    let content = out.split_off(4);
    assert!(done.is_ok() || content.is_empty(), "what is refused leaves nothing");
    done.map(|()| content)
}

/// Returns bytes in which no pair of neighbours repeats. Each byte is then a code, and fills the
/// table.
fn no_pair_twice(len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len);
    // Each step visits all bytes in another order.
    'steps: for step in (1..=255_u8).step_by(2) {
        let mut byte = 0_u8;
        for _ in 0..255 {
            if bytes.len() == len {
                break 'steps;
            }
            bytes.push(byte);
            byte = byte.wrapping_add(step);
        }
    }
    bytes
}

fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(len as u64).fill_bytes(&mut bytes);
    bytes
}

/// Each side must decode the other's bytes, which are equal for short content.
fn compare(content: &[u8]) {
    let (ours, gos) = (encoded(content), plainly_encoded(content));
    if content.len() <= 2000 {
        assert_eq!(ours, gos, "{}", content.len());
    }
    for bytes in [ours, gos] {
        assert_eq!(decoded(&bytes, content.len()).as_deref(), Ok(content), "{}", content.len());
    }
}

#[test]
fn content_that_fills_the_table_is_decoded() {
    // The table is full after 3,838 codes, and again after as many.
    let (codes, noise) = (no_pair_twice(9000), noise(9000));
    for (content, lengths) in
        [(&codes, 3832..3844), (&codes, 7670..7682), (&noise, 3880..4020), (&noise, 7800..8000)]
    {
        let clears = |len: usize| {
            plain_codes(&content[..len]).iter().filter(|(code, _)| *code == CLEAR).count()
        };
        assert_eq!(clears(lengths.start) + 1, clears(lengths.end), "{lengths:?}");
        // Short ranges are checked in full, and long ones in steps.
        let step = if lengths.len() > 100 { 3 } else { 1 };
        lengths.step_by(step).for_each(|len| compare(&content[..len]));
    }
    (3800..9000).step_by(397).for_each(|len| compare(&noise[..len]));
}

#[test]
fn widths_change_where_go_changes_them() {
    let (codes, noise) = (no_pair_twice(2000), noise(2000));
    for len in (0..30).chain(240..270).chain(500..530).chain(760..775).chain(1785..1800) {
        for content in [&noise[..len], &codes[..len], &vec![7; len]] {
            compare(content);
        }
    }
}

#[test]
fn memory_is_used_again() {
    let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
    for len in [5000, 0, 1, 300, 9000] {
        let (content, mut bytes, mut again) = (noise(len), Vec::new(), Vec::new());
        encoder.encode(&content, &mut bytes);
        assert_eq!(bytes, encoded(&content));
        decoder.decode(&bytes, len, &mut again).unwrap();
        assert_eq!(again, content);
        // The table of the last stream must not be used for the next one.
        let stale = pack(&[(CLEAR, 9), (7, 9), (300, 9), (END, 9)]);
        let error = decoder.decode(&stale, 100, &mut again).unwrap_err();
        assert_eq!((error, again), (CompressionError::Malformed, content));
    }
}

#[test]
fn a_stream_is_read_as_go_reads_it() {
    let ok = |codes: &[(u16, u32)]| decoded(&pack(codes), 100).unwrap();
    // A clear code may be missing at the start, repeated, or in the middle.
    assert_eq!(ok(&[(97, 9), (98, 9), (END, 9)]), b"ab");
    assert_eq!(ok(&[(CLEAR, 9), (CLEAR, 9), (97, 9), (END, 9)]), b"a");
    assert_eq!(ok(&[(97, 9), (98, 9), (258, 9), (CLEAR, 9), (99, 9), (END, 9)]), b"ababc");
    assert_eq!(ok(&[(END, 9)]), b"");
    // Each code refers to the entry that it creates: a, aa, aaa.
    assert_eq!(ok(&[(97, 9), (258, 9), (259, 9), (END, 9)]), b"aaaaaa");
    // Bytes after the end code are ignored.
    let mut behind = pack(&[(97, 9), (END, 9)]);
    behind.extend([0xff; 9]);
    assert_eq!(decoded(&behind, 1).unwrap(), b"a");

    let malformed = |codes: &[(u16, u32)]| {
        assert_eq!(decoded(&pack(codes), 100), Err(CompressionError::Malformed), "{codes:?}");
    };
    malformed(&[]);
    malformed(&[(CLEAR, 9)]);
    malformed(&[(97, 9), (98, 9)]);
    // These codes have no entry yet. Right after a clear code, a code cannot refer to the entry
    // that it creates.
    malformed(&[(258, 9), (END, 9)]);
    malformed(&[(97, 9), (259, 9), (END, 9)]);
    malformed(&[(97, 9), (98, 9), (CLEAR, 9), (258, 9), (END, 9)]);
}

#[test]
fn a_stream_without_clear_codes_is_decoded() {
    // The table stays full, so all later codes have 12 bits.
    let content = noise(6000);
    let (mut codes, mut last, mut width) = (Vec::new(), usize::from(END), 9);
    for &byte in &content {
        codes.push((u16::from(byte), width));
        last = (last + 1).min(4095);
        width = 9 + [512, 1024, 2048].iter().filter(|&&step| last >= step).count() as u32;
    }
    codes.push((4095, width));
    codes.push((END, width));
    let bytes = decoded(&pack(&codes), 7000).unwrap();
    assert_eq!(bytes[..6000], content);
    // The last entry is the pair that filled the table.
    let at = 4095 - usize::from(END) - 1;
    assert_eq!(bytes[6000..], content[at..at + 2]);
}

#[test]
fn the_limit_holds_to_the_byte() {
    for content in [vec![0; 5000], noise(5000), no_pair_twice(5000)] {
        let bytes = encoded(&content);
        for limit in [0, 1, 4999] {
            let error = CompressionError::TooLarge { declared: limit + 1, limit };
            assert_eq!(decoded(&bytes, limit), Err(error));
        }
        assert_eq!(decoded(&bytes, 5000).map(|content| content.len()), Ok(5000));
    }
}

#[test]
fn a_bomb_costs_no_more_than_its_limit() {
    let bytes = encoded(&vec![0; 10_000_000]);
    let mut out = Vec::new();
    assert!(decode(&bytes, 65_507, &mut out).is_err());
    // One code expands to fewer than 4,096 bytes.
    assert!(out.capacity() <= 2 * (65_507 + 4096), "{}", out.capacity());
}

proptest! {
    #[test]
    fn compressed_bytes_can_be_decompressed(
        pieces in vec((vec(any::<u8>(), 1..40), 1usize..60), 0..20),
        few in any::<bool>(),
    ) {
        let bytes = pieces.iter().flat_map(|(piece, times)| piece.repeat(*times));
        let content: Vec<u8> = bytes.map(|byte| if few { byte & 3 } else { byte }).collect();
        compare(&content);
    }

    #[test]
    fn garbage_is_an_error_or_within_the_limit(bytes in vec(any::<u8>(), 0..3000)) {
        if let Ok(content) = decoded(&bytes, 10_000) {
            prop_assert!(content.len() <= 10_000);
        }
    }

    #[test]
    fn damaged_streams_are_read_without_panic(
        len in 0usize..6000,
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        cut: prop::sample::Index,
    ) {
        let mut bytes = encoded(&noise(len));
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        for bytes in [&bytes[..], &bytes[..cut.index(bytes.len())]] {
            if let Ok(content) = decoded(bytes, 10_000) {
                prop_assert!(content.len() <= 10_000);
            }
        }
    }
}
