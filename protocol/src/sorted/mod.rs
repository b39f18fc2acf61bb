//! Ordered collections and sorts that compile to little code.
//!
//! Each pair of key and value types costs a `BTreeMap` about 14 kB of machine code, and each call
//! of `sort_by` about 9 kB. `collect` into a B-tree has such a call too. Every application would
//! compile all of these copies.
//!
//! [`SortedMap`] and [`SortedSet`] have the order of a B-tree, but an insertion or a removal moves
//! all later entries. Use them for collections that are small or built in one go, and use a B-tree
//! wherever a caller or a peer can keep adding entries.

mod map;
mod set;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeMap;

pub use self::map::SortedMap;
pub use self::set::SortedSet;

/// Sorts like `slice::sort_by`, so equal items keep their order.
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    for (a, b) in sorting_swaps(items.len(), &|a, b| compare(&items[a], &items[b])) {
        items.swap(a, b);
    }
}

/// Sorts like `slice::sort_by_key`, so items with equal keys keep their order.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |a, b| key(a).cmp(&key(b)));
}

/// Collects entries into a B-tree, without the sort that `collect` compiles.
pub fn collect_btree<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

/// Returns the swaps that sort a slice of this length. `compare` takes two positions.
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    // `sources[place]` is the position of the item that belongs at `place`.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));

    // Each cycle of that permutation passes its first item on, until the item reaches its place.
    let mut swaps = Vec::new();
    for first in 0..len {
        let mut place = first;
        while sources[place] != first {
            let source = std::mem::replace(&mut sources[place], place);
            swaps.push((place, source));
            place = source;
        }
        sources[place] = place;
    }
    swaps
}

/// Frees the memory of removed items, so that a burst does not enlarge an idle node.
fn shrink<T>(items: &mut Vec<T>) {
    const KEPT_CAPACITY: usize = 8;
    if items.capacity() > KEPT_CAPACITY.max(4 * items.len()) {
        items.shrink_to(KEPT_CAPACITY.max(2 * items.len()));
    }
}
