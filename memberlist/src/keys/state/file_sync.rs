//! How the keyring file relates to the keyring.

use memberlist_protocol::sorted::sort_by;
use memberlist_security::{Fingerprint, SecretKey};

/// Counts the changes of the keyring, and those that are in its file.
#[derive(Default)]
pub(crate) struct FileSync {
    made: u64,
    saved: u64,
    /// The content of the file when this node last wrote it or applied it. `None` if it has never
    /// been readable.
    content: Option<Vec<Fingerprint>>,
    /// Whether the file would undo a rotation.
    is_stale: bool,
    /// Why the last outside change of the file is not in effect.
    reload_error: Option<String>,
}

impl FileSync {
    pub(super) fn new(content: Option<Vec<Fingerprint>>) -> Self {
        Self { content, ..Self::default() }
    }

    pub(super) fn note_change(&mut self) {
        self.made += 1;
    }

    /// Returns the number of the last change, if the file lacks it.
    pub(crate) fn unsaved(&self) -> Option<u64> {
        (self.made != self.saved).then_some(self.made)
    }

    /// Returns the number of the last change that is in the file.
    pub(crate) fn saved(&self) -> u64 {
        self.saved
    }

    pub(crate) fn content(&self) -> Option<&[Fingerprint]> {
        self.content.as_deref()
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn set_stale(&mut self, is_stale: bool) {
        self.is_stale = is_stale;
    }

    pub(crate) fn reload_error(&self) -> Option<&String> {
        self.reload_error.as_ref()
    }

    pub(crate) fn set_reload_error(&mut self, error: Option<String>) {
        self.reload_error = error;
    }

    /// Records that this node has written the file, with the changes up to this number.
    pub(crate) fn note_written(&mut self, change: u64, content: Vec<Fingerprint>) {
        self.saved = change;
        self.content = Some(content);
        self.is_stale = false;
    }

    /// Records that the changes up to this number need no writing.
    pub(crate) fn note_skipped(&mut self, change: u64) {
        self.saved = change;
    }

    /// Records that an outside change is in effect. `has_all_keys` says whether the file now equals
    /// the keyring.
    pub(super) fn note_applied(&mut self, content: Vec<Fingerprint>, has_all_keys: bool) {
        if has_all_keys {
            self.saved = self.made;
        }
        self.content = Some(content);
    }
}

/// Returns the fingerprints of the primary key, and of the other keys in ascending order.
pub(crate) fn fingerprints(keys: &[SecretKey]) -> Vec<Fingerprint> {
    let mut all: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
    if let [_, others @ ..] = &mut all[..] {
        sort_by(others, Ord::cmp);
    }
    all
}
