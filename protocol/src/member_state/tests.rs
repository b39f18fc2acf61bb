use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

type Model = BTreeMap<String, Vec<u8>>;

fn apply(state: &MemberState, batch: StateBatch) -> MemberState {
    state.with_batch(&batch).unwrap().unwrap_or_else(|| state.clone())
}

/// Returns the map of a reader after it has received the changes from `source`.
fn catch_up(reader: &MemberState, source: &MemberState) -> MemberState {
    if reader.version() >= source.version() {
        return reader.clone();
    }
    let (span, _) = source.changes_since(reader.version());
    reader.with_changes(span, &changed_entries(source, reader.version()))
}

fn changed_entries(state: &MemberState, since: u64) -> Vec<Entry<'_>> {
    state.changes_since(since).1.flat_map(crate::wire::member_state::entries).collect()
}

fn model(state: &MemberState) -> Model {
    state.iter().map(|(key, value)| (key.to_owned(), value.to_vec())).collect()
}

fn filled(keys: usize) -> MemberState {
    let batch = (0..keys).fold(StateBatch::new(), |batch, i| batch.set(format!("k{i}"), [7; 96]));
    apply(&MemberState::default(), batch)
}

#[test]
fn a_batch_without_effect_has_no_version() {
    let state = filled(3);
    let batch = StateBatch::new().set("k1", [7; 96]).delete("missing");
    assert_eq!(state.with_batch(&batch), Ok(None));
}

#[test]
fn each_limit_has_its_error() {
    let set = |key: &str, len| filled(1).with_batch(&StateBatch::new().set(key, vec![0; len]));
    assert_eq!(set("", 0), Err(StateError::KeyLength { len: 0 }));
    assert_eq!(set(&"k".repeat(256), 0), Err(StateError::KeyLength { len: 256 }));
    assert!(set(&"k".repeat(255), 65_536).is_ok());
    assert_eq!(set("k", 65_537), Err(StateError::ValueTooLarge { key: "k".into(), len: 65_537 }));
    let batch = ('a'..='p').fold(StateBatch::new(), |batch, key| batch.set(key, [0; 65_527]));
    let full = apply(&MemberState::default(), batch);
    assert_eq!(full.size(), MemberState::MAX_BYTES);
    let grown = full.with_batch(&StateBatch::new().set("a", [0; 65_528]));
    assert_eq!(grown, Err(StateError::MemberTooLarge { size: MemberState::MAX_BYTES + 1 }));
}

#[test]
fn a_change_copies_one_chunk() {
    let old = filled(2000);
    let new = apply(&old, StateBatch::new().delete("k1000"));
    assert_eq!(new.chunks.iter().filter(|chunk| !old.has_chunk(chunk)).count(), 1);
    assert_eq!(changed_entries(&new, 1).len(), 1);
}

#[test]
fn deleted_keys_use_bounded_memory_and_an_old_reader_gets_the_whole_map() {
    let reader = filled(10);
    let mut owner = apply(&reader, StateBatch::new().delete("k3"));
    for i in 0..1000 {
        owner = apply(&owner, StateBatch::new().set(format!("t{i}"), "x"));
        owner = apply(&owner, StateBatch::new().delete(format!("t{i}")));
        assert!(changed_entries(&owner, 0).len() < 120);
    }
    assert_eq!(owner.changes_since(reader.version()).0.since, 0);
    assert_eq!(catch_up(&reader, &owner), owner);
    assert!(!owner.contains_key("k3"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(32)
    })]

    /// Readers copy from the owner and from each other. Long keys make them remove deletions at
    /// different times.
    #[test]
    fn every_reader_has_a_version_of_the_owner(
        steps in prop::collection::vec(
            (prop::collection::vec((0..40_usize, prop::option::of(0..900_usize)), 0..5), 0..4_usize, 1..4_usize),
            1..80,
        ),
    ) {
        let mut maps = vec![MemberState::default(); 4];
        let mut versions = vec![Model::new()];
        for (changes, source, reader) in steps {
            let mut next = model(&maps[0]);
            let mut batch = StateBatch::new();
            for (key, len) in changes {
                let key = format!("{key}{}", "-".repeat(key * 6));
                batch = match len {
                    Some(len) => batch.set(&key, vec![1; len]),
                    None => batch.delete(&key),
                };
                next.remove(&key);
                next.extend(len.map(|len| (key, vec![1; len])));
            }
            maps[0] = apply(&maps[0], batch);
            if Some(&next) != versions.last() {
                versions.push(next);
            }
            prop_assert_eq!(maps[0].version() as usize, versions.len() - 1);

            let new = catch_up(&maps[reader], &maps[source]);
            let expected = &versions[new.version() as usize];
            prop_assert_eq!(&model(&new), expected);
            prop_assert_eq!(new.len(), expected.len());
            prop_assert!(expected.iter().all(|(key, value)| new.get(key) == Some(value)));
            let mut watched = model(&maps[reader]);
            watched.retain(|key, _| key.starts_with('1'));
            for (key, value) in new.changes_from(&maps[reader], "1") {
                prop_assert_ne!(watched.remove(key), value.map(<[u8]>::to_vec));
                watched.extend(value.map(|value| (key.to_owned(), value.to_vec())));
            }
            prop_assert!(watched.iter().eq(expected.iter().filter(|(key, _)| key.starts_with('1'))));
            maps[reader] = new;
        }
    }
}
