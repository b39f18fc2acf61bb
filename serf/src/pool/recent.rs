//! Deduplicates recent events and queries.

use std::collections::BTreeMap;

/// The deduplication window, in Lamport times.
pub(crate) const TIMES: u64 = 512;
/// Caps the total size of stored items, above [`TIMES`] of the largest events that Serf allows.
/// Beyond it, the window shrinks.
const MAX_BYTES: usize = 8 << 20;
/// The largest item that is sure to be stored.
pub(crate) const MAX_ITEM_BYTES: usize = MAX_BYTES / 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Novelty {
    New,
    Known,
    /// The item predates our join, or is too old for us to tell whether it's a duplicate.
    Old,
    Full,
}

/// The events or queries seen in the last [`TIMES`] Lamport times.
#[derive(Debug)]
pub(crate) struct Recent<T> {
    times: BTreeMap<u64, Vec<T>>,
    bytes: usize,
    /// Items before this time are ignored.
    pub(crate) since: u64,
    /// Each time from this one on has an item that we should receive.
    pub(crate) expected_since: Option<u64>,
    /// The former `expected_since`, if our very first item skipped some times. Those may predate
    /// us, because our pool has merged with an older one.
    skipped_since: Option<u64>,
    /// How many expected times left the window without an item.
    missed: u64,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self {
            times: BTreeMap::new(),
            bytes: 0,
            since: 0,
            expected_since: None,
            skipped_since: None,
            missed: 0,
        }
    }
}

impl<T: PartialEq> Recent<T> {
    /// Stores an item if it's new. `now` is our clock after witnessing the item's `time`.
    pub(crate) fn add(
        &mut self,
        time: u64,
        now: u64,
        item: T,
        size: impl Fn(&T) -> usize,
    ) -> Novelty {
        if self.times.is_empty()
            && let Some(expected) = self.expected_since.filter(|expected| *expected < time)
        {
            self.skipped_since = Some(expected.max(self.since));
            self.expected_since = Some(time);
        }
        self.forget_before(now.saturating_sub(TIMES), &size);
        if time < self.since {
            return Novelty::Old;
        }
        if self.times.get(&time).is_some_and(|items| items.contains(&item)) {
            return Novelty::Known;
        }

        let len = size(&item);
        while self.bytes + len > MAX_BYTES {
            match self.times.first_key_value() {
                Some((&oldest, _)) if oldest < time => self.forget_before(oldest + 1, &size),
                _ => return Novelty::Full,
            }
        }
        self.bytes += len;
        self.times.entry(time).or_default().push(item);
        Novelty::New
    }

    fn forget_before(&mut self, end: u64, size: impl Fn(&T) -> usize) {
        let start = self.expected_since.map_or(end, |time| time.max(self.since)).min(end);
        let received = self.times.range(start..end).count() as u64;
        self.missed = self.missed.saturating_add(end - start - received);

        self.since = self.since.max(end);
        while let Some(first) = self.times.first_entry().filter(|first| *first.key() < end) {
            self.bytes -= first.remove().iter().map(&size).sum::<usize>();
        }
    }

    /// Notes an item that is still being gossiped. If it's too old, a burst skipped our first
    /// times.
    pub(crate) fn note_gossip(&mut self, time: u64) {
        if let Some(start) =
            self.skipped_since.take_if(|start| (*start..self.since).contains(&time))
        {
            let end = self.expected_since.replace(start).unwrap_or(start).min(self.since);
            self.missed = self.missed.saturating_add(end.saturating_sub(start));
        }
    }

    pub(crate) fn missed(&self) -> u64 {
        self.missed
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[T])> {
        self.times.iter().map(|(time, items)| (*time, items.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_new_once() {
        let mut recent = Recent::default();
        let mut add = |time, now, item| recent.add(time, now, item, |_| 1);
        assert_eq!(add(5, 6, "a"), Novelty::New);
        assert_eq!(add(5, 6, "a"), Novelty::Known);
        assert_eq!(add(5, 6, "b"), Novelty::New);
        assert_eq!(add(5, 600, "c"), Novelty::Old);
        assert_eq!(add(599, 600, "c"), Novelty::New);
        assert_eq!(recent.iter().collect::<Vec<_>>(), [(599, &["c"][..])]);
    }

    #[test]
    fn the_size_is_limited() {
        let mut recent = Recent::default();
        assert_eq!(recent.add(1, 2, 0, |_| MAX_BYTES), Novelty::New);
        assert_eq!(recent.add(1, 2, 1, |_| 1), Novelty::Full);
        assert_eq!(recent.add(2, 3, 1, |item| [MAX_BYTES, 1][*item]), Novelty::New);
        assert_eq!(recent.add(1, 3, 0, |_| MAX_BYTES), Novelty::Old);
    }

    #[test]
    fn expected_times_that_end_without_an_item_are_missed() {
        let mut recent = Recent { expected_since: Some(10), ..Recent::default() };
        for time in [3, 10, 12, 13 + TIMES, 11] {
            recent.add(time, time + 1, "a", |_| 1);
        }
        assert_eq!(recent.missed(), 2, "11 and 13");
    }
}
