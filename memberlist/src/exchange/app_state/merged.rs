//! Passes the application states of peers to the delegate, and remembers the last state of each peer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use memberlist_protocol::NodeId;
use memberlist_protocol::user_state::{Digest, MergedStates, Pending};
use memberlist_transport::lock;

use crate::events::subscription::Hub;
use crate::events::{Notice, StateSource};

/// Passes the application states of peers to the delegate, and remembers the last state of each peer.
#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct UserStates {
    pub(super) hub: Arc<Hub>,
    merged: Mutex<MergedStates>,
    /// The number of requests that are being answered. Each request may hold a whole state.
    serving: AtomicUsize,
}

/// A request that is being answered.
pub(super) struct Serving<'a>(&'a AtomicUsize);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A state that is queued for the delegate, and whose digest is not computed yet.
pub(crate) struct UnhashedState {
    pending: Pending,
    state: Bytes,
}

impl UserStates {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        Self { hub, merged: Mutex::default(), serving: AtomicUsize::new(0) }
    }

    /// Reserves a place to answer a request, if fewer than `most` are being answered.
    pub(super) fn serving(&self, most: usize) -> Option<Serving<'_>> {
        let taken = Serving(&self.serving);
        let others = self.serving.fetch_add(1, Ordering::Relaxed);
        (others < most).then_some(taken)
    }

    /// Returns the digest of the state that was merged last from this peer.
    pub(super) fn held(&self, from: &NodeId) -> Option<Digest> {
        self.merged().get(from)
    }

    /// Queues a state for the delegate, unless it is the same as the last one. Returns whether there was
    /// room.
    pub(super) fn merge(&self, from: &NodeId, digest: Digest, state: Bytes) -> bool {
        // The lock is held until the digest is stored, so that the order is the same as in the queue.
        let mut merged = self.merged();
        if merged.get(from) == Some(digest) {
            return true;
        }
        let from_there = Some(from.clone());
        let taken = self.hub.publish(Notice::UserState {
            from: from_there,
            state,
            source: StateSource::Member,
        });
        if taken {
            merged.insert(from, digest);
        }
        taken
    }

    /// Queues a state that arrived with a push/pull for the delegate.
    ///
    /// Pass the result to [`remember`](Self::remember) when there is time to compute the digest.
    pub(crate) fn merge_pushed(
        &self,
        from: Option<NodeId>,
        state: Bytes,
        source: StateSource,
    ) -> Option<UnhashedState> {
        let mut merged = self.merged();
        let notice = Notice::UserState { from: from.clone(), state: state.clone(), source };
        let taken = self.hub.publish(notice);
        let from = from.filter(|_| taken)?;
        let pending = merged.insert_pushed(&from, source != StateSource::Member)?;
        Some(UnhashedState { pending, state })
    }

    /// Removes the digest of a peer whose state the delegate could not merge, so that the state arrives
    /// again.
    pub(crate) fn forget(&self, from: &NodeId) {
        self.merged().forget(from);
    }

    /// Stores the digest of a state, unless a newer one has arrived from the peer.
    pub(crate) fn remember(&self, UnhashedState { pending, state }: UnhashedState) {
        let digest = Digest::of(&state);
        self.merged().complete(&pending, digest);
    }

    fn merged(&self) -> MutexGuard<'_, MergedStates> {
        // The data is consistent after every call: see `events`.
        lock(&self.merged)
    }
}
