//! The keys that this node may send to members that have missed a rotation.
//!
//! A key received over the network was already encrypted with an older key, so it is safe to resend
//! under that key. A manually installed key is never sent, because the older keys may be
//! compromised.
//!
//! A side file preserves this across restarts. Each line holds a sent key's fingerprint and those
//! of the older keys. Without the file, this node doesn't send any keys.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_security::{Fingerprint, KeyInfo};

#[derive(Clone, Default)]
pub(crate) struct Successors {
    /// Maps each key received over the network to the keys that it succeeds.
    older: BTreeMap<Fingerprint, BTreeSet<Fingerprint>>,
}

impl Successors {
    /// Records that `key`, which must be in `held`, arrived over the network.
    pub(crate) fn add(&mut self, key: Fingerprint, held: &[KeyInfo]) {
        let Some(new) = held.iter().find(|held| held.fingerprint == key) else { return };
        let older = held.iter().filter(|held| held.retired || held.revision < new.revision);
        let known = self.older.entry(key).or_default();
        known.extend(older.map(|held| held.fingerprint));
    }

    /// Allows every key received over the network to be sent under `join_key`.
    pub(crate) fn add_join_key(&mut self, join_key: Fingerprint) {
        self.older.remove(&join_key);
        for older in self.older.values_mut() {
            older.insert(join_key);
        }
    }

    pub(crate) fn remove(&mut self, key: &Fingerprint) {
        self.older.remove(key);
        for older in self.older.values_mut() {
            older.remove(key);
        }
    }

    /// Returns the keys that this key succeeds, or `None` if it must not be sent.
    pub(crate) fn older_than(&self, key: &Fingerprint) -> Option<&BTreeSet<Fingerprint>> {
        self.older.get(key)
    }

    /// Returns whether `key` arrived over the network after `other`.
    pub(crate) fn succeeds(&self, key: &Fingerprint, other: &Fingerprint) -> bool {
        self.older_than(key).is_some_and(|older| older.contains(other))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let mut keys = line.split_whitespace().map(|word| word.parse().ok());
            Some((keys.next()??, keys.collect::<Option<_>>()?))
        };
        Self { older: text.lines().filter_map(entry).collect() }
    }

    /// Serializes for the side file. The result is empty once a rotation is complete.
    pub(crate) fn render(&self) -> String {
        let mut text = String::new();
        for (key, older) in self.older.iter().filter(|(_, older)| !older.is_empty()) {
            let words: Vec<_> = [key].into_iter().chain(older).map(ToString::to_string).collect();
            text += &(words.join(" ") + "\n");
        }
        text
    }
}
