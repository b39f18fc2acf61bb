//! Changes this node's keyring and its history, and writes their files.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use memberlist_protocol::NodeId;
use memberlist_security::{Fingerprint, Keyring, KeyringError, KeyringFile, KeyringFileError};
use memberlist_transport::lock;

use super::history::MAX_RECORDS;
use super::local::{Changes, LocalKeys, fingerprints, warn_if_hex};
use super::summary::{Fate, Summary};
use super::{HeldKey, KeyFailure, KeyRequest, side_file};
use crate::log::macros::{info, warn};

/// Carries out a request on this node's keyring, and updates the keyring file.
pub(crate) async fn apply(
    keys: &LocalKeys,
    request: &KeyRequest,
) -> Result<Vec<HeldKey>, KeyFailure> {
    // A forced removal names no revision, and takes place at once.
    let is_checked_removal = matches!(request, KeyRequest::Remove(_, Some(_)));
    let paused = if is_checked_removal { keys.transfers.pause().await } else { None };
    change_keyring(keys, request, Origin::Network)?;
    drop(paused);

    saved(keys).await
}

/// Carries out a request that the operator gives to each node directly.
///
/// This node never sends such a key to a peer with an older key, because the older key may be exposed. And such a removal
/// is not recorded, because the record would remove the key from all members.
pub(crate) async fn apply_by_hand(
    keys: &LocalKeys,
    request: &KeyRequest,
) -> Result<Vec<HeldKey>, KeyFailure> {
    change_keyring(keys, request, Origin::Operator)?;
    saved(keys).await
}

/// The source of a change.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Origin {
    Network,
    Operator,
    /// The keyring file, so the change needs no saving.
    File,
}

/// Carries out a request on the keyring, without saving it.
pub(crate) fn change_keyring(
    keys: &LocalKeys,
    request: &KeyRequest,
    origin: Origin,
) -> Result<(), KeyFailure> {
    if *request == KeyRequest::List {
        return Ok(());
    }
    let mut changes = lock(&keys.changes);
    let before = keys.keyring.list();
    let changed =
        change(&keys.keyring, request).map_err(|error| KeyFailure::Refused(error.to_string()))?;
    changes.made += u64::from(changed && origin != Origin::File);
    if let KeyRequest::Install(key) = request {
        if before.iter().all(|held| held.fingerprint != key.fingerprint()) {
            warn_if_hex(key);
        }
    }

    // A restored file must not end the grace period of its key.
    let is_command = origin != Origin::File;
    match request {
        KeyRequest::Install(key) if is_command => {
            let key = key.fingerprint();
            // A retired key may be removed at other members already.
            let was_retired = before.iter().any(|held| held.fingerprint == key && held.retired);
            let fate = changes.history.fate(&key);
            if fate == Some(Fate::Removed) || was_retired && fate != Some(Fate::Kept) {
                changes.history.keep(key);
            }
            if origin == Origin::Network {
                changes.successors.add(key, &keys.keyring.list());
            }
        }
        KeyRequest::Activate(key, _) if is_command => {
            let key = Fingerprint::from_bytes(*key);
            if changes.history.fate(&key) > Some(Fate::Kept) {
                changes.history.keep(key);
            }
        }
        KeyRequest::Remove(key, _) => {
            let key = Fingerprint::from_bytes(*key);
            forget(keys, &mut changes, key);
            if origin == Origin::Network {
                changes.history.advance(key, Fate::Removed, Duration::ZERO);
            }
        }
        KeyRequest::Retire(_) | KeyRequest::List => return Ok(()),
        KeyRequest::Install(_) | KeyRequest::Activate(..) => {}
    }
    changes.has_unsaved_history = true;
    changes.made += u64::from(drop_removed(keys, &mut changes, &[]));
    Ok(())
}

fn forget(keys: &LocalKeys, changes: &mut Changes, key: Fingerprint) {
    changes.successors.remove(&key);
    changes.given_up.remove(&key);
    // An unfinished rotation must not continue with a key that was removed.
    lock(&keys.rotating).take_if(|rotating| rotating.key.fingerprint() == key);
}

/// Records that the operator has given up these members, which may have every key of this node.
pub(crate) async fn note_given_up(keys: &LocalKeys, members: &[NodeId]) {
    {
        let mut changes = lock(&keys.changes);
        let held = fingerprints(&keys.keyring.keys());
        for member in members {
            changes.has_unsaved_history |= changes.given_up.add(member, &held);
        }
    }
    // `save` logs its error, and the status reports it.
    let _ = save(keys).await;
}

