//! Merges received state into the member table in slices, so that probes are answered in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use crate::membership::io::outgoing::Outgoing;
use crate::membership::table::stale::Via;
use crate::membership::table::transition::is_other_run;
use crate::membership::{Event, Membership, OperationId};
use crate::message::{Alive, Dead, Suspect};
use crate::node::{Node, NodeId, NodeState, Peer, canonical};
use crate::stats::DropReason;
use crate::wire::WireFormat;
use crate::wire::stream::{Held, RemoteRecord, RemoteState};

/// Records that are merged before other work continues.
const SLICE_RECORDS: usize = 256;
/// The largest cluster in which a joiner forwards records of its seed. In a larger mass join, the
/// packets of gossip are full, and delta sync completes the tables at a lower cost.
const FORWARDS_UP_TO_MEMBERS: usize = 64;

/// The origin of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// This node joined the peer.
    Joined(OperationId),
    /// This node asked a peer that it did not know.
    Met,
    /// The peer joined this node.
    Joining,
    /// The peers are members of one cluster.
    Exchanged,
}

/// A state that is being merged.
#[derive(Debug)]
pub(crate) struct Merge {
    origin: Origin,
    /// This node's incarnation at the start of the merge.
    incarnation: u32,
    peer: Peer,
    /// The sender's name, as the state gives it.
    from: Option<NodeId>,
    /// The member that is held responsible for the state's suspicions and deaths.
    reporter: Option<NodeId>,
    /// Whether the transport has verified the peer's name. If not, it is the name that this node
    /// asked for.
    verified: bool,
    records: VecDeque<RemoteRecord>,
    user_state: Bytes,
    total: usize,
    /// Whether this node joins without members. The cluster has most of the seed's records then, so
    /// this node forwards at most those that it also
    /// [receives by gossip](Membership::forward_seed_record).
    is_quiet: bool,
    _held: Held,
}

impl Membership {
    pub(crate) fn merge(
        &mut self,
        peer: Peer,
        verified: bool,
        state: RemoteState,
        origin: Origin,
        now: Instant,
    ) {
        self.count_drops(DropReason::Malformed, state.skipped);
        for reason in &state.refused {
            self.count_drop(*reason);
        }

        if matches!(origin, Origin::Joined(_)) {
            // The peer may send from another address than the advertised one.
            self.accept_source(peer.addr);
            if self.local.is_returning() {
                self.adopt_seed_state(&state, now);
            }
        }

        let total = state.nodes.len();
        let from = (state.from.clone().or_else(|| peer.name.clone()))
            .or_else(|| name_at(&peer, &state.nodes).cloned());
        self.repeat_move(from.as_ref(), &state.nodes);
        let reporter = from.clone().or_else(|| self.cut_off_member_at(&peer, &state.nodes, now));

        let incarnation = self.local.incarnation();
        // A quiet merge relies on delta sync to repair the tables that lack a record.
        let is_quiet = matches!(origin, Origin::Joined(_))
            && self.members.live() == 1
            && self.config.wire_format == WireFormat::Native
            && self.uses_delta_sync();
        self.sync.merges.push_back(Merge {
            origin,
            incarnation,
            peer,
            from,
            reporter,
            verified,
            records: state.nodes.into(),
            user_state: state.user_state,
            total,
            is_quiet,
            _held: state.held,
        });
        self.merge_slice(now);
    }

