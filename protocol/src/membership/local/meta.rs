//! Keeps metadata updates from masking failures.
//!
//! An announcement raises the incarnation, which clears any suspicion of this node. A metadata
//! update doesn't prove that the node can receive anything, though, so it must not replace a
//! refutation:
//! - While no one responds, the node *holds* new metadata, storing it without raising the
//!   incarnation. The next refutation, or the first probe tick after a response, announces it.
//! - A suspicion or death superseded only by metadata updates is still refuted once, which counts
//!   towards the mark in `steady`.
//!
//! During a hold, the old and new metadata share an incarnation, so the node doesn't refute the
//! old.

use std::time::Instant;

use bytes::Bytes;

use super::LocalNode;
use crate::config::ALIVE_FIXED_BYTES;
use crate::error::MetaError;
use crate::membership::{Event, Membership, OperationId};
use crate::node::Node;

/// The state of the recent changes of meta.
#[derive(Debug, Default)]
pub(super) struct MetaChanges {
    /// The number of the latest incarnations that have only changed the meta.
    incarnations: u32,
    hold: Hold,
}

/// Whether the current meta was held.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Hold {
    #[default]
    Never,
    /// The meta still needs an incarnation of its own.
    Active,
    /// The meta has its announcement now, but no caller has waited until that was sent.
    Ended,
}

impl MetaChanges {
    /// Records an announcement of this node. It carries the current meta.
    pub(super) fn note_announcement(&mut self) {
        self.incarnations = 0;
        if self.hold == Hold::Active {
            self.hold = Hold::Ended;
        }
    }
}

impl LocalNode {
    /// Returns whether this node's record has a meta that it has not announced yet.
    pub(crate) fn holds_meta(&self) -> bool {
        self.meta_changes.hold == Hold::Active
    }

    /// Returns the lowest incarnation at which this node refutes a suspicion or a death.
    pub(crate) fn lowest_to_refute(&self) -> u32 {
        self.incarnation.saturating_sub(self.meta_changes.incarnations)
    }
}

impl Membership {
    /// Changes this node's meta and announces it.
    ///
    /// [`Event::BroadcastDone`] reports when the announcement has been sent. It is emitted
    /// immediately if this node is alone, or if no member is responding, in which case the
    /// announcement waits until they do.
    ///
    /// # Errors
    /// Fails if the metadata exceeds [`max_meta_bytes`](crate::Config::max_meta_bytes), or does not
    /// fit in a packet together with the outer layers.
    pub fn update_meta(&mut self, meta: Bytes, now: Instant) -> Result<OperationId, MetaError> {
        let room = self.io.room_beside(self.local.id.as_str().len() + ALIVE_FIXED_BYTES);
        let len = meta.len();
        let limit = self.config.max_meta_bytes.min(room);
        if len > limit {
            return Err(MetaError { len, limit });
        }

        let done = self.next_operation();
        let node = Node { meta, ..Node::clone(&self.own_record().node) };
        let mut waiting = None;
        if self.local.has_left() {
            // A node that has left announces nothing now. The meta applies to a later join.
            self.set_own_node(node);
        } else if self.gets_no_answers() {
            self.hold_meta(node, now);
        } else {
            waiting = self.can_gossip().then_some(done);
            let incarnations = self.local.meta_changes.incarnations + 1;
            self.announce_self(node, waiting, now);
            self.local.meta_changes = MetaChanges { incarnations, hold: Hold::Never };
        }

        if waiting.is_none() {
            self.io.push_event(Event::BroadcastDone(done));
        }
        Ok(done)
    }

    fn hold_meta(&mut self, node: Node, now: Instant) {
        if node == *self.own_record().node {
            return;
        }
        let former = std::mem::replace(&mut self.local.meta_changes.hold, Hold::Active);
        self.set_own_node(node);
        self.io.push_event(Event::Updated(self.own()));

        // The network may work again, and the next probe of a degraded node is far away.
        if former != Hold::Active {
            self.search_for_contact(now);
        }
    }

    /// Announces the held meta, if the reason for its hold has ended.
    pub(crate) fn check_held_meta(&mut self, now: Instant) {
        if !self.gets_no_answers() {
            self.flush_meta(now);
        }
    }

    /// Announces the meta that this node holds back, if any.
    ///
    /// The leave message replaces the announcement and carries no metadata, so call this before
    /// [`leave`](Self::leave), and wait until [`is_flushing_meta`](Self::is_flushing_meta) returns
    /// `false`.
    pub fn flush_meta(&mut self, now: Instant) {
        if !self.local.holds_meta() || self.local.has_left() {
            return;
        }
        // This announcement refutes nothing either.
        let lowest = self.local.lowest_to_refute();
        self.renew(self.local.incarnation, now);
        self.local.meta_changes.incarnations = self.local.incarnation - lowest;
    }

    /// Returns whether metadata was held back and this node's announcement is still queued.
    pub fn is_flushing_meta(&self) -> bool {
        let was_held = self.local.meta_changes.hold != Hold::Never && !self.local.has_left();
        let is_queued = self.can_gossip() && self.gossip.has_update(&self.local.id);
        was_held && is_queued
    }
}
