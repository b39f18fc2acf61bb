//! Decides the next step of a rotation from the keys that every member has reported.
//!
//! No node has a consistent snapshot of the cluster: rotations may run concurrently, and requests
//! from an abandoned one may still arrive. The node therefore lists the keys twice before acting:
//!
//! - It activates a key only if both lists have it at every member, not retired, with the same
//!   revision.
//! - It removes a key only if both lists have it retired with the same revision, or missing.
//!
//! If the lists agree, there was a moment between them when the key was in that state on every
//! member. Each member applies the step only if the revision is still unchanged.
//!
//! As long as the requests arrive, every member thus holds every other member's primary key. Proof:
//! suppose that one member encrypts with a key Y, and that another member has removed Y. Let `a` be
//! the moment before the activation, and `r` the moment before the removal.
//!
//! - If `r` was before `a`, the other member had Y again at `a`, so that removal had already
//!   finished.
//! - If `r` was after `a`, the first member had retired Y at `r`. Either it did not encrypt with Y
//!   any more, or it rejected the activation, since retiring had changed the revision.

use std::collections::{BTreeMap, BTreeSet};

use super::message::KeyRequest;
use super::{HeldKey, KeyId};
use crate::node::NodeId;

/// The keys that each member has reported.
pub type KeyTable = BTreeMap<NodeId, Vec<HeldKey>>;

/// The request for each member.
pub type Requests<K> = BTreeMap<NodeId, KeyRequest<K>>;

/// Another rotation is undoing this one's steps, or installing a different key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the keys of the cluster keep changing")]
pub struct Unsettled;

/// What to do before the keys are listed again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step<K> {
    /// The rotation is complete: all members have the new key only.
    Done,
    /// List the keys again, to see whether they changed.
    Look,
    /// Wait this many pauses, each long enough for in-flight messages under old keys to arrive.
    Pause(u32),
    /// Send these requests, and wait for all responses.
    Ask(Requests<K>),
}

/// One member's copy of a key.
type Place = (NodeId, KeyId);

/// Replaces all keys in a cluster with a new one.
///
/// List every member's keys, pass them to [`next`](Self::next), perform the step, and repeat. A
/// step's responses count as a listing if all other members were listed at the same time.
#[derive(Debug)]
pub struct Rotation<K> {
    key: K,
    id: KeyId,
    /// The keys that existed when we started. Any that appear later belong to another rotation.
    old: Option<BTreeSet<KeyId>>,
    /// Each key's revision in the latest listing.
    seen: BTreeMap<Place, u64>,
    /// Keys that were retired before this rotation began.
    found_retired: Option<BTreeMap<Place, u64>>,
    installed: BTreeSet<NodeId>,
    activated: BTreeSet<NodeId>,
    retired: BTreeSet<Place>,
    /// Whether we have waited for in-flight messages under old keys to arrive.
    paused: bool,
}

impl<K: Clone> Rotation<K> {
    /// Starts a rotation to a new key, or continues an earlier one to this key.
    pub fn new(key: K, id: KeyId) -> Self {
        Self {
            id,
            key,
            old: None,
            seen: BTreeMap::new(),
            found_retired: None,
            installed: BTreeSet::new(),
            activated: BTreeSet::new(),
            retired: BTreeSet::new(),
            paused: false,
        }
    }

    /// Treats a member as a new one. Call this if it has restarted, since a restart can undo steps.
    pub fn note_restart(&mut self, member: &NodeId) {
        self.seen.retain(|(holder, _), _| holder != member);
        self.installed.remove(member);
        self.activated.remove(member);
        self.retired.retain(|(holder, _)| holder != member);
    }

    /// Returns the next step. All members must have answered.
    ///
    /// # Errors
    /// Fails if another rotation interferes. Two rotations that revert each other's steps would
    /// never end.
    pub fn next(&mut self, table: &KeyTable) -> Result<Step<K>, Unsettled> {
        let before = std::mem::replace(&mut self.seen, places(table, |_| true));
        let all = table.values().flatten().map(|held| held.id);
        let others: BTreeSet<_> = all.filter(|key| *key != self.id).collect();
        if self.old.is_none() {
            if !self.others_are_done(table)? {
                return Ok(Step::Pause(2));
            }
            self.old = Some(others.clone());
        }
        let old: BTreeSet<_> = self.old.iter().flatten().copied().collect();
        // Until our key is in use, yield to any other rotation.
        if self.activated.is_empty() && !others.is_subset(&old) {
            return Err(Unsettled);
        }
        if let Some(step) = self.introduce_key(table, &before)? {
            return Ok(step);
        }
        // Use listing order rather than sorting by the random key ids, so that runs are
        // reproducible.
        let mut remaining = Vec::new();
        for held in table.values().flatten() {
            if held.id != self.id && old.contains(&held.id) && !remaining.contains(&held.id) {
                remaining.push(held.id);
            }
        }
        for &key in &remaining {
            if let Some(step) = self.retire(key, table)? {
                return Ok(step);
            }
        }
        if !std::mem::replace(&mut self.paused, true) {
            return Ok(Step::Pause(1));
        }
        match (remaining.first(), others.is_empty()) {
            (Some(key), _) if self.is_unchanged(key, table, &before) => {
                Ok(Step::Ask(remove(key, table)))
            }
            (Some(_), _) => Ok(Step::Look),
            (None, true) => Ok(Step::Done),
            (None, false) => Err(Unsettled),
        }
    }

