//! The facts about keys on which all members converge: removals, grace periods, and the use of the primary key.
//!
//! A key's [`Fate`] only advances, except that a command can use the key again. That begins a new *generation* of its
//! record. The record with the higher generation wins, and then the later fate. So a member with an outdated history undoes
//! neither a removal nor a new installation.
//!
//! Times are stored and sent as durations, so the members' clocks need not agree.

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_security::{Fingerprint, KeyInfo};
use tokio::time::Instant;

use super::summary::{Fate, Record, Summary, Usage};

/// The number of records that a node stores. With a daily rotation, they cover almost three years.
pub(super) const MAX_RECORDS: usize = 1024;
/// A peer whose key is older by this time has used it longer than this node, so its count is more complete.
const CLEARLY_OLDER: Duration = Duration::from_secs(60);

pub(crate) struct History {
    /// Each record, with the time from which its grace period counts.
    records: BTreeMap<Fingerprint, (Record, Instant)>,
    /// The use of the primary key. Its age is that at `measured_at`.
    usage: Usage,
    measured_at: Instant,
    /// This node's own messages under the primary key that `usage` includes.
    counted: u64,
    /// Whether a peer has reported its count since the start, or the key was activated since then.
    has_cluster_count: bool,
}

impl History {
    /// Restores the history from its file. `file_age` is the age of a primary key that the file does not name.
    pub(super) fn restore(stored: &Summary, primary: Fingerprint, file_age: Duration) -> Self {
        let downtime = stored.time_since_save();
        let usage = match stored.usage.filter(|usage| usage.key == primary) {
            Some(usage) => Usage { age: usage.age + downtime, ..usage },
            None => Usage { key: primary, age: file_age, messages: 0 },
        };
        let now = Instant::now();
        let records = stored.records.iter().map(|(key, it)| (*key, (it.after(downtime), now)));
        Self {
            records: records.collect(),
            usage,
            measured_at: now,
            counted: 0,
            has_cluster_count: false,
        }
    }

    fn record(&self, key: &Fingerprint) -> Option<Record> {
        self.records.get(key).map(|(record, since)| record.after(since.elapsed()))
    }

    pub(crate) fn fate(&self, key: &Fingerprint) -> Option<Fate> {
        self.record(key).map(|record| record.fate)
    }

    pub(crate) fn is_removed(&self, key: &Fingerprint) -> bool {
        self.fate(key) == Some(Fate::Removed)
    }

    /// Returns the rest of a key's grace period, which is zero after its end.
    pub(crate) fn grace_left(&self, key: &Fingerprint) -> Option<Duration> {
        self.record(key).filter(|record| record.fate == Fate::Expiring).map(|record| record.grace)
    }

    /// Begins a new generation, in which the key is kept.
    pub(crate) fn keep(&mut self, key: Fingerprint) {
        let generation = self.record(&key).map_or(0, |record| record.generation);
        self.write(key, generation.saturating_add(1), Fate::Kept, Duration::ZERO);
    }

    /// Advances the fate of a key. A grace period that has begun stays as it is.
    pub(crate) fn advance(&mut self, key: Fingerprint, fate: Fate, grace: Duration) {
        let generation = self.record(&key).map_or(0, |record| record.generation);
        self.write(key, generation, fate, grace);
    }

    fn write(&mut self, key: Fingerprint, generation: u32, fate: Fate, grace: Duration) {
        let last = self.records.values().map(|(record, _)| record.serial).max().unwrap_or(0);
        let record = Record { generation, fate, grace, serial: last.saturating_add(1) };
        self.merge_record(key, record);
    }

    /// Stores a record if it wins against this node's. Returns whether it has won.
    pub(super) fn merge_record(&mut self, key: Fingerprint, record: Record) -> bool {
        let rank = |record: Record| (record.generation, record.fate);
        if self.record(&key).is_some_and(|own| rank(own) >= rank(record)) {
            return false;
        }
        self.records.insert(key, (record, Instant::now()));
        if self.records.len() > MAX_RECORDS {
            let oldest = self.records.iter().min_by_key(|(_, (record, _))| record.serial);
            oldest.map(|(key, _)| *key).and_then(|key| self.records.remove(&key));
        }
        true
    }

    /// Returns up to `limit` records, the newest first.
    pub(super) fn newest(&self, limit: usize) -> Vec<(Fingerprint, Record)> {
        let all = self.records.keys().filter_map(|key| Some((*key, self.record(key)?)));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(_, record)| std::cmp::Reverse(record.serial));
        all.truncate(limit);
        all
    }

    /// Updates and returns the use of the primary key.
    ///
    /// Each of this node's messages counts once for each live member. So the mean of all members' counts is the cluster's.
    pub(super) fn measure(&mut self, primary: &KeyInfo, members: usize) -> Usage {
        if self.usage.key != primary.fingerprint {
            self.usage = Usage { key: primary.fingerprint, age: Duration::ZERO, messages: 0 };
            self.measured_at = Instant::now();
            self.counted = 0;
            self.has_cluster_count = true;
        }
        let new =
            primary.sealed.saturating_sub(std::mem::replace(&mut self.counted, primary.sealed));
        self.usage.messages =
            self.usage.messages.saturating_add(new.saturating_mul(members as u64));
        Usage { age: self.usage.age + self.measured_at.elapsed(), ..self.usage }
    }

    /// Takes over the use of the primary key before this node started or activated it.
    pub(super) fn merge_usage(&mut self, theirs: Usage) {
        if theirs.key != self.usage.key {
            return;
        }
        let lead = theirs.age.saturating_sub(self.usage.age + self.measured_at.elapsed());
        self.usage.age += lead;
        if !std::mem::replace(&mut self.has_cluster_count, true) || lead >= CLEARLY_OLDER {
            self.usage.messages = self.usage.messages.max(theirs.messages);
        }
    }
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
        let (mut current, mut outdated) = (history(), history());
        for is_removal in [true, false, true, false] {
            match is_removal {
                true => current.advance(key(1), Fate::Removed, Duration::ZERO),
                false => current.keep(key(1)),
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
    fn the_downtime_counts_for_the_age_and_the_grace_period() {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let (old, new) = (key(1), key(0));
        let text =
            format!("saved {}\nprimary {new} 100 7\nkey {old} 0 1 expiring 4000\n", now - 3600);
        let history = History::restore(&Summary::parse(&text), new, Duration::ZERO);
        assert_eq!((history.usage.age.as_secs(), history.usage.messages), (3700, 7));
        assert!((390..=400).contains(&history.grace_left(&old).unwrap().as_secs()));
    }
}
