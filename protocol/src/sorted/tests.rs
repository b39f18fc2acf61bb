//! Compares the collections and the sort with those of the standard library.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Returns up to 60 entries with few different keys. Each value is the position of its entry.
fn random_entries(rng: &mut StdRng) -> Vec<(u8, usize)> {
    let len = rng.random_range(0..60);
    (0..len).map(|position| (rng.random_range(0..20), position)).collect()
}

#[test]
fn the_sort_is_stable() {
    for seed in 0..300 {
        let mut sorted = random_entries(&mut StdRng::seed_from_u64(seed));
        let mut model = sorted.clone();
        sort_by_key(&mut sorted, |(key, _)| *key);
        model.sort_by_key(|(key, _)| *key);
        assert_eq!(sorted, model);
    }
}

#[test]
fn a_map_behaves_like_a_btree() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let entries = random_entries(&mut rng);
        let mut map = SortedMap::from_iter(entries.clone());
        let mut model = BTreeMap::from_iter(entries);

        for (key, value) in random_entries(&mut rng) {
            match rng.random_range(0..4) {
                0 => assert_eq!(map.insert(key, value), model.insert(key, value)),
                1 => assert_eq!(map.remove(&key), model.remove(&key)),
                2 => assert_eq!(map.get_or_insert(key, value), model.entry(key).or_insert(value)),
                _ => assert_eq!(map.get(&key), model.get(&key)),
            }
            assert!(map.iter().eq(&model));
        }
    }
}

#[test]
fn a_set_behaves_like_a_btree() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut set = SortedSet::new();
        let mut model = BTreeSet::new();

        for (item, _) in random_entries(&mut rng) {
            match rng.random_range(0..4) {
                0 => assert_eq!(set.insert(item), model.insert(item)),
                1 => assert_eq!(set.remove(&item), model.remove(&item)),
                2 => assert_eq!(set.contains(&item), model.contains(&item)),
                _ => {
                    set.extend([item, item / 2, item]);
                    model.extend([item, item / 2, item]);
                }
            }
            assert!(set.iter().eq(&model));
        }
    }
}

#[test]
fn a_burst_leaves_no_large_allocation() {
    let mut items: Vec<_> = (0..10_000).collect();
    while items.pop().is_some() {
        shrink(&mut items);
    }
    assert!(items.capacity() <= 8);
}
