//! Tests of the entries and their order. `tests/tests/it/request_load.rs` tests whole nodes.

use bytes::Bytes;

use super::entry::{Entry, Opening, PIECE_BYTES, Pieces, Start};
use super::outbox::Outbox;
use crate::stream::channel::duplex::MAX_BATCH_BYTES;

const MAX_SIZE: usize = 1 << 20;

fn entries(batch: Vec<u8>) -> Vec<Entry> {
    let mut batch = Bytes::from(batch);
    let next = || (!batch.is_empty()).then(|| Entry::read(&mut batch, MAX_SIZE).unwrap());
    std::iter::from_fn(next).collect()
}

#[test]
fn entries_have_the_documented_bytes_and_truncated_ones_are_errors() {
    let cases: [(Entry, &[u8]); 5] = [
        (Entry::Start(Start::new(7, 258, &"hi".into())), b"\x01\x07\0\0\0\x02\x01\0\0\x02\0\0\0hi"),
        (Entry::Piece(7, "hi".into()), b"\x02\x07\0\0\0\x02\0\0\0hi"),
        (Entry::GoOn(7), b"\x03\x07\0\0\0"),
        (Entry::Done(7), b"\x04\x07\0\0\0"),
        (Entry::End(7), b"\x05\x07\0\0\0"),
    ];
    for (entry, bytes) in cases {
        let mut written = Vec::new();
        entry.write(&mut written);
        assert_eq!(written, bytes);
        assert_eq!(entries(written), [entry]);
        for len in 0..bytes.len() {
            assert!(Entry::read(&mut Bytes::from_static(&bytes[..len]), MAX_SIZE).is_err());
        }
    }
}

#[test]
fn an_opening_has_the_documented_bytes() {
    let opening = Opening { is_extra: true, from: "a".parse().unwrap(), to: "bc".parse().unwrap() };
    let body = opening.encode();
    assert_eq!(&body[..], b"\x01\x01a\x02bc");
    assert_eq!(Opening::decode(&body).unwrap(), opening);
    assert!((0..body.len()).all(|len| Opening::decode(&body[..len]).is_err()));
}

#[test]
fn sizes_above_the_limit_and_pieces_of_a_wrong_length_are_errors() {
    let mut batch = Vec::new();
    Entry::Start(Start { id: 0, value: 0, size: MAX_SIZE + 1, payload: None }).write(&mut batch);
    assert!(Entry::read(&mut batch.into(), MAX_SIZE).is_err());
    assert!(Pieces::new(PIECE_BYTES + 1).add(b"short").is_err());
    assert!(Pieces::new(1).add(b"long").is_err());
}

#[test]
fn small_payloads_and_a_large_one_share_each_batch() {
    let mut outbox = Outbox::default();
    outbox.send_in_pieces(0, vec![7; MAX_SIZE].into());
    for id in 1..=4 {
        outbox.start(Start::new(id, 0, &vec![7; PIECE_BYTES - 20].into()));
    }
    let mut complete = Vec::new();
    let batch = outbox.next_batch(|id| complete.push(id));
    assert!(batch.len() <= MAX_BATCH_BYTES);
    assert_eq!(complete, [1, 2]);
    assert!(matches!(entries(batch)[..], [Entry::Start(_), Entry::Start(_), Entry::Piece(0, _)]));
}