    /// Merges the next slice of the oldest state. The rest follows with later calls.
    pub(crate) fn merge_slice(&mut self, now: Instant) {
        self.sync.merge_due = None;
        let Some(mut merge) = self.sync.merges.pop_front() else {
            return;
        };

        for _ in 0..SLICE_RECORDS {
            let Some(record) = merge.records.pop_front() else {
                break;
            };
            let node = &record.node;
            if merge.verified && self.claims_other_name(&merge.peer, node.id.as_str(), node.addr) {
                self.count_drop(DropReason::IdentityMismatch);
                continue;
            }

            // A state that this node has requested may have the incarnation of its earlier run.
            if matches!(merge.origin, Origin::Joined(_) | Origin::Met) {
                self.local.catch_up(&record);
            }
            let is_quiet = merge.is_quiet && self.members.position(&node.id).is_none();
            if !self.redirect_stale_record(&record, merge.reporter.as_ref(), now) {
                self.merge_record(&record, now);
            }
            // The cluster has the seed's records already, so this node does not gossip them.
            if is_quiet {
                self.gossip.remove_update(&node.id);
                if let Some(record) = self.members.get_mut(&node.id) {
                    record.is_unforwarded = true;
                }
            }
            self.local.end_catch_up();
        }

        if merge.records.is_empty() {
            self.merged(merge);
        } else {
            // States take turns, so that a small one does not wait for a large one.
            self.sync.merges.push_back(merge);
        }
        self.release_packets(now);
        self.watch_view(now);
        // The views can be equal only after the last record is merged.
        if self.sync.merges.is_empty() {
            self.ask_for_view();
        } else {
            self.sync.merge_due = Some(now);
        }
    }

    /// Returns a cut-off member on the peer's host. An inbound push/pull in Go's format has no
    /// sender name and comes from an ephemeral port, so only its IP address identifies it.
    fn cut_off_member_at(
        &self,
        peer: &Peer,
        nodes: &[RemoteRecord],
        now: Instant,
    ) -> Option<NodeId> {
        let ip = canonical(peer.addr).ip();
        (nodes.iter())
            .filter(|record| record.state == NodeState::Alive && record.node.addr.ip() == ip)
            .find(|record| self.was_cut_off(&record.node.id, now))
            .map(|record| record.node.id.clone())
    }

    /// Handles a record that is a [stale](crate::membership::table::stale) report, and returns
    /// whether it was one. `merge_record` can't tell, because it reports in this node's name.
    fn redirect_stale_record(
        &mut self,
        record: &RemoteRecord,
        reporter: Option<&NodeId>,
        now: Instant,
    ) -> bool {
        let (Some(from), NodeState::Suspect | NodeState::Dead) = (reporter, record.state) else {
            return false;
        };
        let report = Suspect { incarnation: record.incarnation, node: &record.node.id, from };
        self.redirect_stale_report(&report, Via::Merge, now)
    }

    /// Forwards a record from the seed's table when its announcement arrives by gossip. Gossip
    /// shows that the record is new, so other members may lack it. Does nothing above
    /// [`FORWARDS_UP_TO_MEMBERS`].
    pub(crate) fn forward_seed_record(&mut self, alive: &Alive<'_>, now: Instant) {
        if self.members.live() > FORWARDS_UP_TO_MEMBERS {
            return;
        }
        let Some(record) = self.members.get_mut(alive.node) else { return };
        let is_current =
            record.state() == NodeState::Alive && record.incarnation() == alive.incarnation;
        if is_current && std::mem::take(&mut record.is_unforwarded) {
            let node = Arc::clone(&record.node);
            self.queue_announcement(node, alive.incarnation, now);
        }
    }

    /// Reports the end of a merge. The application gets the peer's state after the peer's members.
    fn merged(&mut self, merge: Merge) {
        let joined = matches!(merge.origin, Origin::Joined(_));
        if joined {
            self.start_greeting();
        }
        let was_requested = joined || merge.origin == Origin::Met;
        if was_requested && self.local.incarnation() != merge.incarnation {
            // The peer had another record of this node. Other members may not know its address.
            let to = merge.peer.clone();
            let dialect = self.dialect_for(&merge.peer);
            self.send_later(Outgoing::OwnAlive { to, dialect });
        }

        self.offer_maps(merge.from.as_ref());
        let answered = merge.from.clone();
        // A node whose own address is among its seeds joins itself, too.
        let is_own = answered.as_ref() == Some(self.local.id());
        if joined && !is_own {
            self.sync.last_seed = answered.clone().map(|seed| (seed, self.clock));
            self.begin_loading_maps(answered.clone());
        }

        if !merge.user_state.is_empty() && !is_own {
            let join = joined || merge.origin == Origin::Joining;
            let from = merge.from;
            let state = merge.user_state;
            self.io.push_event(Event::UserState { from, state, join });
        }

        if let Origin::Joined(id) = merge.origin {
            // The seed's name, if the caller did not know it.
            let peer = Peer { name: answered, ..merge.peer };
            let result = Ok(merge.total);
            self.io.push_event(Event::JoinDone { id, peer, result });
        }
    }

