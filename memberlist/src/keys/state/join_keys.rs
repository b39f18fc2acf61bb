//! Join keys: keys that admit hosts, and that only their own source changes.
//!
//! A join key behaves like an old key whose grace period never ends:
//!
//! - It counts as older than any key from the network, so the [repair](crate::keys::repair) sends
//!   the primary key to each host that has only the join key.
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

    /// Replaces the join keys. A node that encrypts with a join key uses the first one.
    ///
    /// Nothing changes after an error, or for an empty list.
    pub(crate) fn set_join_keys(&mut self, keys: &[SecretKey]) -> Result<(), KeyringError> {
        let Some(first) = keys.first() else { return Ok(()) };
        // A trial with a copy shows whether the keyring has room for all of them.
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

        // This comes before the removals, since the keyring cannot remove its primary key.
        if self.is_join_key(&self.keyring.primary()) {
            self.keyring.activate(&first.fingerprint())?;
        }

        let new: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
        for former in std::mem::replace(&mut self.join_keys, new) {
            // `join_keys` is the new list now, so this key stays.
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

    /// Warns of a join key that the cluster has removed as an ordinary key, perhaps as an exposed
    /// one.
    pub(super) fn warn_if_removed(&self, key: &Fingerprint) {
        if self.is_join_key(key) && self.history.is_removed(key) {
            warn!(%key, "the cluster has removed this key earlier, but as a join key it admits \
                hosts again; if it may be exposed, replace the join key");
        }
    }

    /// Records all other keys as removed, after the operator has activated a join key by force.
    ///
    /// That excludes the hosts that had an earlier join key, and so may have each of these keys. It
    /// must be one step, since the repair would send the next key under any key that remains.
    pub(super) fn restart_from_join_key(&mut self) {
        self.cancel_rotations();
        for key in self.traffic_keys() {
            self.history.advance(key, Fate::Removed, Duration::ZERO);
        }
    }

    /// Returns the keys that are no join keys.
    pub(crate) fn traffic_keys(&self) -> Vec<Fingerprint> {
        self.held().into_iter().filter(|key| !self.is_join_key(key)).collect()
    }

    /// Returns whether a host with only a join key could not get the primary key, or the cluster
    /// encrypts with the join key itself.
    pub(super) fn needs_distributed_key(&self) -> bool {
        !self.join_keys.is_empty() && self.successors.older_than(&self.keyring.primary()).is_none()
    }
}
