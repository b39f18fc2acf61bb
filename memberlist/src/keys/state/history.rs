//! The key history that all members converge on: removals, grace periods and primary key usage.
//!
//! A member with a stale history must not undo a removal or a reinstall. A key's [`Fate`] therefore
//! only advances, and a command that reuses the key starts a new *generation* of its record. The
//! higher generation wins, with ties going to the later fate.
//!
//! Times are stored and sent as durations, so clocks needn't agree. Only the *downtime* before a
//! start comes from the wall clock. Because that may be wrong, it is tracked separately, and counts
//! only to the extent that each peer was down too.

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_security::{Fingerprint, KeyInfo, MAX_KEYS};
use tokio::time::Instant;

use super::summary::{Fate, MAX_RECORDS, Record, Summary, Usage};

/// If a peer has used the key this much longer than we have, we adopt its message count as more
/// complete.
const CLEARLY_OLDER: Duration = Duration::from_secs(60);

pub(crate) struct History {
    records: BTreeMap<Fingerprint, TimedRecord>,
    primary: Wear,
    /// Usage of non-primary keys, latest last, in case one becomes the primary again.
    others: Vec<Wear>,
}

struct TimedRecord {
    record: Record,
    /// When `record.grace` was measured.
    since: Instant,
    downtime: Duration,
    /// Whether we retired the key after storing this record.
    precedes_retirement: bool,
}

impl TimedRecord {
    fn new(record: Record, downtime: Duration) -> Self {
        Self { record, since: Instant::now(), downtime, precedes_retirement: false }
    }

    fn now(&self) -> Record {
        self.record.after(self.since.elapsed())
    }
}

/// A key's age and message count since it was first activated.
struct Wear {
    /// `usage.age` is as of `measured_at`.
    usage: Usage,
    measured_at: Instant,
    downtime: Duration,
    /// How many of our own messages `usage` already includes.
    counted: u64,
    /// False for a count restored from disk, until a peer reports the cluster's count.
    has_cluster_count: bool,
}

impl Wear {
    fn new(key: Fingerprint) -> Self {
        let usage = Usage { key, age: Duration::ZERO, messages: 0 };
        Self { has_cluster_count: true, ..Self::restored(usage, Duration::ZERO) }
    }

    fn restored(usage: Usage, downtime: Duration) -> Self {
        Self { usage, measured_at: Instant::now(), downtime, counted: 0, has_cluster_count: false }
    }

    fn now(&self) -> Usage {
        Usage { age: self.usage.age + self.measured_at.elapsed(), ..self.usage }
    }

    fn merge(&mut self, theirs: Usage) {
        let lead = theirs.age.saturating_sub(self.now().age);
        self.usage.age += lead;
        self.downtime = self.downtime.saturating_sub(lead);

        if !self.has_cluster_count || lead >= CLEARLY_OLDER {
            self.usage.messages = self.usage.messages.max(theirs.messages);
        }
        self.has_cluster_count = true;
    }
}

impl History {
    /// Restores the saved history. If it has no entry for `primary`, `file_age` is used as that
    /// key's age.
    pub(super) fn restore(stored: &Summary, primary: Fingerprint, file_age: Duration) -> Self {
        let downtime = stored.time_since_save();
        let records = stored.records.iter();
        let records = records.map(|&(key, record)| (key, TimedRecord::new(record, downtime)));

        let usages = stored.former_usages.iter().chain(&stored.usage);
        let mut others: Vec<_> = usages.map(|usage| Wear::restored(*usage, downtime)).collect();
        let unnamed = Usage { key: primary, age: Duration::ZERO, messages: 0 };
        let primary = take(&mut others, primary).unwrap_or(Wear::restored(unnamed, file_age));
        Self { records: records.collect(), primary, others }
    }

    pub(super) fn record(&self, key: &Fingerprint) -> Option<Record> {
        self.records.get(key).map(TimedRecord::now)
    }

    pub(super) fn fate(&self, key: &Fingerprint) -> Option<Fate> {
        self.record(key).map(|record| record.fate)
    }

