//! Stores this node's copies of the members' maps.
//!
//! A lagging member could resurrect an old version of a removed map, so a removed copy is *retired*
//! and its version remembered. A dead member's entries are also kept for a while, in case it was
//! only partitioned.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::time::{Duration, Instant};

use siphasher::sip::SipHasher13;

use crate::member_state::MemberState;
use crate::node::NodeId;
use crate::run_id::RunId;
use crate::wire::member_state::{Head, ShortDigest};

/// How long a retired copy keeps its entries, and how long a copy survives while its owner's record
/// has no run id.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(300);
/// `memberlist maps1` as two little-endian integers.
const KEY: (u64, u64) = (0x696c_7265_626d_656d, 0x3173_7061_6d20_7473);

#[derive(Debug)]
pub(super) struct StoredMemberState {
    pub(super) run: RunId,
    pub(super) state: MemberState,
    /// When the copy last advanced. `None` for a restored copy.
    pub(super) changed_at: Option<Instant>,
    /// When the owner's record lost its extensions, leaving us unable to confirm the run.
    pub(super) unconfirmed_since: Option<Instant>,
}

#[derive(Debug)]
struct Retired {
    version: u64,
    state: Option<MemberState>,
    at: Instant,
}

/// The sum of every live copy's hash, which covers its owner, run and version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Digest(u64);

impl Digest {
    /// Shortens the digest for packets. Varying `salt` keeps a collision from repeating.
    pub(super) fn short(self, salt: u8) -> ShortDigest {
        let [a, b, ..] = hash(&[&self.0.to_le_bytes(), &[salt]]).to_le_bytes();
        [salt, a, b]
    }

    pub(super) fn matches(self, short: ShortDigest) -> bool {
        self.short(short[0]) == short
    }
}

fn hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(KEY.0, KEY.1);
    for part in parts {
        hasher.write(part);
    }
    hasher.finish()
}

impl StoredMemberState {
    fn hash(&self, member: &NodeId) -> u64 {
        hash(&[&self.run.0, &self.state.version().to_le_bytes(), member.as_bytes()])
    }
}

/// All our copies of members' maps. None has version 0.
#[derive(Debug, Default)]
pub(super) struct Store {
    live: BTreeMap<NodeId, StoredMemberState>,
    digest: Digest,
    live_bytes: usize,
    retired: BTreeMap<(NodeId, RunId), Retired>,
    retired_bytes: usize,
}

impl Store {
    pub(super) fn get(&self, member: &str) -> Option<&StoredMemberState> {
        self.live.get(member)
    }

    pub(super) fn get_mut(&mut self, member: &str) -> Option<&mut StoredMemberState> {
        self.live.get_mut(member)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeId, &StoredMemberState)> {
        self.live.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    pub(super) fn bytes(&self) -> usize {
        self.live_bytes
    }

    /// Returns the highest version of a map that we have no use for.
    ///
    /// For a retired map, this is one below its last version, so that it can be restored.
    pub(super) fn last_version(&self, member: &str, run: RunId) -> u64 {
        if let Some(copy) = self.get(member).filter(|copy| copy.run == run) {
            return copy.state.version();
        }
        let retired = NodeId::new(member).ok().and_then(|member| self.retired.get(&(member, run)));
        retired.map_or(0, |retired| retired.version - 1)
    }

    /// Returns the versions of all live and recently retired copies.
    pub(super) fn heads(&self, now: Instant) -> impl Iterator<Item = Head<'_>> {
        let live = self.iter().map(|(member, copy)| (member, copy.run, copy.state.version()));
        let recent = self.retired.iter().filter(move |(_, retired)| retired.at + KEPT_FOR > now);
        let retired = recent.map(|((member, run), retired)| (member, *run, retired.version));
        live.chain(retired).map(|(member, run, version)| Head { member, run, version })
    }

