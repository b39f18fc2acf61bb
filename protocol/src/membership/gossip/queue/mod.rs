//! The transmit-limited queue (SWIM §4.1; Go `TransmitLimitedQueue`).
//!
//! Not everything fits in a packet, so the least-transmitted items go first, which favours new
//! updates. Ties go to the largest item, to fill packets well, and then to the newest. An item
//! appears at most once per packet and is removed after `limit` transmissions. Only the newest
//! update about each member is kept.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasher, Hash};

use foldhash::quality::SeedableRandomState;
use hashbrown::HashTable;
use slab::Slab;

use super::encoded::{Encoded, Part};
use crate::membership::growth;
use crate::wire::Dialect;

/// The capacity that an almost empty queue may keep without shrinking.
const KEPT_PLACES: usize = 64;

/// Sorts items by fewest transmissions, then largest, then newest. Counts and lengths saturate.
type Rank = (u16, Reverse<u16>, Reverse<u64>);

fn rank(transmits: u32, len: usize, id: u64) -> Rank {
    let transmits = u16::try_from(transmits).unwrap_or(u16::MAX);
    let len = u16::try_from(len).unwrap_or(u16::MAX);
    (transmits, Reverse(len), Reverse(id))
}

/// An entry in the send order. It caches the item's rank, so that binary searches avoid a cache
/// miss per item.
#[derive(Clone, Copy, Debug)]
struct Place {
    transmits: u16,
    len: Reverse<u16>,
    slot: u32,
    id: Reverse<u64>,
}

impl Place {
    fn rank(&self) -> Rank {
        (self.transmits, self.len, self.id)
    }
}

/// Which queued items a new item replaces.
pub enum Relation<K> {
    /// The item replaces the queued item with the same name. Members that catch up on a broadcast
    /// also skip its earlier values.
    Named(K),
    /// The item replaces no other item, and no other item replaces it.
    Unique,
    /// The item replaces each queued `Invalidating` item for which this function returns `true`.
    Invalidating(Invalidates),
}

/// A function that gets the bytes of a queued item. It returns whether the new item replaces the
/// queued one.
pub type Invalidates = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

impl<K: fmt::Debug> fmt::Debug for Relation<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(name) => write!(f, "Named({name:?})"),
            Self::Unique => f.write_str("Unique"),
            Self::Invalidating(_) => f.write_str("Invalidating"),
        }
    }
}

/// The space that a packet has for items of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    /// The wire format of the packet.
    pub dialect: Dialect,
    /// The bytes that each item needs besides its own length.
    pub overhead: usize,
    /// The bytes for all items together.
    pub budget: usize,
}

#[derive(Debug)]
struct Item<K, T> {
    encoded: Encoded,
    relation: Relation<K>,
    transmits: u32,
    id: u64,
    tag: T,
}

impl<K, T> Item<K, T> {
    fn rank(&self) -> Rank {
        rank(self.transmits, self.encoded.len(), self.id)
    }

    fn name(&self) -> Option<&K> {
        if let Relation::Named(name) = &self.relation { Some(name) } else { None }
    }
}

/// A queue of encoded items.
///
/// `K` is the type of an item's name. `T` is a tag, which the queue returns when the item leaves
/// the queue: after its last transmission, or because it was replaced or dropped.
///
/// The queue grows large during a join burst, with one update per new member. To keep changes
/// cheap, items stay in fixed slots of `items`, which `order` and `names` refer to.
#[derive(Debug)]
pub struct BroadcastQueue<K, T> {
    items: Slab<Item<K, T>>,
    /// Sorted by [`Rank`]. Most changes happen near the front, or where the unsent items end.
    order: VecDeque<Place>,
    /// The slots of named items, hashed by name.
    names: HashTable<u32>,
    hasher: SeedableRandomState,
    next_id: u64,
    bytes: usize,
    /// The count and total size of items that haven't been sent yet.
    fresh: (usize, usize),
    /// Slots to put back into `order` once the current packet is complete.
    again: Vec<u32>,
}

impl<K: Clone + Eq + Hash, T> Default for BroadcastQueue<K, T> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<K: Clone + Eq + Hash, T> BroadcastQueue<K, T> {
    /// Creates an empty queue. `seed` determines the hashes of the names.
    pub fn new(seed: u64) -> Self {
        Self {
            items: Slab::new(),
            order: VecDeque::new(),
            names: HashTable::new(),
            hasher: SeedableRandomState::with_seed(seed, foldhash::SharedSeed::global_fixed()),
            next_id: 0,
            bytes: 0,
            fresh: (0, 0),
            again: Vec::new(),
        }
    }

