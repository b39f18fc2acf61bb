//! Detects excluded hosts by their join keys.
//!
//! An excluded host can return with a traffic key and look like any other member, except that it
//! shares no join key with the rest. Each record identifies its member's join keys, so every node
//! can spot such a host without sending a request.

use std::time::Instant;

use crate::extensions::JOIN_KEY_BYTES;
use crate::keys::KeyId;
use crate::membership::Membership;
use crate::membership::table::members::Record;
use crate::observe::Finding;

impl Membership {
    /// Announces that these fingerprints have replaced those of
    /// [`Application::join_keys`](crate::Application::join_keys).
    pub fn set_join_keys(&mut self, keys: Vec<KeyId>, now: Instant) {
        self.local.join_keys = keys;
        if self.own_extensions() != self.own_record().node.extensions {
            self.announce_extensions(now);
        }
    }

    /// Returns whether this node and a live member both have join keys, but none in common.
    pub(crate) fn has_other_join_keys(&self, record: &Record) -> bool {
        let own = &self.local.join_keys;
        if own.is_empty() || !record.state().is_live() {
            return false;
        }

        let mut theirs = record.node.extensions.join_keys().peekable();
        let is_own = |start: &[u8]| own.iter().any(|key| key[..JOIN_KEY_BYTES] == *start);
        theirs.peek().is_some() && !theirs.any(is_own)
    }

    pub(crate) fn join_key_finding(&self) -> Option<Finding> {
        let others = || self.members.iter().filter(|record| self.has_other_join_keys(record));
        let node = others().map(|record| &record.id).min()?.clone();
        Some(Finding::NoCommonJoinKey { node, count: others().count() })
    }
}
