//! Sends broadcasts that the application supplies for each packet, as in Go.
//!
//! Their sizes aren't known in advance, so a gossip tick offers all the space that the peer allows,
//! in case one is large. The packet itself stays within the safe size, and the remaining broadcasts
//! follow in further packets.

use bytes::Bytes;

use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::message::{Message, MessageKind};
use crate::node::Peer;
use crate::stats::DropReason;
use crate::wire::PacketWriter;

/// The maximum size of a user message's kind and length prefix.
pub(crate) const MESSAGE_OVERHEAD: usize = 4;

impl Membership {
    /// Asks the application for enough broadcasts to fill this packet, plus `extra_bytes`.
    pub(crate) fn fill_from_application(
        &mut self,
        writer: &mut PacketWriter<'_>,
        to: &Peer,
        extra_bytes: usize,
    ) {
        let overhead = writer.part_overhead() + MESSAGE_OVERHEAD;
        let mut free = writer.remaining() + extra_bytes;
        if free <= overhead || !self.app.has_user_broadcasts() {
            return;
        }
        if self.active_zone().is_some() && self.is_in_other_zone(to) {
            // Other zones get copies of what the application supplies for our own zone.
            return;
        }

        let mut accepted = Vec::new();
        for payload in self.app.user_broadcasts(overhead, free) {
            self.user.unlogged_at = Some(self.clock);
            self.send_supplied_across_zones(&payload);
            // Every message takes at least one byte more than its payload.
            if payload.len() < free {
                free -= payload.len() + 1;
                accepted.push(payload);
            } else {
                self.count_drop(DropReason::TooLargeToSend);
            }
        }
        self.write_or_defer(writer, to, &accepted);
    }

    /// Writes an overflow packet. It always sends or drops the first broadcast, so that we make
    /// progress.
    pub(crate) fn write_supplied(
        &mut self,
        writer: &mut PacketWriter<'_>,
        to: &Peer,
        payloads: &[Bytes],
    ) -> bool {
        let Some((first, others)) = payloads.split_first() else { return false };
        self.write(writer, &Message::User(first));
        self.write_or_defer(writer, to, others);
        true
    }

    /// Writes the broadcasts that fit, and queues another packet for the rest, since the
    /// application already counts them as sent.
    fn write_or_defer(&mut self, writer: &mut PacketWriter<'_>, to: &Peer, payloads: &[Bytes]) {
        let mut deferred = Vec::new();
        for payload in payloads {
            if !writer.is_full() && writer.push(&Message::User(payload)) {
                self.stats.count_sent(MessageKind::User);
            } else {
                deferred.push(payload.clone());
            }
        }

        if !deferred.is_empty() {
            self.send_later(to.clone(), Outgoing::Supplied { payloads: deferred });
        }
    }
}
