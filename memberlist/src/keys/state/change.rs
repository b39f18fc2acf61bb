//! The rules by which requests and the histories of peers change the keyring.

use std::time::Duration;

use memberlist_security::{Fingerprint, KeyInfo, Keyring, KeyringError, SecretKey};

use super::KeyState;
use super::summary::{Fate, Summary};
use crate::keys::{KeyFailure, KeyRequest};
use crate::log::macros::{info, warn};

/// The source of a change.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Origin {
    Network,
    /// The operator, who gives the request to each node directly.
    ///
    /// This node never sends such a key to a peer with an older key, because the older key may be
    /// exposed. And such a removal is not recorded, because the record would remove the key from
    /// all members.
    Operator,
    /// The keyring file, so the change needs no saving.
    File,
}

impl KeyState {
    /// Carries out a request on the keyring.
    pub(crate) fn apply(&mut self, request: &KeyRequest, origin: Origin) -> Result<(), KeyFailure> {
        if self.is_about_idle_join_key(request) {
            return Ok(());
        }

        let before = self.keyring.list();
        let has_changed = change(&self.keyring, request)
            .map_err(|error| KeyFailure::Refused(error.to_string()))?;
        // A change that comes from the file needs no saving.
        if has_changed && origin != Origin::File {
            self.file.note_change();
        }

        match request {
            KeyRequest::Install(key) => self.note_installed(key, &before, origin),
            KeyRequest::Activate(key, revision) => {
                let key = Fingerprint::from_bytes(*key);
                // A request from the network lacks a revision only if it is forced.
                let is_forced = origin == Origin::Network && revision.is_none();
                if !self.is_join_key(&key) {
                    self.note_activated(key, origin);
                } else if is_forced {
                    self.restart_from_join_key();
                }
            }
            KeyRequest::Remove(key, _) => self.note_removed(Fingerprint::from_bytes(*key), origin),
            KeyRequest::Retire(key) => {
                // The note is not saved, since a restart also ends the retirement.
                self.history.note_retired(&Fingerprint::from_bytes(*key));
                return Ok(());
            }
            KeyRequest::List => return Ok(()),
        }

        self.has_unsaved_history = true;
        // An activation may have replaced a removed primary key, or recorded other keys as removed.
        if self.drop_removed(&[]) {
            self.file.note_change();
        }
        Ok(())
    }

    /// Returns whether a request would install, retire or remove a join key, and so has no effect.
    ///
    /// The keyring itself rejects the last two for its primary key.
    fn is_about_idle_join_key(&self, request: &KeyRequest) -> bool {
        match request {
            KeyRequest::Install(key) => self.is_join_key(&key.fingerprint()),
            KeyRequest::Retire(key) | KeyRequest::Remove(key, _) => {
                let key = Fingerprint::from_bytes(*key);
                self.is_join_key(&key) && key != self.keyring.primary()
            }
            KeyRequest::Activate(..) | KeyRequest::List => false,
        }
    }

    fn note_installed(&mut self, key: &SecretKey, before: &[KeyInfo], origin: Origin) {
        let name = key.fingerprint();
        let former = before.iter().find(|held| held.fingerprint == name);
        if former.is_none() {
            warn_if_hex(key);
        }
        // A restored file must not end the grace period of its key.
        if origin == Origin::File {
            return;
        }

        // `keep` begins a new generation, so that the record of an earlier removal cannot drop the
        // key again. A retired key may have such a record at other members already.
        let was_retired = former.is_some_and(|held| held.retired);
        // A peer's record of this installation can arrive before the request. A second generation
        // would then outrank the next removal at the other members.
        let is_recorded = self.history.is_kept_since_retirement(&name);
        if self.is_removed(&name) || (was_retired && !is_recorded) {
            self.history.keep(name);
        }

        // Only a key that has crossed the network may be sent to other peers.
        if origin == Origin::Network {
            self.successors.add(name, &self.keyring.list());
            for join_key in &self.join_keys {
                self.successors.add_join_key(*join_key);
            }
        }
    }

    fn note_activated(&mut self, key: Fingerprint, origin: Origin) {
        // A command uses the key again. A restored file must not end its grace period.
        if origin != Origin::File && self.history.fate(&key) > Some(Fate::Kept) {
            self.history.keep(key);
        }
    }

