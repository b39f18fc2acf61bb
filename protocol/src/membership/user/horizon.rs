//! Remembers this node's join, which divides the broadcasts that it is owed from the older ones.
//!
//! A joiner gets no broadcast from before its join. Its seed's application state stands for those.

use std::time::{Duration, Instant};

use super::log::MAX_AGE;
use crate::node::{NodeId, Peer};

#[derive(Debug, Default)]
pub(crate) struct Horizon {
    /// When we started, or when our join began.
    pub(super) joined_at: Option<Instant>,
    /// Cleared by a leave, but not by the loss of our name, which the application didn't ask for.
    pub(crate) has_joined: bool,
    /// The member whose application state we got at our join.
    pub(super) seed: Option<NodeId>,
}

impl Horizon {
    /// Returns the time since our join.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.joined_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }

    /// Returns whether the state from our join has what `peer` has had for this long.
    pub(super) fn covers(&self, peer: &Peer, age: Duration, now: Instant) -> bool {
        // The seed may have been cut off from another peer, for as long as logs reach back.
        let margin = if peer.name == self.seed { Duration::ZERO } else { MAX_AGE };
        age >= self.age(now) + margin
    }

    pub(crate) fn note_join_attempt(&mut self, now: Instant) {
        if !self.has_joined {
            self.joined_at = Some(now);
        }
    }

    /// Notes an exchange of states with another node. Only the first one since our start or our
    /// leave is our join.
    pub(crate) fn note_merge(&mut self, with: Option<&NodeId>) {
        if !std::mem::replace(&mut self.has_joined, true) {
            self.seed = with.cloned();
        }
    }
}
