//! Packet sizes on paths that may lose large packets.
//!
//! A packet up to the safe size reaches every peer. A larger one may be lost without an error. So a packet exceeds the
//! safe size only if a single message needs more space. Additional updates never enlarge a packet beyond the safe size,
//! and pings always stay below it.

use super::outgoing::Outgoing;
use crate::config::ALIVE_FIXED_BYTES;
use crate::membership::Membership;
use crate::wire::Room;

/// The longest name in bytes.
const MAX_NAME_BYTES: usize = 255;
/// The number of items that are checked in each queue. An item that was not sent because of its size moves to the
/// front.
const LOOKED_AT: usize = 32;

impl Membership {
    /// Sets the packet size that reaches every peer, outer layers included.
    ///
    /// Without a call, packets are filled up to [`Config::max_packet_bytes`](crate::Config::max_packet_bytes).
    pub fn set_safe_packet_bytes(&mut self, bytes: usize) {
        self.safe_packet_bytes = bytes;
    }

    /// Returns the largest size for this packet.
    pub(crate) fn packet_limit(&mut self, out: &Outgoing, room: &Room) -> usize {
        match room.max_packet_bytes > self.safe_packet_bytes && !self.needs_more(out) {
            true => self.safe_packet_bytes,
            false => room.max_packet_bytes,
        }
    }

    /// Returns whether the packet may carry a message that does not fit the safe size.
    fn needs_more(&mut self, out: &Outgoing) -> bool {
        match out {
            Outgoing::Ping { .. } | Outgoing::IndirectPing { .. } => false,
            Outgoing::Ack { payload, .. } => payload.len() > self.safe_part_bytes(),
            Outgoing::Gossip { eager, .. } => {
                self.has_large_item() || (!eager && self.app.has_user_broadcasts())
            }
            _ => true,
        }
    }

    /// Returns the longest encoded message in bytes that fits a packet of the safe size.
    fn safe_part_bytes(&self) -> usize {
        let missing = self.assured_packet_bytes.saturating_sub(self.safe_packet_bytes);
        self.largest_part_bytes().saturating_sub(missing)
    }

    /// Returns whether a queued item does not fit a packet of the safe size.
    fn has_large_item(&self) -> bool {
        let most = self.safe_part_bytes();
        let longest_alive = ALIVE_FIXED_BYTES + MAX_NAME_BYTES + self.config.max_meta_bytes;
        let of_members = longest_alive > most
            && self.updates.iter().take(LOOKED_AT).any(|(item, _)| item.len() > most);
        let mut user = self.user.queues.iter().flat_map(|queue| queue.iter().take(LOOKED_AT));
        of_members || user.any(|(item, _)| item.len() > most)
    }
}