/// Merges a summary that has arrived under the given key. Returns whether it had an update about a key of this node.
pub(super) fn merge_history(keys: &LocalKeys, theirs: &Summary, under: Fingerprint) -> bool {
    let mut changes = lock(&keys.changes);
    let mut concerns_own_keys = false;
    // Under a removed key, only the update that this key is in use again counts.
    let is_trusted = !changes.history.is_removed(&under);
    for (key, record) in theirs.records.iter().filter(|(key, _)| is_trusted || *key == under) {
        let is_new = changes.history.merge_record(*key, *record);
        changes.has_unsaved_history |= is_new;
        concerns_own_keys |= is_new && keys.keyring.contains(key);
    }
    if is_trusted {
        let held: Vec<_> = keys.keyring.list().iter().map(|held| held.fingerprint).collect();
        changes.has_unsaved_history |= changes.given_up.merge(&theirs.given_up, &held);
    }

    let common: Vec<_> = theirs.usage.iter().map(|usage| usage.key).chain([under]).collect();
    changes.made += u64::from(drop_removed(keys, &mut changes, &common));
    theirs.usage.into_iter().for_each(|usage| changes.history.merge_usage(usage));
    concerns_own_keys
}

/// Drops the keys that the history records as removed. Returns whether the keyring has changed.
///
/// A removed primary key stays until one of the `substitutes` can replace it, since the node must encrypt with some key.
pub(super) fn drop_removed(
    keys: &LocalKeys,
    changes: &mut Changes,
    substitutes: &[Fingerprint],
) -> bool {
    let ring = &keys.keyring;
    if changes.history.is_removed(&ring.primary()) {
        let mut substitutes = substitutes.iter().filter(|key| !changes.history.is_removed(key));
        substitutes.find(|key| ring.activate(key).is_ok());
    }
    let mut has_changed = false;
    for key in ring.list().into_iter().map(|held| held.fingerprint) {
        if changes.history.is_removed(&key) && ring.remove(&key).is_ok() {
            info!(%key, primary = %ring.primary(), "dropped a key that the cluster has removed");
            forget(keys, changes, key);
            changes.has_unsaved_history = true;
            has_changed = true;
        }
    }
    keys.measure(changes);
    has_changed
}

/// Returns the keys of this node after they were written to the keyring file.
///
/// An earlier change may not be in the file yet. Every request fails until it is. Otherwise, a key that was reported as
/// removed could return with the next start.
async fn saved(keys: &LocalKeys) -> Result<Vec<HeldKey>, KeyFailure> {
    save(keys).await?;
    Ok(keys.keyring.list().into_iter().map(HeldKey::from).collect())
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

/// Waits until the files have all changes. Fails only for the keyring file.
pub(crate) async fn save(keys: &LocalKeys) -> Result<(), KeyFailure> {
    let Some(path) = keys.file.clone() else { return Ok(()) };
    if lock(&keys.changes).is_saved() {
        return Ok(());
    }
    // The last writer writes the latest keys. The lock is held until the file is written, even if the caller
    // stops waiting.
    let turn = Arc::clone(&keys.saving).lock_owned().await;
    let (ring, changes) = (keys.keyring.clone(), Arc::clone(&keys.changes));
    let (side_texts, limits) = (take_side_texts(keys), Arc::clone(&keys.log_limits));
    let saving = move || {
        let _turn = turn;
        // The history comes first, so that a crash in between does not lose the record of a removal.
        if let Some([history, successors]) = side_texts {
            side_file::HISTORY.write(&path, &history, &limits.unsaved);
            side_file::ROTATION.write(&path, &successors, &limits.unsaved);
        }
        write_keyring(&path, &ring, &changes)
    };
    let saved: Result<Result<(), KeyringFileError>, _> = crate::blocking::file_call(saving).await;
    let error = match saved {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(panicked) => panicked.to_string(),
    };
    if let Some(more) = keys.log_limits.unsaved.allow() {
        warn!(
            error,
            more,
            "the keyring was changed, but its file could not be written; a restart undoes the change"
        );
    }
    Err(KeyFailure::NotSaved(error))
}

/// Returns the texts of the history and of the successors, if they have changed.
fn take_side_texts(keys: &LocalKeys) -> Option<[String; 2]> {
    let mut changes = lock(&keys.changes);
    if !std::mem::take(&mut changes.has_unsaved_history) {
        return None;
    }
    let history = Summary {
        records: changes.history.newest(MAX_RECORDS),
        usage: Some(keys.measure(&mut changes)),
        given_up: changes.given_up.clone(),
        saved_at: UNIX_EPOCH.elapsed().ok().map(|time| time.as_secs()),
        ..Summary::default()
    };
    Some([history.to_string(), changes.successors.render()])
}

fn write_keyring(
    path: &Path,
    ring: &Keyring,
    changes: &Mutex<Changes>,
) -> Result<(), KeyringFileError> {
    let state = lock(changes);
    if state.made == state.saved {
        return Ok(());
    }
    let made = state.made;
    let held = ring.keys();
    drop(state);
    let content = fingerprints(&held);
    match KeyringFile::save(path, &held) {
        Ok(()) => {}
        // A read-only file may already have these keys.
        Err(_) if KeyringFile::load(path).is_ok_and(|file| fingerprints(&file.keys) == content) => {
        }
        Err(error) => return Err(error),
    }
    let mut state = lock(changes);
    state.saved = made;
    state.in_file = Some(content);
    state.is_stale = false;
    Ok(())
}
