//! Parser invariants for the `multiplex` fuzz target and the property test below. This is not a
//! stable API.
//!
//! Each check panics on a violation, and otherwise returns whether the input parsed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::entry::{Entry, Head, Opening, PIECE_BYTES, Pieces, Start};
use crate::exchange::reliable::MessageId;

const MAX_SIZE: usize = 4 * PIECE_BYTES;

/// Checks that an opening survives a round trip.
pub fn check_opening(body: &[u8]) -> bool {
    let Ok(opening) = Opening::decode(body) else { return false };
    assert_eq!(Opening::decode(&opening.encode()), Ok(opening));
    true
}

/// Checks that every entry re-encodes to the same bytes, and that payload sizes are correct and
/// within the limit.
pub fn check_batch(bytes: &[u8]) -> bool {
    let mut batch = Bytes::copy_from_slice(bytes);
    let mut incomplete = BTreeMap::new();
    while !batch.is_empty() {
        let before = batch.clone();
        let Ok(entry) = Entry::read(&mut batch, MAX_SIZE) else { return false };
        let mut written = Vec::new();
        entry.write(&mut written);
        assert_eq!(written, before[..before.len() - batch.len()]);
        match entry {
            Entry::Start(Start { id, size, payload, .. }) => {
                assert!(size <= MAX_SIZE);
                assert_eq!(payload.map(|it| it.len()), (size <= PIECE_BYTES).then_some(size));
                // Small payloads can arrive as a piece too, if the server initially had no memory
                // for them.
                incomplete.insert(id, (size, Pieces::new(size)));
            }
            Entry::Piece(id, piece) => {
                let Some((size, pieces)) = incomplete.get_mut(&id) else { continue };
                let Ok(payload) = pieces.add(&piece) else { return false };
                if let Some(payload) = payload {
                    assert_eq!(payload.len(), *size);
                    incomplete.remove(&id);
                }
            }
            Entry::GoOn(_) | Entry::Done(_) | Entry::End(_) | Entry::Receipt(..) => {}
        }
    }
    true
}

/// Returns a valid opening.
pub fn sample_opening() -> Vec<u8> {
    b"\x03\x01a\x02bc\x0d\x0eAAAAABBBBB\0\0\0\x07".to_vec()
}

/// Returns a valid batch with every kind of entry.
pub fn sample_batch() -> Vec<u8> {
    let entries = [
        Entry::Start(Start::new(0, Head::Value(1000), &"small".into())),
        Entry::Start(Start {
            id: 1,
            head: Head::Value(1000),
            size: PIECE_BYTES + 1,
            payload: None,
        }),
        Entry::GoOn(0),
        Entry::Piece(0, "small".into()),
        Entry::Done(1),
        Entry::Start(Start::new(2, Head::Message(MessageId::from_bytes([7; 16])), &"note".into())),
        Entry::Receipt(2, 0),
        Entry::Start(Start::new(3, Head::Pull, &"pull".into())),
        Entry::End(4),
    ];
    let mut batch = Vec::new();
    for entry in entries {
        entry.write(&mut batch);
    }
    batch
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    proptest! {
        #[test]
        fn changed_samples_violate_no_property(changes: Vec<(Index, u8)>) {
            let check_changed = |mut bytes: Vec<u8>, check: fn(&[u8]) -> bool| {
                assert!(check(&bytes));
                for (at, byte) in &changes {
                    *at.get_mut(&mut bytes) = *byte;
                    check(&bytes);
                }
            };
            check_changed(sample_opening(), check_opening);
            check_changed(sample_batch(), check_batch);
        }
    }
}
