//! The keys that given-up members may have.
//!
//! Such a key lets the member back in until it is removed, so reports list it and a rotation never
//! ends on it.
//!
//! These facts are part of a [summary](super::summary), so they outlast restarts, and reach members
//! that have missed the command. A line has the word `given-up`, the member's name as hexadecimal
//! bytes, and the fingerprints of the keys.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_protocol::NodeId;
use memberlist_security::{Fingerprint, MAX_KEYS};

use super::names::{name_from_hex, name_to_hex};

const FIRST_WORD: &str = "given-up";
const MAX_NAMES: usize = 256;

/// Maps each given-up member to the keys that existed when it was given up, as long as we still
/// hold them.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct GivenUp(BTreeMap<NodeId, BTreeSet<Fingerprint>>);

impl GivenUp {
    /// Records that `member` may have `keys`. Returns whether anything changed.
    pub(super) fn add(&mut self, member: &NodeId, keys: &[Fingerprint]) -> bool {
        if keys.is_empty() {
            return false;
        }
        let mut all = self.0.remove(member).unwrap_or_default();
        let has_changed = keys.iter().any(|key| !all.contains(key));
        all.extend(keys.iter().copied());

        // When full, move the evicted member's keys to this entry, so that a rotation still never
        // ends on one of them.
        if self.0.len() >= MAX_NAMES
            && let Some((_, keys)) = self.0.pop_first()
        {
            all.extend(keys);
        }
        self.0.insert(member.clone(), all);
        has_changed
    }

    /// Merges a peer's records for the `held` keys. Returns whether anything changed.
    pub(super) fn merge(&mut self, theirs: &Self, held: &[Fingerprint]) -> bool {
        let mut has_changed = false;
        for (member, keys) in &theirs.0 {
            let common: Vec<_> = held.iter().copied().filter(|key| keys.contains(key)).collect();
            has_changed |= self.add(member, &common);
        }
        has_changed
    }

    pub(super) fn remove(&mut self, key: &Fingerprint) {
        self.0.retain(|_, keys| {
            keys.remove(key);
            !keys.is_empty()
        });
    }

    pub(crate) fn holders_of(&self, key: &Fingerprint) -> Vec<NodeId> {
        let holders = self.0.iter().filter(|(_, keys)| keys.contains(key));
        holders.map(|(member, _)| member.clone()).collect()
    }

    /// Parses the `given-up` lines of a summary, skipping all others.
    pub(super) fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.strip_prefix(FIRST_WORD)?.split_whitespace();
            let member = name_from_hex(words.next()?)?;
            let keys = words.take(MAX_KEYS).map(|word| word.parse().ok()).collect::<Option<_>>()?;
            Some((member, keys))
        };
        Self(text.lines().filter_map(entry).take(MAX_NAMES).collect())
    }

    pub(super) fn render(&self) -> String {
        let mut text = String::new();
        for (member, keys) in &self.0 {
            let keys: Vec<_> = keys.iter().map(ToString::to_string).collect();
            text += &format!("{FIRST_WORD} {} {}\n", name_to_hex(member), keys.join(" "));
        }
        text
    }
}
