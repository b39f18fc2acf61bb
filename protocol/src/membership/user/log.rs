//! Keeps recent broadcasts, and tracks how far this node has each origin's.
//!
//! Invariant: for every number up to a run's `through`, the application has had the broadcast, its
//! replacement, or the state of a node for which this held. Only `seen` decides on duplicates.
//!
//! This node's own broadcasts have their own [`Shelf`], so that members can get a broadcast from
//! its origin however much the others send.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;

use crate::message::{Broadcast, BroadcastKind, NameHash};
use crate::node::NodeId;
use crate::wire::catch_up::{Head, MAX_ITEMS, RunKey};

pub(crate) const MAX_AGE: Duration = Duration::from_secs(300);
/// How long we show the head of a run that has ended, so that members can find their gaps in it.
pub(super) const ENDED_AGE: Duration = Duration::from_secs(3600);
/// The shelves for the other members' broadcasts, and for our own.
pub(super) const OTHERS: usize = 0;
pub(super) const OWN: usize = 1;
/// The limit of each shelf.
const MAX_BYTES: usize = 4 << 20;
/// The memory that an entry takes in addition to its payload.
const ENTRY_BYTES: usize = 192;
/// How often we look for runs that have ended.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// All nodes must compute the same value.
pub(crate) fn run_key(origin: &str, epoch: u32) -> RunKey {
    SipHasher13::new_with_keys(epoch.into(), 0).hash(origin.as_bytes()).to_le_bytes()
}

/// Returns the time `age` before `now`, or `now` if the platform can't represent it.
pub(super) fn ago(age: Duration, now: Instant) -> Instant {
    now.checked_sub(age).unwrap_or(now)
}

pub(super) fn name_hash(name: &str) -> NameHash {
    let [low @ .., _, _, _] = run_key(name, 0);
    low
}

#[derive(Debug)]
pub(super) struct Entry {
    /// When the origin sent it, by our clock.
    pub(super) sent_at: Instant,
    pub(super) arrived_at: Instant,
    pub(super) kind: BroadcastKind,
    shelf: usize,
    /// `None` once it's replaced, or has made room for newer ones.
    pub(super) payload: Option<Box<[u8]>>,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.payload.as_ref().map_or(0, |payload| payload.len())
    }
}

/// Broadcasts that a log can't supply, so that the application's state must stand in for them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    pub(super) last: u64,
    /// Since when the application has had all of them.
    pub(super) since: Instant,
}

impl Gap {
    pub(super) fn and(self, other: Option<Self>) -> Self {
        let other = other.unwrap_or(self);
        Self { last: self.last.max(other.last), since: self.since.max(other.since) }
    }
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) origin: NodeId,
    pub(super) epoch: u32,
    through: u64,
    /// Higher numbers may still be on their way to other members in packets.
    settled: u64,
    pub(super) gap: Option<Gap>,
    /// When the head last had news.
    pub(super) news_at: Instant,
    /// When we last saw that its process was a member.
    seen_at: Instant,
}

impl Run {
    /// Returns the number through which we have every broadcast, and other members should too.
    pub(super) fn head(&self) -> u64 {
        self.through.min(self.settled)
    }
}

/// Entries that share a byte limit.
#[derive(Debug, Default)]
struct Shelf {
    /// In the order of their arrival.
    order: VecDeque<(RunKey, u64)>,
    /// How many entries at the front of `order` have settled.
    settled: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) runs: BTreeMap<RunKey, Run>,
    /// The runs by their `news_at`.
    news: BTreeSet<(Instant, RunKey)>,
    entries: BTreeMap<(RunKey, u64), Entry>,
    shelves: [Shelf; 2],
    /// The current entry for each name of each origin.
    named: HashMap<(NodeId, NameHash), (RunKey, u64)>,
    swept_at: Option<Instant>,
}

impl Log {
    pub(super) fn through(&self, run: RunKey) -> u64 {
        self.runs.get(&run).map_or(0, |run| run.through)
    }

    pub(super) fn head(&self, run: RunKey) -> Head {
        Head { run, through: self.runs.get(&run).map_or(0, Run::head) }
    }

    /// Returns the heads that have had news within `age`, newest first.
    pub(super) fn recent_heads(&self, age: Duration, now: Instant) -> impl Iterator<Item = Head> {
        self.recent_runs(age, now).map(|run| self.head(run)).filter(|head| head.through > 0)
    }

    pub(super) fn recent_runs(&self, age: Duration, now: Instant) -> impl Iterator<Item = RunKey> {
        self.news.iter().rev().take_while(move |(at, _)| now - *at < age).map(|(_, run)| *run)
    }

