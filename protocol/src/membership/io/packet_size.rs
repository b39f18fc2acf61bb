//! Sizes packets for paths that may silently drop large ones.
//!
//! Only packets up to the safe size can reach every peer, so a packet exceeds it only when a single
//! message requires that. Piggybacked updates never push a packet over the safe size, and pings
//! always stay below it.

use super::Io;
use super::outgoing::Outgoing;
use crate::config::ALIVE_FIXED_BYTES;
use crate::membership::Membership;
use crate::membership::user::supplied::MESSAGE_OVERHEAD;
use crate::node::{MAX_NAME_BYTES, Peer};
use crate::replay::Stamp;
use crate::stats::DropReason;
use crate::wire::Room;

/// How far into each queue we look for large items. Items that were skipped for their size end up
/// at the front.
const LOOKED_AT: usize = 32;

impl Io {
    /// Returns the size of the largest encoded message that we can send to any peer.
    pub(crate) fn largest_part_bytes(&self) -> usize {
        let framing = self
            .dialects()
            .map(|dialect| dialect.packet_overhead(self.has_checksum) + dialect.part_overhead());
        let framing = framing.max().unwrap_or_default();
        self.assured_packet_bytes.saturating_sub(framing + self.outer_overhead)
    }

    /// Returns the size of the largest encoded message that fits within the safe packet size.
    pub(crate) fn safe_part_bytes(&self) -> usize {
        let missing = self.assured_packet_bytes.saturating_sub(self.safe_packet_bytes);
        self.largest_part_bytes().saturating_sub(missing)
    }

    /// Returns the space left in any packet after the outer layers and `bytes`, ignoring the stamp.
    pub(crate) fn room_beside(&self, bytes: usize) -> usize {
        self.assured_packet_bytes.saturating_sub(bytes + self.outer_overhead - self.stamp_bytes())
    }

    pub(crate) fn outer_overhead_bytes(&self) -> usize {
        self.outer_overhead
    }

    fn stamp_bytes(&self) -> usize {
        self.own_session().map_or(0, |_| Stamp::BYTES)
    }
}

impl Membership {
    /// Sets how many bytes the outer layers (label and encryption) add to a packet, and whether
    /// they authenticate it.
    ///
    /// Authenticated packets carry no checksum. Both values may change at any time, and also apply
    /// to queued updates.
    ///
    /// The caller must leave room in a packet for the maximum metadata, this node's name,
    /// [`ALIVE_FIXED_BYTES`] and the outer layers. Otherwise, this node can't refute its own death.
    pub fn set_outer_layers(&mut self, overhead_bytes: usize, authenticate: bool) {
        self.io.outer_overhead = overhead_bytes + self.io.stamp_bytes();
        self.io.has_checksum = self.config.checksum && !authenticate;
        self.drop_what_fits_no_packet();
    }

    /// Sets the packet size that every peer accepts at any time. Call this if the limit differs
    /// between peers.
    ///
    /// Queued updates must fit this size, since they may be sent to any member. The default and
    /// upper limit is [`Config::max_packet_bytes`](crate::Config::max_packet_bytes).
    pub fn set_assured_packet_bytes(&mut self, bytes: usize) {
        self.io.assured_packet_bytes = bytes.min(self.config.max_packet_bytes);
        self.drop_what_fits_no_packet();
    }

    /// Sets the packet size that reaches every peer, outer layers included.
    ///
    /// By default, packets are filled up to the [assured size](Self::set_assured_packet_bytes).
    pub fn set_safe_packet_bytes(&mut self, bytes: usize) {
        self.io.safe_packet_bytes = bytes;
    }

    /// Drops queued items that no longer fit any packet. They would never be sent, and gossip ticks
    /// would never stop.
    fn drop_what_fits_no_packet(&mut self) {
        let can_pull = self.route().all_pull();
        let most = self.io.largest_part_bytes();
        let dropped = self.gossip.drop_longer_than(most, &mut self.io)
            + self.user.drop_longer_than(most, can_pull);
        self.count_drops(DropReason::TooLargeToSend, dropped);
    }

    pub(super) fn packet_limit(&self, to: &Peer, out: &Outgoing, room: &Room) -> usize {
        // Don't rely on a peer's limit beyond the assured size, since the path MTU can shrink.
        let safe_bytes = self.io.safe_packet_bytes.min(self.io.assured_packet_bytes);
        let is_limited = room.max_packet_bytes > safe_bytes && !self.needs_more(to, out);
        if is_limited { safe_bytes } else { room.max_packet_bytes }
    }

    /// Returns whether this packet may need to exceed the safe size to fit its message.
    fn needs_more(&self, to: &Peer, out: &Outgoing) -> bool {
        match out {
            Outgoing::Ping { .. } | Outgoing::IndirectPing { .. } => false,
            Outgoing::Ack { payload, .. } => payload.len() > self.io.safe_part_bytes(),
            Outgoing::Gossip { .. } => self.has_large_item(),
            Outgoing::Supplied { payloads } => {
                let first = payloads.first();
                first.is_some_and(|it| it.len() + MESSAGE_OVERHEAD > self.io.safe_part_bytes())
            }
            Outgoing::Broadcasts { broadcasts, next } => {
                let first = broadcasts.iter().skip(*next).find(|it| it.from != Some(to.addr));
                first.is_some_and(|it| it.encoded.len() > self.io.safe_part_bytes())
            }
            _ => true,
        }
    }

    fn has_large_item(&self) -> bool {
        let most = self.io.safe_part_bytes();
        let longest_alive = ALIVE_FIXED_BYTES + MAX_NAME_BYTES + self.config.max_meta_bytes;
        let of_members = longest_alive > most
            && self.gossip.updates().iter().take(LOOKED_AT).any(|(item, _)| item.len() > most);
        of_members || self.user.next_broadcasts(LOOKED_AT).any(|item| item.len() > most)
    }
}
