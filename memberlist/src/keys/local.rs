//! This node's keyring, with its file, its history and the state of rotations.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use memberlist_security::{Fingerprint, Keyring, KeyringFile, SecretKey};
use memberlist_transport::{RateLimit, lock};

use super::expected::ExpectedMembers;
use super::mismatches::Mismatches;
use super::roster::Roster;
use super::successors::Successors;
use crate::config::Encryption;
use crate::metrics::sample::KeyringStatus;

/// The keys of this node. The layers share the keyring.
pub(crate) struct LocalKeys {
    pub(crate) keyring: Keyring,
    pub(crate) roster: Roster,
    pub(crate) file: Option<PathBuf>,
    pub(crate) mismatches: Mismatches,
    /// This lock is held while the file is written.
    pub(crate) saving: Arc<tokio::sync::Mutex<()>>,
    /// This lock is held while the file of these members is written.
    pub(crate) expected: Arc<tokio::sync::Mutex<ExpectedMembers>>,
    /// This lock is held while the keyring is changed.
    pub(crate) changes: Arc<Mutex<Changes>>,
    /// An unfinished rotation that this node started.
    pub(crate) rotating: Mutex<Option<Rotating>>,
    pub(crate) log_limits: KeyLogLimits,
}

impl LocalKeys {
    pub(crate) fn new(encryption: &Encryption, roster: Roster) -> Self {
        let file = encryption.keyring_file.as_deref();
        Self {
            keyring: encryption.keyring.clone(),
            roster,
            file: file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.to_owned())),
            mismatches: Mismatches::default(),
            saving: Arc::default(),
            expected: Arc::new(file.map(ExpectedMembers::load).unwrap_or_default().into()),
            changes: Arc::new(Mutex::new(Changes::at_start(encryption))),
            rotating: Mutex::default(),
            log_limits: KeyLogLimits::default(),
        }
    }

    pub(crate) fn status(&self) -> KeyringStatus {
        let mut changes = lock(&self.changes);
        KeyringStatus {
            primary_age: changes.note_primary(self.keyring.primary()).elapsed().unwrap_or_default(),
            is_unsaved: changes.made != changes.saved,
            reload_error: changes.reload_error.clone(),
        }
    }

    /// Describes the latest key mismatch with the peer at this address, or with any peer.
    pub(crate) fn describe_mismatch(&self, with: Option<SocketAddr>) -> Option<String> {
        let mut recent = self.mismatches.recent().into_iter();
        let peer = recent.find(|addr| with.is_none_or(|with| with == *addr))?;
        Some(format!(
            "this node (primary key {}) and {peer} have different keys, so one of them cannot decrypt the other. \
             Compare `keys list` at both, and copy the current keyring file to the outdated node",
            self.keyring.primary()
        ))
    }
}

/// The maximum number of log lines of each kind about keys within one interval. A rotation causes a few such lines, but
/// members could cause any number.
pub(crate) const KEY_LINES: u64 = 30;

/// The rate limits of log lines about keys.
pub(crate) struct KeyLogLimits {
    /// A member changed the keys.
    pub(crate) changed: RateLimit,
    /// The primary key was sent to a member, or could not be sent.
    pub(crate) given: RateLimit,
    /// The file was not written.
    pub(crate) unsaved: RateLimit,
}

impl Default for KeyLogLimits {
    fn default() -> Self {
        let [changed, given, unsaved] = [(); 3].map(|()| RateLimit::of(KEY_LINES));
        Self { changed, given, unsaved }
    }
}

/// The history of the keyring, and the state of its file.
pub(crate) struct Changes {
    /// The number of changes to the keyring.
    pub(crate) made: u64,
    /// The number of changes that are in the file.
    pub(crate) saved: u64,
    /// The content of the file when this node last wrote it or applied it. `None` if it has never been readable.
    pub(crate) in_file: Option<Vec<Fingerprint>>,
    pub(crate) reload_error: Option<String>,
    pub(crate) successors: Successors,
    primary: (Fingerprint, SystemTime),
}

impl Changes {
    fn at_start(encryption: &Encryption) -> Self {
        let file = encryption.keyring_file.as_deref();
        let modified = file.and_then(|file| file.metadata().ok()?.modified().ok());
        Self {
            made: 0,
            saved: 0,
            in_file: file
                .and_then(|file| KeyringFile::load(file).ok())
                .map(|file| fingerprints(&file.keys)),
            reload_error: None,
            successors: file.map(Successors::load).unwrap_or_default(),
            primary: (encryption.keyring.primary(), modified.unwrap_or_else(SystemTime::now)),
        }
    }

    /// Records the current primary key, and returns since when it has been primary.
    pub(crate) fn note_primary(&mut self, key: Fingerprint) -> SystemTime {
        if self.primary.0 != key {
            self.primary = (key, SystemTime::now());
        }
        self.primary.1
    }
}

/// Returns the fingerprints of the primary key, and of the other keys in ascending order.
pub(crate) fn fingerprints(keys: &[SecretKey]) -> Vec<Fingerprint> {
    let mut all: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
    if let [_, others @ ..] = &mut all[..] {
        others.sort_unstable();
    }
    all
}

/// The new key of a rotation, and the primary key when the rotation began.
pub(crate) struct Rotating {
    pub(crate) key: SecretKey,
    pub(crate) primary: Fingerprint,
}

#[cfg(test)]
impl LocalKeys {
    /// Creates the keys of a node without a driver.
    pub(crate) fn testing(own: &str, encryption: &Encryption) -> Self {
        let own = own.parse().unwrap();
        Self::new(encryption, Roster { own, hub: Arc::default(), commands: Default::default() })
    }
}