    pub(super) fn entries(
        &self,
        run: RunKey,
        numbers: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, &Entry)> {
        let entries = self.entries.range((run, *numbers.start())..=(run, *numbers.end()));
        entries.map(|((_, sequence), entry)| (*sequence, entry))
    }

    /// Returns whether at least `count` entries have arrived within `age`.
    pub(super) fn has_recent(&self, count: usize, age: Duration, now: Instant) -> bool {
        let newest = self.shelves.iter().flat_map(|shelf| shelf.order.iter().rev().take(count));
        newest.filter(|id| now < self.entries[*id].arrived_at + age).count() >= count
    }

    /// Adds a run if it's new, and returns its key. Returns `None` if there are too many.
    pub(super) fn open(&mut self, origin: &NodeId, epoch: u32, news_at: Instant) -> Option<RunKey> {
        let key = run_key(origin, epoch);
        if !self.runs.contains_key(&key) {
            // Nothing proves who sent a broadcast, and a pull must be able to list all runs.
            if self.runs.len() >= MAX_ITEMS {
                return None;
            }
            let (origin, seen_at) = (origin.clone(), news_at);
            let run = Run { origin, epoch, through: 0, settled: 0, gap: None, news_at, seen_at };
            self.runs.insert(key, run);
            self.news.insert((news_at, key));
        }
        Some(key)
    }

    /// Adds a broadcast unless we have had it. Returns `false` if we have its replacement.
    pub(super) fn insert(
        &mut self,
        (origin, shelf): (&NodeId, usize),
        &Broadcast { epoch, sequence, kind, payload, .. }: &Broadcast<'_>,
        sent_at: Instant,
        now: Instant,
    ) -> bool {
        let Some(run) = self.open(origin, epoch, now) else { return true };
        let id = (run, sequence);
        let name =
            if let BroadcastKind::Named(name) = kind { Some((origin.clone(), name)) } else { None };
        let rival = name.as_ref().and_then(|name| self.named.get(name)).copied();
        // A restart begins the numbers again, so compare the times across runs.
        let is_current = rival.is_none_or(|rival| match self.entries.get(&rival) {
            Some(entry) if rival.0 != run => entry.sent_at <= sent_at,
            _ => rival.1 <= sequence,
        });
        if sequence <= self.through(run) || self.entries.contains_key(&id) {
            return is_current;
        }

        if is_current && let Some(name) = name {
            self.named.insert(name, id);
            if let Some(rival) = rival.and_then(|rival| self.entries.get_mut(&rival)) {
                self.shelves[rival.shelf].bytes -= rival.payload.take().map_or(0, |it| it.len());
            }
        }
        let payload = is_current.then(|| payload.into());
        let entry = Entry { sent_at, arrived_at: now, kind, shelf, payload };
        self.shelves[shelf].bytes += entry.bytes();
        self.shelves[shelf].order.push_back(id);
        self.entries.insert(id, entry);

        self.advance(run, 0);
        self.trim(shelf, now);
        is_current
    }

    /// Raises `through` to at least `to`, and past the entries that follow without a gap.
    fn advance(&mut self, key: RunKey, to: u64) {
        let Some(run) = self.runs.get_mut(&key) else { return };
        run.through = run.through.max(to);
        while run.through < u64::MAX && self.entries.contains_key(&(key, run.through + 1)) {
            run.through += 1;
        }
    }

    /// Takes over a peer's head. The application must have what `gap` stands for.
    pub(super) fn adopt(&mut self, Head { run: key, through }: Head, gap: Option<Gap>) {
        let Some(run) = self.runs.get_mut(&key) else { return };
        run.settled = run.settled.max(through);
        if let Some(gap) = gap {
            run.gap = Some(gap.and(run.gap));
            self.settle((key, through), gap.since);
        }
        self.advance(key, through);
    }

    /// Lets the run's head include this number.
    pub(super) fn settle(&mut self, (key, sequence): (RunKey, u64), at: Instant) {
        let Some(run) = self.runs.get_mut(&key) else { return };
        run.settled = run.settled.max(sequence);
        if run.news_at < at {
            self.news.remove(&(run.news_at, key));
            self.news.insert((at, key));
            run.news_at = at;
        }
    }

    /// Settles the entries that we have had for `delay`.
    pub(super) fn settle_older(&mut self, delay: Duration, now: Instant) {
        for shelf in [OTHERS, OWN] {
            while let Some(&id) = self.shelves[shelf].order.get(self.shelves[shelf].settled)
                && self.entries[&id].arrived_at + delay <= now
            {
                self.settle(id, self.entries[&id].arrived_at + delay);
                self.shelves[shelf].settled += 1;
            }
        }
    }

