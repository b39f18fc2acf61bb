//! Delivers and forwards user broadcasts.
//!
//! A member that receives a broadcast for the first time delivers it to its application and
//! forwards it. In Go, only the original sender sends a broadcast, and Serf adds the forwarding.
//!
//! The application sees each broadcast at most once, however late a duplicate arrives (see `seen`).
//! Each member forwards it once, for up to [`MAX_HOPS`] hops. A node that has left still does,
//! because a broadcast would otherwise end there when many members leave at once.

use std::net::SocketAddr;
use std::time::Instant;

use super::log::OTHERS;
use super::queue::{Priority, Queued};
use crate::membership::{Membership, Relation};
use crate::message::{Broadcast, BroadcastKind, Fragment, Message};
use crate::node::NodeId;
use crate::stats::DropReason;

/// The most times that a broadcast is forwarded. Gossip needs far fewer hops at any supported
/// cluster size.
const MAX_HOPS: u8 = 32;

impl Membership {
    /// Handles a whole broadcast or a fragment, which `message` tells apart.
    pub(crate) fn handle_broadcast(
        &mut self,
        from: SocketAddr,
        broadcast: &Broadcast<'_>,
        message: &Message<'_>,
        now: Instant,
    ) {
        let Broadcast { origin, hops, fanout, .. } = *broadcast;
        let Ok(id) = NodeId::new(origin) else { return self.count_drop(DropReason::BadName) };
        let is_new = match message {
            Message::Fragment(fragment) => self.take_fragment(from, &id, fragment, now),
            _ => self.take_broadcast(from, &id, broadcast, now, now),
        };
        if !is_new || hops >= MAX_HOPS || self.config.max_user_broadcasts == 0 {
            return;
        }

        let priority = match broadcast.priority {
            0 => Priority::High,
            1 => Priority::Normal,
            _ => Priority::Low,
        };
        let part = Broadcast { hops: hops + 1, ..*broadcast };
        let encoded = self.io.encode(&match *message {
            Message::Fragment(fragment) => Message::Fragment(Fragment { part, ..fragment }),
            _ => Message::Broadcast(part),
        });
        // The origin's packets may be larger than ours. Our children then pull the broadcast.
        if encoded.len() > self.io.largest_part_bytes() && matches!(message, Message::Fragment(_)) {
            return;
        }
        self.user.window.note_received();
        let mut queued = Queued::new(Some(from), broadcast.kind, now);
        queued.tree = (fanout > 0).then_some((id, fanout));
        self.queue_user(encoded, Relation::Unique, priority, queued);
    }

    /// Logs a broadcast, and delivers it unless we have its replacement. Returns whether it is new.
    pub(super) fn take_broadcast(
        &mut self,
        from: SocketAddr,
        origin: &NodeId,
        broadcast: &Broadcast<'_>,
        sent_at: Instant,
        now: Instant,
    ) -> bool {
        // Log duplicates too, since `seen` may have closed a number that the log still lacks.
        let is_logged = broadcast.kind != BroadcastKind::Unlogged && self.own_record().catches_up();
        let log = &mut self.user.log;
        let is_current = !is_logged || log.insert((origin, OTHERS), broadcast, sent_at, now);

        let Broadcast { epoch, sequence, payload, .. } = *broadcast;
        let is_member = |name: &NodeId| self.members.position(name.as_str()).is_some();
        // Our own broadcasts can be forwarded back to us, and count as duplicates.
        if self.is_self(origin) || !self.user.seen.insert(origin, epoch, sequence, is_member) {
            self.stats.broadcasts_repeated += 1;
            return false;
        }
        if !is_logged {
            self.user.unlogged_at = Some(now);
        }
        if is_current {
            self.user.has_delivered = true;
            if !self.io.has_room_for_message() {
                self.note_deliveries(true, now);
            }
            self.deliver(from, Some(origin.clone()), payload);
        }
        true
    }
}