    /// Applies one record of a state.
    ///
    /// A death counts only as a suspicion, so that the member can refute. The same goes for a leave
    /// message if the member is alive at another address here, and no run id shows whether it comes
    /// from an earlier run. Go accepts it.
    pub(crate) fn merge_record(&mut self, record: &RemoteRecord, now: Instant) {
        let node = record.node.id.as_str();
        let incarnation = record.incarnation;
        let listed = self.members.get(node).filter(|listed| !self.is_self(&listed.id));
        let is_other_run = listed.is_some_and(|it| is_other_run(&it.node, record.node.run_id()));
        match record.state {
            NodeState::Alive => {
                let extensions = record.node.extensions.as_bytes();
                self.alive(&Alive::of(&record.node, incarnation), extensions, now);
            }
            NodeState::Left if is_other_run || !self.lives_elsewhere(&record.node) => {
                self.left_in_run(
                    &Dead { incarnation, node, from: node },
                    record.node.run_id(),
                    now,
                );
            }
            // `dead` only starts a verification here, in which the member can still refute. It
            // would take a death of this node for a leave message, since this node is the sender. A
            // death at another address is that of an earlier run.
            NodeState::Dead
                if self.verifies_deaths()
                    && !self.is_self(node)
                    && !self.lives_elsewhere(&record.node) =>
            {
                let own = self.local.id().clone();
                self.dead(&Dead { incarnation, node, from: own.as_str() }, now);
            }
            NodeState::Left | NodeState::Dead | NodeState::Suspect => {
                let own = self.local.id().clone();
                self.suspect(&Suspect { incarnation, node, from: own.as_str() }, None, now);
                self.warn_later_run(record);
            }
        }
    }

    /// Sends a suspicion directly to a member if it stems from the record of its run at another
    /// address.
    ///
    /// Members that list the earlier run as dead send no gossip to the new process, and may still
    /// spread the death.
    fn warn_later_run(&mut self, earlier: &RemoteRecord) {
        let Some(position) = self.members.position(earlier.node.id.as_str()) else { return };
        let is_suspected = self.members.at(position).incarnation() == earlier.incarnation;
        if is_suspected && self.lives_elsewhere(&earlier.node) {
            self.send_suspicion_to_member(position);
        }
    }

    /// Returns whether the name is in use at another address than that of the record.
    fn lives_elsewhere(&self, node: &Node) -> bool {
        (self.members.get(node.id.as_str()))
            .is_some_and(|known| known.state().is_live() && known.node.addr != canonical(node.addr))
    }
}

/// Returns the name of a peer that does not send it, as in Go's format.
///
/// It is the alive member at the peer's address, according to the peer. The result is `None` if the
/// peer sends from another address than the advertised one.
pub(crate) fn name_at<'s>(peer: &Peer, nodes: &'s [RemoteRecord]) -> Option<&'s NodeId> {
    let mut there = (nodes.iter())
        .filter(|record| record.state == NodeState::Alive && record.node.addr == peer.addr)
        .map(|record| &record.node.id);
    let first = there.next()?;
    // The peer may still list a former member at this address.
    let asked = there.find(|name| peer.name.as_ref() == Some(*name));
    Some(asked.unwrap_or(first))
}
