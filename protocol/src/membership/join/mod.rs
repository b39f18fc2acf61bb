//! Joining: the first exchange of states with a cluster (Go `Join`).
//!
//! A join is a push/pull with a seed. The seed adds this node to its table and gossips the announcement. This node
//! receives the table of the seed. Callers may join several seeds at the same time, and each join has its own result. A
//! busy seed answers with a retry delay, see `busy`. A node that has left rejects joins.
//!
//! A node that has left can join again, and is then alive. In Go, the process must restart. The member table of a
//! returning node is outdated, so the seed's state has priority. Members that the seed does not list may have failed
//! long ago, or the seed may itself be new. So these members become suspect, but only at the returning node.

pub(crate) mod admission;
pub(crate) mod backoff;
pub(crate) mod reconnect;
pub(crate) mod rediscover;
pub(crate) mod seeds;
pub(crate) mod sources;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use super::event::Death;
use super::io::exchange::Purpose;
use super::table::members::Record;
use super::{Event, Membership, OperationId, StreamRequestKind};
use crate::config::ALIVE_FIXED_BYTES;
use crate::node::{Node, NodeId, NodeState, Peer, canonical};
use crate::wire::stream::{RemoteRecord, RemoteState};

impl Membership {
    /// Joins the cluster of a seed. [`Event::JoinDone`] reports the result.
    ///
    /// A node that has left becomes alive again when the join succeeds, unless it has left again by then.
    ///
    /// If the seed is busy, this node joins again after the retry delay, through the seed or through a member that the
    /// seed names. There are at most ten attempts. The last one starts at most three
    /// [`stream_timeout`](crate::Config::stream_timeout) after the first busy answer. The join then fails with
    /// [`ExchangeError::Busy`](crate::ExchangeError::Busy).
    pub fn join(&mut self, seed: Peer) -> OperationId {
        self.returning |= self.leaving;
        self.start_exchange(seed, StreamRequestKind::PushPull { join: true }, Purpose::Join)
    }

    /// Makes a node that has left alive again, at its next incarnation.
    pub(crate) fn rejoin(&mut self, now: Instant) {
        if !self.leaving {
            return;
        }
        self.leaving = false;
        self.returning = false;
        self.leave_operation = None;
        let node = Node::clone(&self.own_record().node);
        self.announce_self(node, None, now);
        if self.members.iter().any(|record| record.state().is_gone()) {
            self.arm_reconnect(now);
        }
    }

    /// Returns to the cluster after a seed has answered. The seed's state has priority.
    pub(crate) fn adopt_seed_state(&mut self, seed: &RemoteState, now: Instant) {
        let known: HashMap<&NodeId, &RemoteRecord> =
            seed.nodes.iter().map(|record| (&record.node.id, record)).collect();
        for position in 0..self.members.len() {
            let ours = self.members.at(position);
            if known.get(&ours.node.id).is_some_and(|theirs| has_restarted(ours, theirs)) {
                self.end_former_run(position, now);
            }
        }
        let own = self.id.clone();
        let is_gone = |record: &Record| record.state().is_gone() && record.node.id != own;
        let reaped = self.members.discard(is_gone);
        self.events.extend(reaped.into_iter().map(Event::Reaped));
        let unconfirmed: Vec<NodeId> = (self.members.iter())
            .filter(|ours| !known.contains_key(&ours.node.id))
            .map(|ours| ours.node.id.clone())
            .collect();
        self.rejoin(now);
        for id in unconfirmed {
            self.suspect_quietly(&id, now);
        }
    }

    /// Marks a member as dead, because the seed lists another run of it. The seed's record then replaces it.
    fn end_former_run(&mut self, position: usize, now: Instant) {
        let declared_by = self.id.clone();
        let (probe, suspicion, evidence) = (None, None, None);
        let death = Death { declared_by, at: now, left: false, probe, suspicion, evidence };
        self.members.at_mut(position).death = Some(Arc::new(death));
        self.members.set_state(position, NodeState::Dead, now);
        self.events.push_back(Event::Gone(self.members.at(position).to_member()));
    }

    /// Changes this node's meta and announces it.
    ///
    /// [`Event::BroadcastDone`] reports when the announcement has been sent. The event comes at once if there is no
    /// other member.
    ///
    /// # Errors
    /// Fails if the meta exceeds [`max_meta_bytes`](crate::Config::max_meta_bytes), or does not fit a packet together
    /// with the outer layers.
    pub fn update_meta(
        &mut self,
        meta: bytes::Bytes,
        now: Instant,
    ) -> Result<OperationId, crate::error::MetaError> {
        let beside =
            self.id.as_str().len() + ALIVE_FIXED_BYTES + self.outer_overhead - self.stamp_bytes();
        let room = self.assured_packet_bytes.saturating_sub(beside);
        let (len, limit) = (meta.len(), self.config.max_meta_bytes.min(room));
        if len > limit {
            return Err(crate::error::MetaError { len, limit });
        }
        let done = self.next_operation();
        let mut node = Node::clone(&self.own_record().node);
        node.meta = meta;
        if self.leaving {
            // A node that has left announces nothing now. The meta applies to a later join.
            if let Some(position) = self.members.position(self.id.as_str()) {
                self.members.set_node(position, Arc::new(node));
            }
            self.events.push_back(Event::BroadcastDone(done));
            return Ok(done);
        }
        let waiting = self.can_gossip().then_some(done);
        self.announce_self(node, waiting, now);
        if waiting.is_none() {
            self.events.push_back(Event::BroadcastDone(done));
        }
        Ok(done)
    }

    /// Returns whether gossip can reach another live member.
    pub(crate) fn can_gossip(&self) -> bool {
        let own = usize::from(self.own_record().state().is_live());
        let has_gossip = !self.config.gossip_interval.is_zero() && self.config.gossip_nodes > 0;
        self.members.live() > own && has_gossip
    }
}

/// Returns whether the seed lists another run of this member: at another address, or at a lower incarnation.
fn has_restarted(ours: &Record, theirs: &RemoteRecord) -> bool {
    ours.state().is_live()
        && (ours.node.addr != canonical(theirs.node.addr)
            || ours.incarnation() > theirs.incarnation)
}
