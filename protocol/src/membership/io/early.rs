//! Replay protection for *early copies*: reliable messages also sent as one stamped packet.
//!
//! The caller sends the same message on a stream and deduplicates by identifier. This module
//! rejects replayed or delayed copies:
//! - A copy needs a fresh stamp for the session in the receiver's record, so only that process
//!   accepts it, and only once.
//! - Each later stream opens with a higher stamp, which invalidates all earlier copies. A copy
//!   therefore can't be accepted after a stream has delivered its message and the identifier has
//!   been evicted.

use bytes::Bytes;

use super::outgoing::Outgoing;
use super::received::Received;
use crate::membership::{Event, Membership};
use crate::message::{Early, Message};
use crate::node::{NodeId, Peer};
use crate::replay::Stamp;
use crate::stats::DropReason;
use crate::wire::Dialect;

impl Membership {
    /// Sends a message's early copy. Returns `false` if the member doesn't accept copies of this
    /// size.
    #[doc(hidden)]
    pub fn send_early_copy(&mut self, to: Peer, id: [u8; 16], payload: Bytes) -> bool {
        let copy = Early { id, origin: self.local.id().as_str(), payload: &payload };
        let mut part = Vec::new();
        Dialect::Native.encode(&Message::Early(copy), &mut part);
        if part.len() > self.io.safe_part_bytes() {
            return false;
        }

        // Stamp the copy now, so that any stream opened later gets a higher stamp.
        let Some(stamp) = to.name.as_ref().and_then(|name| self.stamp_for_member(name)) else {
            return false;
        };
        self.send_later(to, Outgoing::Early { id, copy: Some((stamp, payload)) });
        true
    }

    /// Confirms an [`Event::EarlyCopy`].
    #[doc(hidden)]
    pub fn send_early_receipt(&mut self, to: Peer, id: [u8; 16]) {
        self.send_later(to, Outgoing::Early { id, copy: None });
    }

    /// Returns the next stamp for an early copy or a new stream, if the member has a session.
    ///
    /// This takes the session from the member's record, because the one last seen at its address
    /// could be changed by a spoofed packet.
    #[doc(hidden)]
    pub fn stamp_for_member(&mut self, name: &NodeId) -> Option<Stamp> {
        let session = self.members.known(name.as_str())?.node.extensions.session()?;
        Some(self.io.guard()?.stamp(session))
    }

    /// Invalidates early copies sent before the stream that opened with `stamp`.
    #[doc(hidden)]
    pub fn note_opening(&mut self, stamp: Stamp) {
        if let Some(guard) = self.io.guard() {
            guard.note_opening(stamp);
        }
    }

    pub(super) fn handle_early(&mut self, from: &Peer, early: &Early<'_>, received: &mut Received) {
        // Without a replay guard, the stamp is unchecked and the copy could be a replay.
        let (Some(guard), Some(stamp)) = (self.io.guard(), received.stamp) else {
            return self.count_drop(DropReason::UnknownKind);
        };
        let Early { id, origin, payload } = *early;
        // The decoder only lets one invalid name through: the empty one, which marks a receipt.
        let Ok(claimed) = NodeId::new(origin) else {
            return self.io.push_event(Event::EarlyReceipt(id));
        };

        // Drop a copy that a stream has overtaken, since the stream delivers the same message.
        if guard.precedes_opening(stamp) || !self.take_answer(received) {
            return;
        }

        let origin = from.name.clone().unwrap_or(claimed);
        // If the copy overtook its sender's join, the application couldn't reply. Leave the message
        // to the slower stream.
        if !self.members.is_live(&origin) {
            return;
        }
        let payload = Bytes::copy_from_slice(payload);
        self.io.push_event(Event::EarlyCopy { id, from: from.clone(), origin, payload });
    }
}
