//! Join keys: keys that admit hosts, and that only their own source changes.
//!
//! A join key behaves like an old key whose grace period never ends:
//!
//! - It counts as older than any key from the network, so the [recovery](crate::keys::recovery)
//!   sends the primary key to each host that has only the join key.
//! - Requests and history records do not apply to it. Members see it in key listings only while it
//!   is the primary key, so no rotation of any release waits for its removal.
//! - It is never sent, and never written to the keyring file.

use std::time::Duration;

use memberlist_security::{Fingerprint, KeyringError, SecretKey};

use super::KeyState;
use super::change::warn_if_hex;
use super::summary::Fate;
use crate::log::macros::warn;

impl KeyState {
    pub(crate) fn join_keys(&self) -> &[Fingerprint] {
        &self.join_keys
    }

    pub(crate) fn is_join_key(&self, key: &Fingerprint) -> bool {
        self.join_keys.contains(key)
    }

    /// Replaces the join keys. If one of them is the primary key, the first new one takes over.
    ///
    /// Nothing changes on error, or if `keys` is empty.
    pub(crate) fn set_join_keys(&mut self, keys: &[SecretKey]) -> Result<(), KeyringError> {
        let Some(first) = keys.first() else { return Ok(()) };
        // Try on a copy first, so that a full keyring doesn't cause a partial update.
        let trial = self.keyring.frozen();
        for key in keys {
            trial.install(key.clone())?;
        }

        for key in keys {
            let is_new = self.keyring.install(key.clone())?;
            if is_new {
                warn_if_hex(key);
            }
            self.successors.add_join_key(key.fingerprint());
        }

        // Switch first, because the primary key can't be removed.
        if self.is_join_key(&self.keyring.primary()) {
            self.keyring.activate(&first.fingerprint())?;
        }

        let new: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
        for former in std::mem::replace(&mut self.join_keys, new) {
            // Still a join key in the new list.
            if self.is_join_key(&former) {
                continue;
            }
            if self.keyring.remove(&former).is_ok() {
                self.forget(former);
            }
        }

        for key in &self.join_keys {
            self.warn_if_removed(key);
        }
        self.has_unsaved_history = true;
        Ok(())
    }

    /// Warns if a join key was previously removed as an ordinary key, because it may be
    /// compromised.
    pub(super) fn warn_if_removed(&self, key: &Fingerprint) {
        if self.is_join_key(key) && self.history.is_removed(key) {
            warn!(%key, "the cluster has removed this key earlier, but as a join key it admits \
                hosts again; if it may be exposed, replace the join key");
        }
    }

    /// Marks all other keys as removed when the operator force-activates a join key.
    ///
    /// This excludes hosts that had an earlier join key, and so may have any of the others. It must
    /// be atomic, because key recovery would send the next key under any that remained.
    pub(super) fn restart_from_join_key(&mut self) {
        self.cancel_rotations();
        for key in self.traffic_keys() {
            self.history.advance(key, Fate::Removed, Duration::ZERO);
        }
    }

    /// Returns all keys except join keys.
    pub(crate) fn traffic_keys(&self) -> Vec<Fingerprint> {
        self.held().into_iter().filter(|key| !self.is_join_key(key)).collect()
    }

    /// Returns whether we use join keys, but the primary key can't be sent to joiners or is itself
    /// a join key.
    pub(super) fn needs_distributed_key(&self) -> bool {
        !self.join_keys.is_empty() && self.successors.older_than(&self.keyring.primary()).is_none()
    }
}