    /// Returns the number of waiting items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the encoded bytes of all waiting items.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the count and total bytes of unsent items.
    pub(crate) fn fresh(&self) -> (usize, usize) {
        self.fresh
    }

    /// Returns the items in the order in which they would be taken.
    pub fn iter(&self) -> impl Iterator<Item = (&Encoded, &T)> {
        self.in_order().map(|item| (&item.encoded, &item.tag))
    }

    fn in_order(&self) -> impl Iterator<Item = &Item<K, T>> {
        self.order.iter().map(|place| &self.items[place.slot as usize])
    }

    /// Returns the tags of all items, in no particular order.
    pub fn tags_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.items.iter_mut().map(|(_, item)| &mut item.tag)
    }

    pub(crate) fn sent_tags_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.items.iter_mut().filter(|(_, item)| item.transmits > 0).map(|(_, item)| &mut item.tag)
    }

    /// Adds an item. `replaced` is called with the tag of each item that the new one replaces.
    pub fn push(
        &mut self,
        encoded: Encoded,
        relation: Relation<K>,
        tag: T,
        mut replaced: impl FnMut(T),
    ) {
        match &relation {
            Relation::Named(name) => {
                if let Some(old) = self.remove_named(name) {
                    replaced(old);
                }
            }
            Relation::Unique => {}
            Relation::Invalidating(invalidates) => {
                let is_stale = |item: &Item<K, T>| {
                    matches!(item.relation, Relation::Invalidating(_))
                        && invalidates(item.encoded.any())
                };
                for tag in self.remove_all(is_stale) {
                    replaced(tag);
                }
            }
        }

        self.next_id += 1;
        self.bytes += encoded.len();
        self.fresh = (self.fresh.0 + 1, self.fresh.1 + encoded.len());
        if self.items.len() == self.items.capacity() {
            self.items.reserve_exact(growth(self.items.len()));
            self.order.reserve_exact(growth(self.items.len()));
        }
        let item = Item { encoded, relation, transmits: 0, id: self.next_id, tag };
        let at = self.items.insert(item) as u32;
        self.put_in_order(at);
        self.note_name(at);
    }

    fn before(&self, rank: Rank) -> usize {
        self.order.partition_point(|place| place.rank() < rank)
    }

    fn put_in_order(&mut self, at: u32) {
        let rank = self.items[at as usize].rank();
        let (transmits, len, id) = rank;
        self.order.insert(self.before(rank), Place { transmits, len, slot: at, id });
    }

    fn note_name(&mut self, at: u32) {
        let items = &self.items;
        let hasher = &self.hasher;
        // The table only holds named items, so the fallback is unreachable.
        let hash = |&at: &u32| items[at as usize].name().map_or(0, |name| hasher.hash_one(name));
        if items[at as usize].name().is_some() {
            self.names.insert_unique(hash(&at), at, hash);
        }
    }

    pub(super) fn index_of<Q: Eq + Hash + ?Sized>(&self, name: &Q) -> Option<u32>
    where
        K: Borrow<Q>,
    {
        let is_it = |&at: &u32| self.items[at as usize].name().map(K::borrow) == Some(name);
        self.names.find(self.hasher.hash_one(name), is_it).copied()
    }

    pub(crate) fn tag_mut(&mut self, name: &K) -> Option<&mut T> {
        let at = self.index_of(name)?;
        Some(&mut self.items[at as usize].tag)
    }

    /// Removes the item with that name, and returns its tag.
    pub fn remove_named<Q: Eq + Hash + ?Sized>(&mut self, name: &Q) -> Option<T>
    where
        K: Borrow<Q>,
    {
        let at = self.index_of(name)?;
        self.order.remove(self.before(self.items[at as usize].rank()));
        Some(self.finish(at))
    }

    /// Drops items until `max` remain. Items with the most transmissions are dropped first, then
    /// the smallest and oldest ones.
    pub fn prune(&mut self, max: usize, mut dropped: impl FnMut(T)) {
        while self.items.len() > max {
            let Some(last) = self.order.pop_back() else {
                return;
            };
            dropped(self.finish(last.slot));
        }
    }

    pub(crate) fn remove_oldest(&mut self) -> Option<T> {
        let (at, _) = self.order.iter().enumerate().min_by_key(|(_, place)| place.id.0)?;
        let place = self.order.remove(at)?;
        Some(self.finish(place.slot))
    }

    /// Removes the item that would be sent last, among those whose tag `matches`.
    pub(crate) fn remove_last(&mut self, matches: impl Fn(&T) -> bool) -> Option<T> {
        let at = self.order.iter().rposition(|it| matches(&self.items[it.slot as usize].tag))?;
        let place = self.order.remove(at)?;
        Some(self.finish(place.slot))
    }

    /// Drops the items for which `unwanted` returns `true`. Returns their number.
    pub fn remove_if(
        &mut self,
        unwanted: impl Fn(&Relation<K>, &Encoded) -> bool,
        mut dropped: impl FnMut(T),
    ) -> usize {
        let removed = self.remove_all(|item| unwanted(&item.relation, &item.encoded));
        let count = removed.len();
        for tag in removed {
            dropped(tag);
        }
        count
    }

    /// Like [`remove_if`](Self::remove_if), but selects the items by their tags too.
    pub(crate) fn remove_tagged(&mut self, unwanted: impl Fn(&Encoded, &T) -> bool) -> usize {
        self.remove_all(|item| unwanted(&item.encoded, &item.tag)).len()
    }

    /// Removes the matching items, and returns their tags in send order.
    fn remove_all(&mut self, unwanted: impl Fn(&Item<K, T>) -> bool) -> Vec<T> {
        let items = &self.items;
        let mut stale = Vec::new();
        self.order.retain(|place| {
            let stays = !unwanted(&items[place.slot as usize]);
            if !stays {
                stale.push(place.slot);
            }
            stays
        });
        stale.into_iter().map(|at| self.finish(at)).collect()
    }

    /// Frees memory that the waiting items do not need.
    pub fn release_memory(&mut self) {
        self.items.shrink_to_fit();
        self.order.shrink_to_fit();
        self.again.shrink_to_fit();
        let items = &self.items;
        let hasher = &self.hasher;
        let hash = |&at: &u32| items[at as usize].name().map_or(0, |name| hasher.hash_one(name));
        self.names.shrink_to_fit(hash);
    }

    /// Returns whether an item has fewer than `below` transmissions, and a tag that `wanted`
    /// accepts.
    pub fn has_fresh(&self, below: u32, mut wanted: impl FnMut(&T) -> bool) -> bool {
        let mut fresh = self.in_order().take_while(|item| item.transmits < below);
        fresh.any(|item| wanted(&item.tag))
    }

    /// Takes items for one packet. Returns the number of bytes that they use.
    ///
    /// - Only items with fewer than `below` transmissions, and with a tag that `wanted` accepts,
    ///   are taken.
    /// - `limit` returns after how many transmissions the item leaves the queue, or `None` if this
    ///   transmission does not count.
    /// - `take` gets the message and the tag. It returns whether the message fitted.
    /// - `finished` gets the tags of items that leave the queue after their last transmission.
    pub fn take(
        &mut self,
        Space { dialect, overhead, budget }: Space,
        (below, wanted): (u32, impl Fn(&T) -> bool),
        limit: impl Fn(&Encoded) -> Option<u32>,
        mut take: impl FnMut(Part<'_>, &T) -> bool,
        mut finished: impl FnMut(T),
    ) -> usize {
        let mut used = 0;
        let mut next = 0;
        while let Some(free) = budget.checked_sub(used + overhead).filter(|free| *free > 0) {
            let Some(&Place { slot: at, .. }) = self.order.get(next) else {
                break;
            };
            let item = &self.items[at as usize];
            // Items are sorted by transmissions, so none of the rest qualify either.
            if item.transmits >= below {
                break;
            }
            if item.encoded.len() > free {
                // Skip to the next item that fits or has more transmissions. Ranks saturate for
                // huge items, so always advance by at least one.
                next = self.before(rank(item.transmits, free, u64::MAX)).max(next + 1);
                continue;
            }

            next += 1;
            // Not every item exists in both formats. Forwarded broadcasts are native only.
            let Some(part) = item.encoded.get(dialect) else { continue };
            if !wanted(&item.tag) {
                continue;
            }
            if !take(part, &item.tag) {
                break;
            }
            used += item.encoded.len_in(dialect) + overhead;

            // Hold the item out of `order` until the packet is complete, so that we don't take it
            // twice.
            if let Some(limit) = limit(&item.encoded) {
                next -= 1;
                self.order.remove(next);
                self.transmitted(at, limit, &mut finished);
            }
        }

        let mut again = std::mem::take(&mut self.again);
        for at in again.drain(..) {
            self.put_in_order(at);
        }
        self.again = again;

        if self.items.capacity() > 4 * self.items.len() + KEPT_PLACES {
            // Release memory after a burst now, since the queue may never drain completely.
            self.items.shrink_to_fit();
            self.order.shrink_to_fit();
        }
        used
    }

    /// Passes unsent items that match `wanted` to `take`, oldest first, until they have `budget`
    /// bytes.
    ///
    /// `take` may change an item, and returns how many transmissions that counts as. The item
    /// leaves the queue if that reaches `limit`.
    pub(crate) fn take_fresh(
        &mut self,
        budget: usize,
        wanted: impl Fn(&Encoded) -> bool,
        limit: u32,
        mut take: impl FnMut(&mut Encoded, &mut T) -> u32,
    ) {
        let items = &self.items;
        let fresh = self.order.iter().take_while(|place| place.transmits == 0);
        let mut chosen: Vec<u32> = (fresh.map(|place| place.slot))
            .filter(|&at| wanted(&items[at as usize].encoded))
            .collect();
        chosen.sort_unstable_by_key(|&at| items[at as usize].id);

        let mut used = 0;
        for at in chosen {
            if used >= budget {
                return;
            }
            self.order.remove(self.before(self.items[at as usize].rank()));
            let item = &mut self.items[at as usize];
            let old_len = item.encoded.len();
            let times = take(&mut item.encoded, &mut item.tag);
            used += item.encoded.len();
            self.bytes = self.bytes + item.encoded.len() - old_len;
            self.fresh.1 = self.fresh.1 + item.encoded.len() - old_len;

            self.count_transmissions(at, times);
            if self.items[at as usize].transmits >= limit {
                self.finish(at);
            } else {
                self.put_in_order(at);
            }
        }
    }

    pub(crate) fn check_invariants(&self) -> usize {
        assert!(self.order.iter().map(Place::rank).eq(self.in_order().map(Item::rank)));
        assert!(self.order.len() == self.len() && self.order.iter().is_sorted_by_key(Place::rank));
        assert_eq!(self.names.len(), self.in_order().filter_map(Item::name).count());

        let len = |item: &Item<K, T>| item.encoded.len();
        let fresh = || self.in_order().filter(|item| item.transmits == 0);
        assert_eq!(self.bytes, self.in_order().map(len).sum::<usize>());
        assert_eq!(self.fresh, (fresh().count(), fresh().map(len).sum()));
        self.len()
    }

    fn count_transmissions(&mut self, at: u32, times: u32) {
        let item = &mut self.items[at as usize];
        if item.transmits == 0 && times > 0 {
            self.fresh = (self.fresh.0 - 1, self.fresh.1 - item.encoded.len());
        }
        item.transmits += times;
    }

    /// Counts a transmission of an item taken out of `order`. Unless it has reached `limit`, it
    /// goes back in once the packet is complete.
    fn transmitted(&mut self, at: u32, limit: u32, finished: &mut impl FnMut(T)) {
        self.count_transmissions(at, 1);
        if self.items[at as usize].transmits >= limit {
            return finished(self.finish(at));
        }
        self.again.push(at);
    }

    /// Frees an item that has already been removed from `order`, and returns its tag.
    fn finish(&mut self, at: u32) -> T {
        let item = self.items.remove(at as usize);
        self.bytes -= item.encoded.len();
        if item.transmits == 0 {
            self.fresh = (self.fresh.0 - 1, self.fresh.1 - item.encoded.len());
        }
        if let Relation::Named(name) = &item.relation {
            let found = self.names.find_entry(self.hasher.hash_one(name), |&other| other == at);
            // This always succeeds, since `push` indexes every named item.
            if let Ok(entry) = found {
                entry.remove();
            }
        }
        item.tag
    }
}

#[cfg(test)]
mod tests;
