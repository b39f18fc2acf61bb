//! Compact map storage that can be read without a lock.
//!
//! Entries are kept wire-encoded in immutable chunks of about 4 KiB, with only a few bytes of
//! overhead each. A write copies one chunk, so readers can hold on to earlier versions.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::wire::member_state::{self, Entry, Field};

/// A modified chunk larger than this is split into equal parts.
const MAX_BYTES: usize = 4096;
/// A modified chunk smaller than this is merged with the next one.
const MIN_BYTES: usize = MAX_BYTES / 4;
/// The per-entry overhead in bytes, counted in addition to the key and value.
const ENTRY_BYTES: usize = 8;

#[derive(Default)]
pub(super) struct Chunk {
    bytes: Box<[u8]>,
    /// `oldest` and `newest` bound the entries' versions.
    oldest: u64,
    newest: u64,
    /// Excludes deleted keys.
    pub(super) keys: usize,
    pub(super) live_bytes: usize,
    pub(super) deleted_bytes: usize,
}

impl Chunk {
    fn new(entries: &[Entry<'_>]) -> Arc<Self> {
        let mut chunk = Self { oldest: u64::MAX, ..Self::default() };
        let mut bytes = Vec::with_capacity(entries.iter().map(Entry::encoded_len).sum());
        for entry in entries {
            entry.write(&mut bytes);
            chunk.oldest = chunk.oldest.min(entry.version);
            chunk.newest = chunk.newest.max(entry.version);
            chunk.keys += usize::from(entry.value.is_some());
            match entry.value {
                Some(_) => chunk.live_bytes += size(entry),
                None => chunk.deleted_bytes += size(entry),
            }
        }
        Arc::new(Self { bytes: bytes.into(), ..chunk })
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        member_state::entries(&self.bytes)
    }

    /// Returns the encoded entries newer than `since`. If that is all of them, the chunk is
    /// returned whole, without parsing.
    pub(super) fn changes_since(&self, since: u64) -> impl Iterator<Item = &[u8]> {
        let whole = (since < self.oldest).then_some(&*self.bytes);
        let mixed = if (self.oldest..self.newest).contains(&since) { &*self.bytes } else { &[] };
        whole.into_iter().chain(member_state::entries_since(mixed, since))
    }

    pub(super) fn first_key(&self) -> &str {
        self.entries().next().map_or("", |entry| entry.key)
    }
}

fn size(entry: &Entry<'_>) -> usize {
    entry.key.len() + entry.value.map_or(0, <[u8]>::len) + ENTRY_BYTES
}

/// Inserts or replaces `entries`, which must be sorted by key. Unchanged chunks are shared.
pub(super) fn merge(chunks: &[Arc<Chunk>], mut entries: &[Entry<'_>]) -> Arc<[Arc<Chunk>]> {
    let mut merged = Vec::with_capacity(chunks.len() + 1);
    let mut pending = Vec::new();
    for (index, chunk) in chunks.iter().enumerate() {
        let count = match chunks.get(index + 1).filter(|_| !entries.is_empty()) {
            Some(next) => entries.partition_point(|entry| entry.key < next.first_key()),
            None => entries.len(),
        };
        if count == 0 && pending.is_empty() {
            merged.push(Arc::clone(chunk));
            continue;
        }
        let (changed, later) = entries.split_at(count);
        entries = later;
        let pairs = pair(chunk.entries(), changed.iter().copied(), |entry| entry.key);
        pending.extend(pairs.filter_map(|(old, new)| new.or(old)));
        if pending.iter().map(size).sum::<usize>() >= MIN_BYTES {
            split(&std::mem::take(&mut pending), &mut merged);
        }
    }
    pending.extend(entries);
    split(&pending, &mut merged);
    merged.into()
}

fn split(entries: &[Entry<'_>], chunks: &mut Vec<Arc<Chunk>>) {
    let total: usize = entries.iter().map(size).sum();
    let wanted = total / total.div_ceil(MAX_BYTES).max(1);
    let mut bytes = 0;
    let is_last = |entry: &Entry<'_>| {
        bytes += size(entry);
        let is_full = bytes >= wanted;
        if is_full {
            bytes = 0;
        }
        is_full
    };
    chunks.extend(entries.split_inclusive(is_last).map(Chunk::new));
}

/// Merges two sorted iterators, yielding each key's item from either or both.
pub(super) fn pair<'a, T: Copy>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
    key: impl Fn(T) -> &'a str,
) -> impl Iterator<Item = (Option<T>, Option<T>)> {
    let mut one = one.peekable();
    let mut other = other.peekable();
    std::iter::from_fn(move || {
        let order = match (one.peek(), other.peek()) {
            (Some(a), Some(b)) => key(*a).cmp(key(*b)),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return None,
        };
        Some((one.next_if(|_| order.is_le()), other.next_if(|_| order.is_ge())))
    })
}
