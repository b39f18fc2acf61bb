//! Joins a cluster through a push/pull with a seed (Go `Join`).
//!
//! The seed adds this node, gossips its announcement and returns the member table. Several joins
//! can run concurrently, each with its own result. A busy seed responds with a retry delay (see
//! `backoff`), and one that has left rejects the join.
//!
//! Unlike in Go, a node that has left can rejoin without restarting. Its table is stale by then, so
//! the seed's state takes priority. Members that the seed doesn't list become suspect, but only on
//! the returning node: they may have failed long ago, or the seed may itself be new.

use std::collections::HashMap;
use std::time::Instant;

use crate::membership::event::Death;
use crate::membership::io::exchange::Purpose;
use crate::membership::table::members::Record;
use crate::membership::{Event, Membership, OperationId, StreamRequestKind};
use crate::node::{Node, NodeId, Peer, canonical};
use crate::wire::stream::{RemoteRecord, RemoteState};

impl Membership {
    /// Joins the cluster of a seed. [`Event::JoinDone`] reports the result.
    ///
    /// A node that has left becomes alive again when the join succeeds, unless it has left again by
    /// then.
    ///
    /// If the seed is busy, this node waits for the retry delay and tries the seed or a member that
    /// it suggested. It makes at most ten attempts, starting the last within three times
    /// [`stream_timeout`](crate::Config::stream_timeout) of the first busy response, before failing
    /// with [`ExchangeError::Busy`](crate::ExchangeError::Busy).
    pub fn join(&mut self, seed: Peer) -> OperationId {
        self.local.begin_return();
        self.start_exchange(seed, StreamRequestKind::PushPull { join: true }, Purpose::Join)
    }

    /// Revives this node at its next incarnation, if it had left.
    pub(crate) fn rejoin(&mut self, now: Instant) {
        if !self.local.has_left() {
            return;
        }
        self.local.end_leave();
        let node = Node::clone(&self.own_record().node);
        self.announce_self(node, None, now);
        if self.members.iter().any(|record| record.state().is_gone()) {
            self.arm_reconnect(now);
        }
    }

    /// Rejoins after a leave, preferring the seed's state over our stale table.
    pub(crate) fn adopt_seed_state(&mut self, seed: &RemoteState, now: Instant) {
        let known: HashMap<&NodeId, &RemoteRecord> =
            seed.nodes.iter().map(|record| (&record.node.id, record)).collect();
        for position in 0..self.members.len() {
            let ours = self.members.at(position);
            if self.is_self(&ours.id) {
                continue;
            }
            if known.get(&ours.id).is_some_and(|theirs| has_restarted(ours, theirs)) {
                self.end_former_run(position, now);
            }
        }

        // Our death records are stale. Don't leave tombstones, which would reject the seed's
        // records.
        let own = self.local.id().clone();
        let is_gone = |record: &Record| record.state().is_gone() && record.node.id != own;
        let reaped = self.members.discard(is_gone);
        self.io.push_events(reaped.into_iter().map(Event::Reaped));

        // Members that the seed doesn't list may have failed long ago, or the seed may be new.
        let unconfirmed: Vec<NodeId> = (self.members.iter())
            .filter(|ours| !known.contains_key(&ours.node.id))
            .map(|ours| ours.node.id.clone())
            .collect();
        // Rejoin first, since a node that has left doesn't send suspicions.
        self.rejoin(now);
        for id in unconfirmed {
            self.suspect_quietly(&id, now);
        }
    }

    /// Marks a member as dead because the seed lists a different run of it, so that the seed's
    /// record can replace ours.
    fn end_former_run(&mut self, position: usize, now: Instant) {
        debug!(self, node = ?self.members.at(position).id, "the seed lists another run");
        let declared_by = self.local.id().clone();
        let probe = None;
        let suspicion = None;
        let evidence = None;
        let death = Death { declared_by, at: now, left: false, probe, suspicion, evidence };
        self.mark_gone(position, death, now);
    }
}

/// Returns whether the seed's record is from a different run, judging by a new address or a lower
/// incarnation.
fn has_restarted(ours: &Record, theirs: &RemoteRecord) -> bool {
    ours.state().is_live()
        && (ours.node.addr != canonical(theirs.node.addr)
            || ours.incarnation() > theirs.incarnation)
}
