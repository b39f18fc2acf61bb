//! Keeps the clusters of one process from sharing a keyring or its file.
//!
//! Clones of an `Encryption` share their keys, so a rotation in one cluster would change the keys
//! of the other cluster's node, and cut it off from its members.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use memberlist_security::Keyring;
use memberlist_transport::lock;

use super::store::side_file;
use crate::command::Commands;
use crate::config::{Config, Encryption};
use crate::error::StartError;
use crate::log::macros::warn;

/// Process-wide, because two keyrings that were loaded separately can share a file.
static USERS: Mutex<Vec<Weak<User>>> = Mutex::new(Vec::new());

struct User {
    label: String,
    keyring: Keyring,
    /// The keyring file's canonical path.
    file: Option<PathBuf>,
    commands: Commands,
}

/// Reserves a keyring and its file for one label, until the node stops or this is dropped.
pub(crate) struct KeyringLease {
    _user: Option<Arc<User>>,
}

impl KeyringLease {
    /// Leases the keyring in `config`, or replaces it with a private one if a running node with
    /// another label has it.
    pub(crate) fn new(config: &mut Config, commands: Commands) -> Result<Self, StartError> {
        let Config { name, label, encryption: Some(encryption), .. } = config else {
            return Ok(Self { _user: None });
        };
        let path = encryption.keyring_file.as_ref();
        let file = path.map(|path| path.canonicalize().unwrap_or_else(|_| path.clone()));

        let mut users = lock(&USERS);
        users.retain(|user| user.strong_count() > 0);
        let mut others: Vec<_> = users.iter().filter_map(Weak::upgrade).collect();
        others.retain(|user| user.label != *label && !user.commands.is_closed());

        let same_file = others.iter().find(|user| user.file == file);
        if let Some((other, path)) = same_file.zip(path) {
            // Any number of clusters can follow a read-only secret.
            if side_file::HISTORY.check_writable(path).is_ok() {
                let label = other.label.clone();
                return Err(StartError::SharedKeyringFile { path: path.clone(), label });
            }
        }
        let is_taken = others.iter().any(|user| user.keyring.is_clone_of(&encryption.keyring));
        if is_taken {
            encryption.keyring = private_keyring(encryption);
        }

        let keyring = encryption.keyring.clone();
        let user = Arc::new(User { label: label.clone(), keyring, file, commands });
        users.push(Arc::downgrade(&user));
        drop(users);

        if is_taken {
            warn!(
                node = ?name,
                "a running node with another label uses this keyring, so this node has its own, which clones \
                 no longer change; use `Memberlist::keys`, or give each cluster its own `Encryption`"
            );
        }
        Ok(Self { _user: Some(user) })
    }
}

fn private_keyring(encryption: &Encryption) -> Keyring {
    match encryption.join_keys.first() {
        // A schedule has replaced the first keys, and the new ones must stay in their own cluster.
        Some(join_key) if encryption.rotate_every.is_some() => Keyring::new(join_key.clone()),
        _ => encryption.keyring.frozen(),
    }
}
