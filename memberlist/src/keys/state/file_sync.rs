//! Tracks whether the keyring file is in sync with the keyring.

use memberlist_security::{Fingerprint, SecretKey};

/// Numbers keyring changes sequentially. The file is up to date when `saved == made`.
#[derive(Default)]
pub(crate) struct FileSync {
    made: u64,
    saved: u64,
    /// The keys in the file when we last wrote or applied it. `None` if it was never readable.
    content: Option<Vec<Fingerprint>>,
    /// Whether applying the file would undo a rotation.
    pub(crate) is_stale: bool,
    /// Why the last external edit hasn't been applied.
    pub(crate) reload_error: Option<String>,
}

impl FileSync {
    pub(super) fn new(content: Option<Vec<Fingerprint>>) -> Self {
        Self { content, ..Self::default() }
    }

    pub(crate) fn note_change(&mut self) {
        self.made += 1;
    }

    /// Returns the latest change's sequence number, if it isn't saved yet.
    pub(crate) fn unsaved(&self) -> Option<u64> {
        (self.made != self.saved).then_some(self.made)
    }

    pub(crate) fn saved(&self) -> u64 {
        self.saved
    }

    pub(crate) fn content(&self) -> Option<&[Fingerprint]> {
        self.content.as_deref()
    }

    pub(crate) fn note_written(&mut self, change: u64, content: Vec<Fingerprint>) {
        self.saved = change;
        self.content = Some(content);
        self.is_stale = false;
    }

    pub(crate) fn note_skipped(&mut self, change: u64) {
        self.saved = change;
    }

    /// Records that an external edit was applied. `has_all_keys` means that the file now matches
    /// the keyring.
    pub(super) fn note_applied(&mut self, content: Vec<Fingerprint>, has_all_keys: bool) {
        if has_all_keys {
            self.saved = self.made;
        }
        self.content = Some(content);
    }
}

/// Returns the fingerprints in canonical order: the primary key, then the rest sorted.
pub(crate) fn fingerprints(keys: &[SecretKey]) -> Vec<Fingerprint> {
    let mut all: Vec<_> = keys.iter().map(SecretKey::fingerprint).collect();
    if let [_, others @ ..] = &mut all[..] {
        others.sort_by(Ord::cmp);
    }
    all
}
