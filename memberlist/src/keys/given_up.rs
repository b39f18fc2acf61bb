//! The keys that given-up members may have.
//!
//! Such a key admits its member until the key is removed. So no rotation ends with it, and reports name it.
//!
//! The file of the history keeps these facts across restarts. A line has the word `given-up`, the member's name as
//! hexadecimal bytes, and the fingerprints of the keys.

use std::collections::{BTreeMap, BTreeSet};

use memberlist_protocol::NodeId;
use memberlist_security::Fingerprint;

use super::side_file::{name_from_hex, name_to_hex};
use super::summary::MAX_NAMES;

const FIRST_WORD: &str = "given-up";

/// For each given-up member, the keys that this node had at the time of the command, and still has.
#[derive(Default)]
pub(crate) struct GivenUp(BTreeMap<NodeId, BTreeSet<Fingerprint>>);

impl GivenUp {
    pub(super) fn add(&mut self, members: &[NodeId], held: &[Fingerprint]) {
        for member in members {
            // The new entry has all keys of the one that gives way, so only a name is lost.
            if self.0.len() >= MAX_NAMES {
                self.0.pop_first();
            }
            self.0.insert(member.clone(), held.iter().copied().collect());
        }
    }

    pub(super) fn remove(&mut self, key: &Fingerprint) {
        self.0.retain(|_, keys| {
            keys.remove(key);
            !keys.is_empty()
        });
    }

    /// Returns the given-up members that may have this key.
    pub(crate) fn holders_of(&self, key: &Fingerprint) -> Vec<NodeId> {
        let holders = self.0.iter().filter(|(_, keys)| keys.contains(key));
        holders.map(|(member, _)| member.clone()).collect()
    }

    /// Reads its lines from the text of the history, and skips all others.
    pub(super) fn parse(text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.strip_prefix(FIRST_WORD)?.split_whitespace();
            let member = name_from_hex(words.next()?)?;
            let keys = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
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