    pub(super) fn is_removed(&self, key: &Fingerprint) -> bool {
        self.fate(key) == Some(Fate::Removed)
    }

    /// Returns the remaining grace period: zero once it's over, and `None` if the key isn't
    /// expiring.
    pub(super) fn grace_left(&self, key: &Fingerprint) -> Option<Duration> {
        let timed = self.records.get(key).filter(|timed| timed.record.fate == Fate::Expiring)?;
        Some(timed.now().after(timed.downtime).grace)
    }

    pub(super) fn note_retired(&mut self, key: &Fingerprint) {
        if let Some(timed) = self.records.get_mut(key) {
            timed.precedes_retirement = true;
        }
    }

    /// Returns whether the key got a new generation after we last retired it.
    pub(super) fn is_kept_since_retirement(&self, key: &Fingerprint) -> bool {
        let timed = self.records.get(key);
        timed.is_some_and(|timed| timed.record.fate == Fate::Kept && !timed.precedes_retirement)
    }

    /// Revives a key by starting a new generation, which outranks its earlier records.
    pub(super) fn keep(&mut self, key: Fingerprint) {
        let generation = self.record(&key).map_or(0, |record| record.generation);
        self.write(key, generation.saturating_add(1), Fate::Kept, Duration::ZERO);
    }

    /// Moves a key on to a later fate. This never restarts a running grace period.
    pub(super) fn advance(&mut self, key: Fingerprint, fate: Fate, grace: Duration) {
        if self.fate(&key) < Some(fate) {
            let generation = self.record(&key).map_or(0, |record| record.generation);
            self.write(key, generation, fate, grace);
        }
    }

    fn write(&mut self, key: Fingerprint, generation: u32, fate: Fate, grace: Duration) {
        let last = self.records.values().map(|timed| timed.record.serial).max().unwrap_or(0);
        let record = Record { generation, fate, grace, serial: last.saturating_add(1) };
        self.merge_record(key, record);
    }

    /// Stores a record if it outranks ours, and returns whether it did.
    pub(super) fn merge_record(&mut self, key: Fingerprint, record: Record) -> bool {
        let rank = |record: Record| (record.generation, record.fate);
        if let Some(own) = self.records.get_mut(&key) {
            if rank(own.record) == rank(record) {
                // The peer may have counted time during which we were down, so adopt its shorter
                // grace period.
                let lead = own.now().grace.saturating_sub(record.grace);
                own.record = own.record.after(lead);
                own.downtime = own.downtime.saturating_sub(lead);
            }
            if rank(own.record) >= rank(record) {
                return false;
            }
        }

        self.records.insert(key, TimedRecord::new(record, Duration::ZERO));
        if self.records.len() > MAX_RECORDS {
            let oldest = self.records.iter().min_by_key(|(_, timed)| timed.record.serial);
            if let Some((&key, _)) = oldest {
                self.records.remove(&key);
            }
        }
        true
    }

    pub(super) fn newest(&self, limit: usize) -> Vec<(Fingerprint, Record)> {
        let mut all: Vec<_> = self.records.iter().map(|(key, timed)| (*key, timed.now())).collect();
        all.sort_by_key(|(_, record)| std::cmp::Reverse(record.serial));
        all.truncate(limit);
        all
    }

    /// Updates and returns the primary key's usage. The age excludes [downtime](Self::downtime).
    ///
    /// Each local message is counted once per live member, so the mean of all members' counts is
    /// the cluster total.
    pub(super) fn measure(&mut self, primary: &KeyInfo, members: usize) -> Usage {
        let key = primary.fingerprint;
        if self.primary.usage.key != key {
            let wear = take(&mut self.others, key).unwrap_or_else(|| Wear::new(key));
            let former = std::mem::replace(&mut self.primary, wear);
            self.push_other(former);
        }

        let wear = &mut self.primary;
        let new = primary.sealed.saturating_sub(wear.counted);
        wear.counted = primary.sealed;
        wear.usage.messages =
            wear.usage.messages.saturating_add(new.saturating_mul(members as u64));
        wear.now()
    }