    /// Returns whether no other rotation is in progress.
    ///
    /// A retired key means that another rotation is nearly done, so we give it time to remove the
    /// key. If nothing changes, we assume that it was abandoned.
    fn others_are_done(&mut self, table: &KeyTable) -> Result<bool, Unsettled> {
        let retired = places(table, |retired| retired);
        match self.found_retired.replace(retired.clone()) {
            _ if retired.is_empty() => Ok(true),
            None => Ok(false),
            Some(found) if found == retired => Ok(true),
            Some(_) => Err(Unsettled),
        }
    }

    /// Returns the next step towards installing and activating the new key, or `None` once every
    /// member uses it.
    fn introduce_key(
        &mut self,
        table: &KeyTable,
        before: &BTreeMap<Place, u64>,
    ) -> Result<Option<Step<K>>, Unsettled> {
        let missing = members_where(table, |keys| !may_activate(keys, &self.id));
        if !missing.is_empty() {
            let install = |id: &NodeId| (id.clone(), KeyRequest::Install(self.key.clone()));
            let requests = BTreeMap::from_iter(missing.iter().map(install));
            return record_requests(&mut self.installed, missing)
                .map(|()| Some(Step::Ask(requests)));
        }
        let behind = members_where(table, |keys| primary(keys) != Some(self.id));
        if behind.is_empty() {
            return Ok(None);
        }
        if !self.is_unchanged(&self.id, table, before) {
            return Ok(Some(Step::Look));
        }
        let mut requests = activate(&self.id, table);
        requests.retain(|id, _| behind.contains(id));
        record_requests(&mut self.activated, behind).map(|()| Some(Step::Ask(requests)))
    }

    fn retire(&mut self, key: KeyId, table: &KeyTable) -> Result<Option<Step<K>>, Unsettled> {
        let holders = members_where(table, |keys| may_activate(keys, &key));
        if holders.is_empty() {
            return Ok(None);
        }
        let requests =
            BTreeMap::from_iter(holders.iter().map(|id| (id.clone(), KeyRequest::Retire(key))));
        let places = holders.into_iter().map(|id| (id, key)).collect();
        record_requests(&mut self.retired, places).map(|()| Some(Step::Ask(requests)))
    }

    /// Returns whether the last two listings agree on who holds `key`, and at which revisions.
    fn is_unchanged(&self, key: &KeyId, table: &KeyTable, before: &BTreeMap<Place, u64>) -> bool {
        let listed: BTreeSet<&NodeId> = before.keys().map(|(member, _)| member).collect();
        let same = |id: &NodeId| {
            let place = (id.clone(), *key);
            // A member missing from the previous listing may or may not have had the key.
            listed.contains(&id) && before.get(&place) == self.seen.get(&place)
        };
        table.keys().all(same)
    }
}

/// Returns each member's keys and revisions, filtered by their `retired` flag.
fn places(table: &KeyTable, wanted: impl Fn(bool) -> bool) -> BTreeMap<Place, u64> {
    let mut places = BTreeMap::new();
    for (member, keys) in table {
        let held = keys.iter().filter(|held| wanted(held.retired));
        places.extend(held.map(|held| ((member.clone(), held.id), held.revision)));
    }
    places
}

/// Records the requests that we are about to send. Fails if one is a repeat, since another rotation
/// must have undone it.
fn record_requests<T: Ord>(asked: &mut BTreeSet<T>, now: BTreeSet<T>) -> Result<(), Unsettled> {
    if !asked.is_disjoint(&now) {
        return Err(Unsettled);
    }
    asked.extend(now);
    Ok(())
}

fn members_where(table: &KeyTable, wanted: impl Fn(&[HeldKey]) -> bool) -> BTreeSet<NodeId> {
    let wanted = table.iter().filter(|(_, keys)| wanted(keys));
    wanted.map(|(member, _)| member.clone()).collect()
}

fn may_activate(keys: &[HeldKey], key: &KeyId) -> bool {
    keys.iter().any(|held| held.id == *key && !held.retired)
}

fn primary(keys: &[HeldKey]) -> Option<KeyId> {
    keys.iter().find(|held| held.primary).map(|held| held.id)
}

/// Creates requests that activate the key with the listed revisions.
///
/// A member without the key is sent the unused revision 0, so that it rejects the request if it has
/// received the key in the meantime.
pub fn activate<K>(key: &KeyId, table: &KeyTable) -> Requests<K> {
    with_revisions(key, table, KeyRequest::Activate)
}

/// Creates requests that remove the key with the listed revisions. Revision 0 has the same meaning
/// as in [`activate`].
pub fn remove<K>(key: &KeyId, table: &KeyTable) -> Requests<K> {
    with_revisions(key, table, KeyRequest::Remove)
}

fn with_revisions<K>(
    key: &KeyId,
    table: &KeyTable,
    request: fn(KeyId, Option<u64>) -> KeyRequest<K>,
) -> Requests<K> {
    let revision =
        |keys: &[HeldKey]| keys.iter().find(|held| held.id == *key).map_or(0, |held| held.revision);
    let requests =
        table.iter().map(|(member, keys)| (member.clone(), request(*key, Some(revision(keys)))));
    BTreeMap::from_iter(requests)
}