    fn note_removed(&mut self, key: Fingerprint, origin: Origin) {
        self.forget(key);
        if origin == Origin::Network {
            self.history.advance(key, Fate::Removed, Duration::ZERO);
        }
    }

    pub(super) fn forget(&mut self, key: Fingerprint) {
        self.successors.remove(&key);
        self.given_up.remove(&key);
        // An unfinished rotation must not continue with a key that was removed.
        self.finish_rotation(key);
    }

    /// Merges a summary that has arrived under the given key.
    ///
    /// Returns whether it had an update about a key of this node.
    pub(crate) fn merge(&mut self, theirs: &Summary, under: Fingerprint) -> bool {
        // The sender may be a host that the removal was meant to lock out.
        let is_trusted = !self.is_removed(&under);
        let mut concerns_own_keys = false;
        for (key, record) in &theirs.records {
            // Under a removed key, only the update that this key is in use again counts.
            if !is_trusted && *key != under {
                continue;
            }
            let has_won = self.history.merge_record(*key, *record);
            if has_won {
                self.has_unsaved_history = true;
                concerns_own_keys |= self.keyring.contains(key);
                self.warn_if_removed(key);
            }
        }
        if is_trusted {
            self.has_unsaved_history |= self.given_up.merge(&theirs.given_up, &self.traffic_keys());
            self.retire_seeds(&theirs.retired_seeds);
        }

        // The peer can decrypt with its primary key and with the key of this stream.
        let common: Vec<_> = theirs.usage.iter().map(|usage| usage.key).chain([under]).collect();
        if self.drop_removed(&common) {
            self.file.note_change();
        }

        if let Some(usage) = theirs.usage {
            self.history.merge_usage(usage);
        }
        self.history.limit_downtime(theirs.downtime);
        concerns_own_keys
    }

    /// Drops the keys that the history records as removed. Returns whether the keyring has changed.
    ///
    /// A removed primary key stays until one of the `substitutes` can replace it, since the node
    /// must encrypt with some key.
    pub(super) fn drop_removed(&mut self, substitutes: &[Fingerprint]) -> bool {
        if self.is_removed(&self.keyring.primary()) {
            for key in substitutes {
                if self.is_removed(key) {
                    continue;
                }
                // The activation fails if this node lacks the key.
                if self.keyring.activate(key).is_ok() {
                    break;
                }
            }
        }

        let mut has_changed = false;
        for key in self.held() {
            if !self.is_removed(&key) {
                continue;
            }
            // The keyring rejects the removal of its primary key.
            if self.keyring.remove(&key).is_ok() {
                let primary = self.keyring.primary();
                info!(%key, %primary, "dropped a key that the cluster has removed");
                self.forget(key);
                self.has_unsaved_history = true;
                has_changed = true;
            }
        }

        // The age of a new primary key begins now.
        self.usage();
        has_changed
    }
}

/// Carries out a request on the keyring. Returns whether the keyring file must be written.
fn change(ring: &Keyring, request: &KeyRequest) -> Result<bool, KeyringError> {
    let removed = match request {
        KeyRequest::List => return Ok(false),
        KeyRequest::Install(key) => return ring.install(key.clone()).map(|_| true),
        KeyRequest::Activate(key, revision) => {
            let key = Fingerprint::from_bytes(*key);
            let activated = match revision {
                None => ring.activate(&key),
                Some(revision) => ring.activate_if(&key, *revision),
            };
            return activated.map(|()| true);
        }
        // The file does not store which keys are retired.
        KeyRequest::Retire(key) => ring.retire(&Fingerprint::from_bytes(*key)).map(|()| false),
        KeyRequest::Remove(key, revision) => {
            let key = Fingerprint::from_bytes(*key);
            let removed = match revision {
                None => ring.remove(&key),
                Some(revision) => ring.remove_if(&key, *revision),
            };
            removed.map(|()| true)
        }
    };

    match removed {
        // The key is already missing, as requested.
        Err(KeyringError::NotInstalled(_)) => Ok(false),
        removed => removed,
    }
}

/// Warns of a key that its author has probably written in hexadecimal.
pub(super) fn warn_if_hex(key: &SecretKey) {
    if key.looks_like_hex() {
        warn!(key = %key.fingerprint(), "this key has 32 hexadecimal digits, and is read as base64 for a key of 192 bits; \
            a program that reads it as hexadecimal has another key");
    }
}