    fn push_other(&mut self, wear: Wear) {
        if self.others.len() >= MAX_KEYS {
            self.others.remove(0);
        }
        self.others.push(wear);
    }

    pub(super) fn former_usages(&self) -> Vec<Usage> {
        self.others.iter().map(Wear::now).collect()
    }

    /// Merges a peer's primary key usage, even for a key that we don't have yet.
    pub(super) fn merge_usage(&mut self, theirs: Usage) {
        if theirs.key == self.primary.usage.key {
            return self.primary.merge(theirs);
        }
        let mut wear = take(&mut self.others, theirs.key)
            .unwrap_or_else(|| Wear::restored(theirs, Duration::ZERO));
        wear.merge(theirs);
        self.push_other(wear);
    }

    /// Returns how much of the primary key's age is known only from the wall clock.
    pub(super) fn downtime(&self) -> Duration {
        self.primary.downtime
    }

    /// Returns whether any key age or grace period relies on the wall clock.
    pub(super) fn has_downtime(&self) -> bool {
        let is_shortened =
            |timed: &TimedRecord| timed.record.fate == Fate::Expiring && !timed.downtime.is_zero();
        !self.downtime().is_zero() || self.records.values().any(is_shortened)
    }

    /// Caps our downtime at a peer's. The peer was up for the rest of that time, and so measured it
    /// reliably.
    pub(super) fn limit_downtime(&mut self, theirs: Duration) {
        for timed in self.records.values_mut() {
            timed.downtime = timed.downtime.min(theirs);
        }
        for wear in self.others.iter_mut().chain([&mut self.primary]) {
            wear.downtime = wear.downtime.min(theirs);
        }
    }
}

fn take(wears: &mut Vec<Wear>, key: Fingerprint) -> Option<Wear> {
    let position = wears.iter().position(|wear| wear.usage.key == key)?;
    Some(wears.remove(position))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> Fingerprint {
        Fingerprint::from_bytes(n.to_be_bytes())
    }

    fn history() -> History {
        History::restore(&Summary::default(), key(0), Duration::ZERO)
    }

    fn merge(into: &mut History, from: &History) {
        for (key, record) in from.newest(MAX_RECORDS) {
            into.merge_record(key, record);
        }
    }

    #[test]
    fn an_outdated_history_undoes_neither_a_removal_nor_an_installation() {
        let mut current = history();
        let mut outdated = history();
        for is_removal in [true, false, true, false] {
            if is_removal {
                current.advance(key(1), Fate::Removed, Duration::ZERO);
            } else {
                current.keep(key(1));
            }
            merge(&mut current, &outdated);
            merge(&mut outdated, &current);
            assert_eq!([&current, &outdated].map(|it| it.is_removed(&key(1))), [is_removal; 2]);
        }
    }

    #[test]
    fn the_oldest_records_give_way() {
        let mut history = history();
        for n in (0..=MAX_RECORDS as u64).rev() {
            history.advance(key(n), Fate::Removed, Duration::ZERO);
        }
        assert_eq!(history.newest(usize::MAX).len(), MAX_RECORDS);
        assert!(history.is_removed(&key(0)) && !history.is_removed(&key(MAX_RECORDS as u64)));
    }

    #[test]
    fn the_downtime_counts_as_far_as_a_peer_has_had_one() {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let old = key(1);
        let new = key(0);
        let text =
            format!("saved {}\nprimary {new} 100 7\nkey {old} 0 1 expiring 4000\n", now - 3600);
        let mut history = History::restore(&Summary::parse(&text), new, Duration::ZERO);
        for (theirs, counted) in [(9000, 3600), (600, 600), (0, 0)] {
            history.limit_downtime(Duration::from_secs(theirs));
            assert_eq!(history.downtime().as_secs(), counted);
            let grace = history.grace_left(&old).unwrap().as_secs() + counted;
            assert!((3990..=4000).contains(&grace), "{grace}");
        }
        assert_eq!(history.primary.usage.messages, 7);
    }
}