    /// Drops a shelf's oldest entries while they exceed a limit.
    fn trim(&mut self, at: usize, now: Instant) {
        while let Some(&id) = self.shelves[at].order.front() {
            let shelf = &mut self.shelves[at];
            let Some(entry) = self.entries.get_mut(&id) else { return };
            let Some(run) = self.runs.get_mut(&id.0) else { return };
            let arrived_at = entry.arrived_at;
            if shelf.bytes <= MAX_BYTES && now < arrived_at + MAX_AGE {
                return;
            }
            shelf.order.pop_front();
            shelf.settled = shelf.settled.saturating_sub(1);
            shelf.bytes -= entry.bytes();

            // A replaced entry leaves no gap, because its replacement stands in for it.
            let has_payload = entry.payload.take().is_some();
            if has_payload {
                run.gap = Some(Gap { last: id.1, since: arrived_at }.and(run.gap));
                if let BroadcastKind::Named(name) = entry.kind {
                    self.named.remove(&(run.origin.clone(), name));
                }
            }
            if has_payload && id.1 > run.through && now < arrived_at + MAX_AGE {
                // Remember the number a while longer, or it would become a gap once the missing
                // one before it arrives.
                shelf.bytes += ENTRY_BYTES;
                shelf.order.push_back(id);
            } else {
                self.entries.remove(&id);
            }
            self.settle(id, arrived_at);
        }
    }

    /// Makes everything older by a time that our clock hasn't counted.
    pub(super) fn age(&mut self, by: Duration) {
        for entry in self.entries.values_mut() {
            (entry.sent_at, entry.arrived_at) = (ago(by, entry.sent_at), ago(by, entry.arrived_at));
        }
        for run in self.runs.values_mut() {
            run.news_at = ago(by, run.news_at);
            run.gap = run.gap.map(|gap| Gap { since: ago(by, gap.since), ..gap });
        }
        self.news = self.runs.iter().map(|(key, run)| (run.news_at, *key)).collect();
    }

    pub(super) fn check_invariants(&self) -> usize {
        for Shelf { order, settled, bytes } in &self.shelves {
            assert_eq!(*bytes, order.iter().map(|id| self.entries[id].bytes()).sum::<usize>());
            assert!(*bytes <= MAX_BYTES && *settled <= order.len());
        }
        assert_eq!(self.entries.len(), self.shelves.iter().map(|it| it.order.len()).sum::<usize>());

        assert_eq!(self.news.len(), self.runs.len());
        for (&key, run) in &self.runs {
            assert!(self.news.contains(&(run.news_at, key)));
            let next = run.through.checked_add(1);
            assert!(next.is_none_or(|next| !self.entries.contains_key(&(key, next))));
        }
        for ((_, name), id) in &self.named {
            let current = self.entries.get(id).filter(|entry| entry.payload.is_some());
            assert_eq!(current.map(|entry| entry.kind), Some(BroadcastKind::Named(*name)));
        }
        self.entries.len() + self.runs.len()
    }

    /// Drops old entries, and runs that have ended.
    ///
    /// We keep such a run for twice as long as we serve it. Otherwise a member that drops it a
    /// little later would report it as missed.
    pub(super) fn expire(&mut self, is_running: impl Fn(&Run) -> bool, now: Instant) {
        self.trim(OTHERS, now);
        self.trim(OWN, now);
        if self.swept_at.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return;
        }
        self.swept_at = Some(now);

        let has_entries = |key| self.entries.range((key, 0)..=(key, u64::MAX)).next().is_some();
        self.runs.retain(|key, run| {
            // Count from the end of the process, since it may only be cut off.
            run.seen_at = if is_running(run) { now } else { run.seen_at };
            now < run.news_at.max(run.seen_at) + 2 * ENDED_AGE || has_entries(*key)
        });
        self.news.retain(|(_, run)| self.runs.contains_key(run));
        self.shelves.iter_mut().for_each(|shelf| shelf.order.shrink_to(2 * shelf.order.len()));
        self.named.shrink_to(2 * self.named.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pull_can_list_all_runs() {
        let now = Instant::now();
        let origin = NodeId::new("a").unwrap();
        let mut log = Log::default();
        let opened = (0..=MAX_ITEMS as u32).filter_map(|epoch| log.open(&origin, epoch, now));
        assert_eq!(opened.count(), MAX_ITEMS);
    }
}