    /// Stores a copy, and returns the previous version, or 0.
    pub(super) fn put(
        &mut self,
        member: &NodeId,
        run: RunId,
        state: MemberState,
        changed_at: Option<Instant>,
    ) -> u64 {
        self.take_retired(member, run);
        let old = self.remove(member);
        let unconfirmed_since = old.as_ref().and_then(|old| old.unconfirmed_since);
        let copy = StoredMemberState { run, state, changed_at, unconfirmed_since };
        self.digest.0 = self.digest.0.wrapping_add(copy.hash(member));
        self.live_bytes += copy.state.size();
        self.live.insert(member.clone(), copy);
        old.map_or(0, |old| old.state.version())
    }

    fn remove(&mut self, member: &NodeId) -> Option<StoredMemberState> {
        let copy = self.live.remove(member)?;
        self.digest.0 = self.digest.0.wrapping_sub(copy.hash(member));
        self.live_bytes -= copy.state.size();
        Some(copy)
    }

    pub(super) fn retire(
        &mut self,
        member: &NodeId,
        keeps_entries: bool,
        max_retired: usize,
        now: Instant,
    ) {
        let Some(StoredMemberState { run, state, .. }) = self.remove(member) else { return };
        self.free_retired_place(max_retired);
        let version = state.version();
        let state = keeps_entries.then_some(state);
        self.retired_bytes += state.as_ref().map_or(0, MemberState::size);
        self.retired.insert((member.clone(), run), Retired { version, state, at: now });
    }

    /// Records the version of a map that we can't use, so that later pulls skip it.
    pub(super) fn skip(&mut self, head: Head<'_>, max_retired: usize, now: Instant) {
        let Ok(member) = NodeId::new(head.member) else { return };
        let key = (member, head.run);
        if !self.retired.contains_key(&key) {
            self.free_retired_place(max_retired);
        }

        let new = Retired { version: head.version, state: None, at: now };
        let retired = self.retired.entry(key).or_insert(new);
        retired.version = retired.version.max(head.version);
        if retired.state.is_none() {
            retired.at = now;
        }
    }

    fn free_retired_place(&mut self, max_retired: usize) {
        if self.retired.len() < max_retired {
            return;
        }
        let oldest = self.retired.iter().min_by_key(|(_, retired)| retired.at);
        if let Some((member, run)) = oldest.map(|(key, _)| key.clone()) {
            self.take_retired(&member, run);
        }
    }

    /// Makes a retired copy live again. Returns `None` if there is none, or its entries were
    /// dropped.
    pub(super) fn restore(&mut self, member: &NodeId, run: RunId) -> Option<MemberState> {
        let state = self.retired.get(&(member.clone(), run))?.state.clone()?;
        self.put(member, run, state.clone(), None);
        Some(state)
    }

    fn take_retired(&mut self, member: &NodeId, run: RunId) {
        let state = self.retired.remove(&(member.clone(), run)).and_then(|retired| retired.state);
        self.retired_bytes -= state.map_or(0, |state| state.size());
    }

    /// Returns whether the live copies can grow by `growth` bytes, dropping retired entries to make
    /// room if necessary.
    pub(super) fn make_room(&mut self, growth: usize, limit: usize) -> bool {
        if self.retired_bytes > 0 && self.live_bytes + self.retired_bytes + growth > limit {
            self.drop_entries(|_| true);
        }
        growth == 0 || self.live_bytes + growth <= limit
    }

    fn drop_entries(&mut self, is_due: impl Fn(Instant) -> bool) {
        for retired in self.retired.values_mut().filter(|retired| is_due(retired.at)) {
            self.retired_bytes -= retired.state.take().map_or(0, |state| state.size());
        }
    }

