//! Tracks the replies that a received packet may trigger, and what it revealed about its sender.

use crate::membership::Membership;
use crate::node::{NodeId, Peer};
use crate::replay::Stamp;
use crate::stats::DropReason;
use crate::wire::Dialect;

/// The minimum size of a ping in bytes. Only a ping without a source is shorter, and neither this
/// library nor Go sends one.
const MIN_PING_BYTES: usize = 24;

/// Even the shortest packet may trigger this many replies.
const MIN_ANSWERS: usize = 2;

#[derive(Debug)]
pub(crate) struct Received {
    /// The packet's wire format, which replies use too.
    pub(crate) dialect: Dialect,
    /// Already checked for freshness, if replay protection is on.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) left: usize,
    /// Only one reply per packet may carry updates, or a batch of short pings could trigger many
    /// full packets.
    pub(crate) may_carry_updates: bool,
    /// We correct at most one outdated update per packet, which is all that a normal packet needs.
    pub(crate) may_answer_old_update: bool,
    /// Set if the packet contains an outdated leave message from its sender. Holds the sender and
    /// the incarnation we have on record.
    pub(crate) old_leave: Option<(Peer, u32)>,
    pub(crate) sender: Option<NodeId>,
    pub(crate) view: Option<u64>,
    /// Set once a message proves that we can accept updates from the sender.
    pub(crate) is_accepted: bool,
    /// Whether we rejected updates because we don't know the sender.
    pub(crate) has_refused: bool,
}

impl Membership {
    /// Starts tracking a packet, with a reply budget proportional to its size.
    ///
    /// Compression or omitted fields can squeeze many pings into a few bytes, which would otherwise
    /// allow traffic amplification.
    pub(crate) fn received_packet(&self, dialect: Dialect, packet_bytes: usize) -> Received {
        let most = self.config.max_packet_bytes / MIN_PING_BYTES;
        let paid = (packet_bytes / MIN_PING_BYTES).max(MIN_ANSWERS);
        Received {
            dialect,
            stamp: None,
            left: paid.min(most),
            may_carry_updates: true,
            may_answer_old_update: true,
            old_leave: None,
            sender: None,
            view: None,
            is_accepted: false,
            has_refused: false,
        }
    }

    /// Takes one reply from the packet's anti-amplification budget. Returns `false` and counts a
    /// drop if it is exhausted.
    pub(crate) fn take_answer(&mut self, received: &mut Received) -> bool {
        if received.left == 0 {
            self.count_drop(DropReason::TooManyAnswers);
            return false;
        }
        received.left -= 1;
        true
    }
}
