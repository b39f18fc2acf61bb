//! Confirms that other members have received an update about this node.
//!
//! A matching view digest shows that a member has the update. Digests require delta sync, so
//! nothing is tracked without it.

use std::time::{Duration, Instant};

use super::LocalNode;
use crate::node::NodeId;

/// The number of members that must show the same view as this node to confirm its update.
const UPDATE_CONFIRMATIONS: usize = 3;

/// An update of this node that is not confirmed yet. Confirmed means that several members have
/// received it.
#[derive(Debug)]
pub(crate) struct OwnUpdate {
    since: Instant,
    /// The members that have shown an equal view, since a member last showed a different one.
    received_by: Vec<NodeId>,
}

impl LocalNode {
    /// Starts to count the members that have received a new update.
    pub(super) fn track_update(&mut self, now: Instant) {
        self.own_update = Some(OwnUpdate { since: now, received_by: Vec::new() });
    }

    pub(crate) fn stop_tracking_update(&mut self) {
        self.own_update = None;
    }

    /// Counts a member's view digest. `is_equal` tells whether the member has the same view as this
    /// node, and so has received its update.
    ///
    /// The update is confirmed when several members in a row show an equal view. The result is then
    /// the time that this took.
    pub(crate) fn count_confirmation(
        &mut self,
        from: &NodeId,
        is_equal: bool,
        live_members: usize,
        now: Instant,
    ) -> Option<Duration> {
        let wanted = UPDATE_CONFIRMATIONS.min(live_members.saturating_sub(1)).max(1);
        let update = self.own_update.as_mut()?;
        if !is_equal {
            update.received_by.clear();
            return None;
        }
        if !update.received_by.contains(from) {
            update.received_by.push(from.clone());
        }
        if update.received_by.len() < wanted {
            return None;
        }

        let since = update.since;
        self.own_update = None;
        Some(now.saturating_duration_since(since))
    }
}
