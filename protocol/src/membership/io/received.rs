//! Tracks the replies that a received packet may trigger, and what it revealed about its sender.

use crate::membership::Membership;
use crate::node::{NodeId, Peer};
use crate::replay::Stamp;
use crate::stats::DropReason;
use crate::wire::Dialect;

/// The minimum size of a ping in bytes. Only a ping without a source is shorter, and neither this
/// library nor Go sends one.
const MIN_PING_BYTES: usize = 24;

/// The number of pings that are answered in every packet, even in a very short one.
const MIN_ANSWERS: usize = 2;

/// The answers that one packet may still get, and what is known about its sender.
#[derive(Debug)]
pub(crate) struct Received {
    /// The wire format of the packet and of the answers.
    pub(crate) dialect: Dialect,
    /// The stamp of the packet. If this node checks stamps, it is fresh.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) left: usize,
    /// Whether an answer to this packet may still carry updates. Only one answer does. Otherwise
    /// many short pings could cause many full packets.
    pub(crate) may_carry_updates: bool,
    /// Whether an answer to an outdated update may still be sent. A normal packet needs at most
    /// one.
    pub(crate) may_answer_old_update: bool,
    /// The sender and its incarnation in this node's table, if the packet has an outdated leave
    /// message of the sender.
    pub(crate) old_leave: Option<(Peer, u32)>,
    /// The member that sent the packet, once a message has identified it.
    pub(crate) sender: Option<NodeId>,
    /// The digest of the sender's view.
    pub(crate) view: Option<u64>,
    /// Whether a message of the packet has shown that updates of the sender are accepted.
    pub(crate) is_accepted: bool,
    /// Whether some updates of the packet were rejected.
    pub(crate) has_refused: bool,
}

impl Received {
    fn take(&mut self) -> bool {
        let any = self.left > 0;
        self.left = self.left.saturating_sub(1);
        any
    }
}

impl Membership {
    /// Returns the limit for answers to a packet of `packet_bytes` bytes.
    ///
    /// Compression or missing fields can fit many pings into a few bytes. Without the limit, such a
    /// packet would cause many answers.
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

    /// Uses up one of the answers that a packet may get. Returns `false` and counts a drop if none
    /// is left. The limit keeps a small packet from causing many answers.
    pub(crate) fn take_answer(&mut self, received: &mut Received) -> bool {
        let taken = received.take();
        if !taken {
            self.count_drop(DropReason::TooManyAnswers);
        }
        taken
    }
}