    /// Drops old retired entries, and returns the members whose runs have been unconfirmed for too
    /// long.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<NodeId> {
        let is_due = |since: Instant| since + KEPT_FOR <= now;
        self.drop_entries(is_due);
        let unconfirmed =
            self.iter().filter(|(_, copy)| copy.unconfirmed_since.is_some_and(is_due));
        unconfirmed.map(|(member, _)| member.clone()).collect()
    }

    pub(super) fn check_invariants(&self) -> usize {
        let hashes = self.iter().map(|(member, copy)| copy.hash(member));
        assert_eq!(self.digest, Digest(hashes.fold(0, u64::wrapping_add)));
        let live = self.live.values().map(|copy| copy.state.size());
        let kept = self.retired.values().filter_map(|retired| Some(retired.state.as_ref()?.size()));
        assert_eq!((self.live_bytes, self.retired_bytes), (live.sum(), kept.sum()));
        assert!(self.live.values().all(|copy| copy.state.version() > 0));
        self.live.len() + self.retired.len()
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let kept = self.retired.values().filter(|retired| retired.state.is_some());
        let unconfirmed = self.live.values().filter_map(|copy| copy.unconfirmed_since);
        kept.map(|retired| retired.at).chain(unconfirmed).min().map(|since| since + KEPT_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_state::StateBatch;

    const RUN: RunId = RunId([1, 2, 3, 4]);

    /// Returns a store in which each member has a map of 100 bytes at version 2.
    fn store_of(members: &[&str]) -> Store {
        let set = |state: MemberState, value| {
            state.with_batch(&StateBatch::new().set("k", [value; 91])).unwrap().unwrap()
        };
        let mut store = Store::default();
        for member in members {
            store.put(&id(member), RUN, [1, 2].into_iter().fold(MemberState::default(), set), None);
        }
        store
    }

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    /// The value comes from another implementation of SipHash-1-3.
    #[test]
    fn the_digest_is_the_same_on_all_platforms() {
        assert_eq!(store_of(&["a", "b"]).digest(), Digest(0xd0bc_3908_2634_2bcb));
    }

    #[test]
    fn the_digest_and_the_size_cover_only_live_copies() {
        let mut store = store_of(&["a", "b"]);
        assert_ne!(store.digest(), store_of(&["a"]).digest());
        store.retire(&id("b"), true, 8, Instant::now());
        assert_eq!((store.digest(), store.bytes()), (store_of(&["a"]).digest(), 100));
        assert!(store.restore(&id("b"), RunId::new(9)).is_none());
        assert!(store.restore(&id("b"), RUN).is_some());
        assert_eq!((store.digest(), store.retired_bytes), (store_of(&["b", "a"]).digest(), 0));
    }

    #[test]
    fn the_version_of_an_unusable_map_displaces_the_oldest_retired_copy() {
        let now = Instant::now();
        let mut store = store_of(&["a", "b"]);
        store.retire(&id("a"), true, 2, now);
        store.retire(&id("b"), true, 2, now + KEPT_FOR / 4);

        store.skip(Head { member: "unusable", run: RUN, version: 9 }, 2, now + KEPT_FOR / 2);
        let versions = ["a", "b", "unusable"].map(|member| store.last_version(member, RUN));
        assert_eq!(versions, [0, 1, 8]);
        assert_eq!(store.retired_bytes, 100);
    }

    #[test]
    fn a_retired_copy_keeps_its_version_longer_than_its_entries() {
        let now = Instant::now();
        let mut store = store_of(&["a", "b", "c"]);
        store.retire(&id("a"), true, 2, now);
        store.retire(&id("b"), true, 2, now + KEPT_FOR / 2);
        assert_eq!(store.next_expiry(), Some(now + KEPT_FOR));
        store.expire(now + KEPT_FOR);
        assert_eq!((store.retired_bytes, store.last_version("a", RUN)), (100, 1));
        assert!(store.make_room(100, 200) && !store.make_room(101, 200));
        assert_eq!((store.retired_bytes, store.next_expiry()), (0, None));
        store.retire(&id("c"), false, 2, now + KEPT_FOR);
        assert_eq!(["a", "b", "c"].map(|member| store.last_version(member, RUN)), [0, 1, 1]);
    }
}
