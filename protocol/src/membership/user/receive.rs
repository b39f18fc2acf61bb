//! User broadcasts: messages from the application of one member to the applications of all others.
//!
//! A member that receives a broadcast for the first time delivers it to its application and
//! forwards it. In Go, only the original sender sends a broadcast, and Serf adds the forwarding.
//!
//! The application sees each broadcast at most once, however late a duplicate arrives (see `seen`).
//! Each member forwards it once, for up to [`MAX_HOPS`] hops.

use std::net::SocketAddr;
use std::time::Instant;

use super::queue::Priority;
use crate::membership::Membership;
use crate::message::{Broadcast, Message};
use crate::node::NodeId;
use crate::stats::DropReason;

/// The number of members that may forward a broadcast one after the other. In clusters of any
/// supported size, gossip needs far fewer.
const MAX_HOPS: u8 = 32;

impl Membership {
    /// Delivers a new broadcast to the application, and forwards it.
    pub(crate) fn handle_broadcast(
        &mut self,
        from: SocketAddr,
        broadcast: &Broadcast<'_>,
        now: Instant,
    ) {
        let Broadcast { origin, epoch, sequence, hops, payload, .. } = *broadcast;
        let Ok(id) = NodeId::new(origin) else { return self.count_drop(DropReason::BadName) };
        let members = &self.members;
        let is_member = |name: &NodeId| members.position(name.as_str()).is_some();
        // Members may forward a broadcast to its origin, where it counts as a repetition.
        if self.is_self(origin) || !self.user.seen.insert(&id, epoch, sequence, is_member) {
            self.stats.broadcasts_repeated += 1;
            return;
        }
        self.deliver(from, Some(id), payload);

        // A member that has left does not forward broadcasts.
        if hops >= MAX_HOPS || self.config.max_user_broadcasts == 0 || self.local.has_left() {
            return;
        }

        let priority = match broadcast.priority {
            0 => Priority::High,
            1 => Priority::Normal,
            _ => Priority::Low,
        };
        let next = Broadcast { hops: hops + 1, ..*broadcast };
        let encoded = self.io.encode(&Message::Broadcast(next));
        self.forward_broadcast(encoded, priority, from, now);
    }
}
