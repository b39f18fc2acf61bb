//! Admits joining nodes, and decides when a name may move to another address.
//!
//! A crashed process may come back at a new address, but must not take a live member's name. The
//! seed therefore pings the old address by name, and rejects the join until it has the result. If
//! the owner replies, the name stays, and only then is a conflict reported. If not, the seed
//! suspects the owner, even while no other member is responding. Once admitted, the new process
//! learns of its previous run's death and announces a higher incarnation, which other members
//! accept without pinging.
//!
//! Connection-based transports check a live member's address the same way, because nodes behind
//! different NATs can share a private address. Each would receive the other's packets, and its
//! replies would count as proof that the other had died.

use std::sync::Arc;
use std::time::Instant;

use super::Joins;
use crate::error::ExchangeError;
use crate::membership::event::Event;
use crate::membership::io::outgoing::Report;
use crate::membership::probe::pings::Purpose;
use crate::membership::table::extension;
use crate::membership::table::members::{Record, Tenancy};
use crate::membership::table::suspicion::Cause;
use crate::membership::table::transition::{check_compatible, check_versions};
use crate::membership::{Membership, Refusal};
use crate::message::Dead;
use crate::node::{Node, NodeId, NodeState, Peer};
use crate::observe::AddressFault;
use crate::rejection::Rejection;
use crate::stats::DropReason;
use crate::wire::stream::{RemoteRecord, RemoteState};

/// An address counts as vacant after this many unanswered pings.
pub(crate) const OWNER_PINGS: u32 = 3;
/// Limits concurrent owner checks. Further joins are rejected with `name-not-free`, and retry.
const MAX_CHECKS: usize = 64;

/// A rejection reason, with an explanation for the joining node's operator.
type Rejected = (Rejection, String);

impl Joins {
    pub(super) fn note_admission(&mut self, node: &Node, max: usize) {
        self.admitted.retain(|admitted| admitted.id != node.id);
        if self.admitted.len() >= max {
            self.admitted.pop_front();
        }
        self.admitted.push_back(node.clone());
    }

    /// Consumes a remembered admission of `node`, and returns whether there was one.
    pub(crate) fn take_admission(&mut self, node: &Node) -> bool {
        let at = self.admitted.iter().position(|admitted| admitted == node);
        at.is_some_and(|at| self.admitted.remove(at).is_some())
    }
}

impl Membership {
    // ---- joining nodes ------------------------------------------------------------------------

    pub(crate) fn check_newcomer(
        &mut self,
        peer: &Peer,
        state: &RemoteState,
    ) -> Result<(), ExchangeError> {
        if is_own_meta_too_large(state) {
            self.count_drop(DropReason::MetaTooLarge);
            let limit = self.config.max_meta_bytes;
            let message =
                format!("its meta exceeds the seed's limit of {limit} bytes (`max_meta_bytes`)");
            let reason = Rejection::Unsuitable;
            return Err(ExchangeError::Rejected { peer: peer.clone(), reason, message });
        }

        let Some(record) = newcomer(state) else { return Ok(()) };
        self.judge_newcomer(record).map_err(|(reason, message)| {
            self.count_drop(match reason {
                Rejection::NameInUse | Rejection::NameNotFree | Rejection::AddressInUse => {
                    DropReason::AddressConflict
                }
                Rejection::Full => DropReason::TooManyMembers,
                Rejection::Application => DropReason::NotAdmitted,
                _ => DropReason::Incompatible,
            });
            ExchangeError::Rejected { peer: peer.clone(), reason, message }
        })?;
        // Accept the node's updates from now on, even if its own record isn't accepted right away.
        self.accept_source(record.node.addr);
        self.note_joiner(&record.node.id, self.clock);
        Ok(())
    }

    fn judge_newcomer(&mut self, record: &RemoteRecord) -> Result<(), Rejected> {
        let node = &record.node;
        let now = self.clock;
        let name = node.id.as_str();
        // A node that lists itself as a seed also joins itself.
        let own = self.own_record().node.addr;
        if self.is_self(name) {
            if node.addr == own {
                return Ok(());
            }
            self.dispute(node.clone(), now);
            return Err(in_use(node, own));
        }

        self.check_suitable(node)?;
        if node.addr == own {
            self.note_same_address(&node.id, own);
            let message = format!(
                "{} advertises {own}, which is the address of {}; set an advertise address of its own",
                node.id,
                self.local.id()
            );
            return Err((Rejection::AddressInUse, message));
        }
        self.judge_address(node, now)?;

        let Some(position) = self.members.position(name) else {
            if self.members.len() >= self.config.max_members {
                let message = format!("the member table is full ({} members)", self.members.len());
                return Err((Rejection::Full, message));
            }
            return self.admit(node);
        };

        let known = self.members.at(position);
        let extensions = node.extensions.as_bytes();
        // A different address means that another process is claiming the name, unless the known one
        // has moved.
        if known.node.addr != node.addr
            && !extension::has_moved(known, record.incarnation, extensions)
        {
            self.judge_claim(position, node, now)?;
        } else if known.incarnation() >= record.incarnation && *known.node == *node {
            // The application has already seen this announcement.
            return Ok(());
        }
        self.admit(node)
    }

    fn check_suitable(&self, node: &Node) -> Result<(), Rejected> {
        let len = node.meta.len();
        let limit = self.config.max_meta_bytes;
        if len > limit {
            let message = format!("its meta has {len} bytes; the limit is {limit}");
            return Err((Rejection::Unsuitable, message));
        }
        let own = self.own_record().node.versions;
        let checked =
            check_versions(node.versions).and_then(|()| check_compatible(own, node.versions));
        let message = "its protocol or application version is outside this cluster's range";
        checked.map_err(|_| (Rejection::Unsuitable, message.to_owned()))
    }

    /// Asks the application to admit a node, and remembers the result so that the merge doesn't ask
    /// again.
    fn admit(&mut self, node: &Node) -> Result<(), Rejected> {
        if let Err(Refusal(message)) = self.app.admit_alive(node) {
            return Err((Rejection::Application, message));
        }
        self.joins.note_admission(node, self.config.max_push_pulls.max(1));
        Ok(())
    }

    // ---- the old owner ------------------------------------------------------------------------

    fn judge_claim(&mut self, position: usize, node: &Node, now: Instant) -> Result<(), Rejected> {
        let record = self.members.at(position);
        let state = record.state();
        let tenancy = record.tenancy;
        let addr = record.node.addr;

        let is_free = match state {
            NodeState::Left => true,
            NodeState::Dead => tenancy == Tenancy::Vacant || self.is_reclaimable(record, now),
            NodeState::Alive | NodeState::Suspect => false,
        };
        if is_free {
            return Ok(());
        }

        if self.owner_has_answered(position, Some(node), now) {
            return Err(in_use(node, addr));
        }
        let message = format!(
            "{} was last at {addr}, and that process may still run; retry in a few seconds",
            node.id
        );
        Err((Rejection::NameNotFree, message))
    }

    /// Checks that no other live member has a new member's address.
    ///
    /// Datagram transports skip this, since packets only reach the address's real owner, and Go
    /// nodes wouldn't retry the join.
    fn judge_address(&mut self, node: &Node, now: Instant) -> Result<(), Rejected> {
        let addr = node.addr;
        let live = || self.members.at_addr(addr).filter(|record| record.state().is_live());
        if !self.app.needs_connections() || live().any(|record| record.id == node.id) {
            return Ok(());
        }

        let owner = live().filter_map(|record| self.members.position(record.id.as_str())).min();
        let Some(position) = owner else { return Ok(()) };
        let owner = self.members.at(position).id.clone();
        let clash = format!("{} advertises {addr}, which is the address of {owner}", node.id);
        Err(if self.owner_has_answered(position, None, now) {
            (Rejection::AddressInUse, format!("{clash}; set an advertise address of its own"))
        } else {
            (Rejection::NameNotFree, format!("{clash}, and that process may still run"))
        })
    }

    /// Returns whether a member has responded at its address since the last call, starting a check
    /// if there isn't one yet.
    fn owner_has_answered(&mut self, position: usize, claim: Option<&Node>, now: Instant) -> bool {
        let record = self.members.at_mut(position);
        let tenancy = record.tenancy;
        match tenancy {
            // Consume the result, so that the next claim checks again.
            Tenancy::Occupied => record.tenancy = Tenancy::Unchecked,
            Tenancy::Unchecked => self.check_owner(position, claim.cloned(), now),
            // If the address is vacant, a suspicion decides whether its owner is dead.
            Tenancy::Checking | Tenancy::Vacant => {}
        }
        tenancy == Tenancy::Occupied
    }

    /// Handles a claim to a live member's name, reporting a conflict if the owner responds.
    pub(crate) fn dispute(&mut self, claim: Node, now: Instant) {
        let Some(position) = self.members.position(claim.id.as_str()) else { return };
        if self.is_self(claim.id.as_str()) {
            let existing = self.members.at(position).node.clone();
            if !self.local.has_met_twin_at(claim.addr, now) {
                self.io.push_event(Event::Conflict { existing, other: Box::new(claim) });
            }
        } else if self.members.at(position).tenancy != Tenancy::Checking {
            self.check_owner(position, Some(claim), now);
        }
    }

    fn check_owner(&mut self, position: usize, claim: Option<Node>, now: Instant) {
        let is_check = |purpose: &Purpose| matches!(purpose, Purpose::Owner { .. });
        let running = self.prober.ping_purposes().filter(|(_, purpose)| is_check(purpose)).count();
        if running >= MAX_CHECKS {
            return;
        }
        let record = self.members.at_mut(position);
        record.tenancy = Tenancy::Checking;
        let to = Peer::of(&record.node);
        self.ping_owner(to, claim.map(Box::new), OWNER_PINGS, now);
    }

    fn ping_owner(&mut self, to: Peer, claim: Option<Box<Node>>, left: u32, now: Instant) {
        let known = to.name.as_ref().and_then(|name| self.members.known(name.as_str()));
        // If the owner was wrongly declared dead, the ping lets it refute.
        let gone = known.filter(|known| known.state.is_gone());
        let report = gone.map(|known| Report::Failed(known.incarnation));
        let expiry = now + self.config.probe_timeout;
        self.send_ping(to, report, expiry, Purpose::Owner { claim, left: left - 1 });
    }

    pub(crate) fn owner_answered(&mut self, owner: &Peer, claim: Option<Box<Node>>) {
        let Some(position) = self.set_tenancy(owner, Tenancy::Occupied) else { return };
        if let Some(other) = claim {
            let existing = self.members.at(position).node.clone();
            self.io.push_event(Event::Conflict { existing, other });
        }
    }

    pub(crate) fn owner_silent(
        &mut self,
        owner: Peer,
        claim: Option<Box<Node>>,
        left: u32,
        now: Instant,
    ) {
        match left {
            0 => {
                if let Some(position) = self.set_tenancy(&owner, Tenancy::Vacant) {
                    self.suspect_on_evidence(position, Cause::NameClaimed, now);
                }
            }
            left => self.ping_owner(owner, claim, left, now),
        }
    }

    fn set_tenancy(&mut self, owner: &Peer, tenancy: Tenancy) -> Option<usize> {
        let position = self.members.position(owner.name.as_ref()?.as_str())?;
        let record = self.members.at_mut(position);
        // The member has moved since we pinged it, so the result no longer applies.
        if record.node.addr != owner.addr {
            return None;
        }
        record.tenancy = tenancy;
        Some(position)
    }

    // ---- another name at a member's address ---------------------------------------------------

    /// Declares a member dead after a different member responded at its address.
    pub(crate) fn replaced(&mut self, member: &Peer, now: Instant) {
        self.set_tenancy(member, Tenancy::Vacant);
        let Some(name) = &member.name else { return };
        let Some(record) = self.members.get(name.as_str()) else { return };
        // The response proves nothing if the member has since moved, and we declare no deaths after
        // leaving.
        if record.node.addr != member.addr || !record.state().is_live() || self.local.has_left() {
            return;
        }
        let incarnation = record.incarnation();
        let own = self.local.id().clone();
        debug!(self, node = ?name, addr = %member.addr, "another member has the address");
        self.proven_dead(&Dead { incarnation, node: name.as_str(), from: own.as_str() }, None, now);
    }

    /// Flags two members as sharing an address, if one came back from the dead while the other was
    /// live there. The returning member had been dead since `died_at`.
    pub(crate) fn check_shared_address(&mut self, position: usize, died_at: Instant) {
        let node = Arc::clone(&self.members.at(position).node);
        // A member that was dead all along is just a former process at this address.
        let is_other = |record: &&Record| {
            let has_died_since = record.state() == NodeState::Dead && record.since >= died_at;
            record.id != node.id && (record.state().is_live() || has_died_since)
        };
        let others = self.members.at_addr(node.addr).filter(is_other);
        let Some(other) = others.max_by_key(|record| record.since).map(|it| it.id.clone()) else {
            return;
        };

        let members = [node.id.clone(), other];
        for name in &members {
            if let Some(record) = self.members.get_mut(name) {
                record.shares_address = true;
            }
        }

        // A clash with our own address is reported separately.
        if !self.is_self(&members[1]) {
            self.io
                .push_event(Event::AddressFault(AddressFault::Shared { addr: node.addr, members }));
        }
    }

    /// Returns whether two running members share the peer's address, in which case a response from
    /// one doesn't prove that the other is dead.
    pub(crate) fn shares_address(&self, peer: &Peer) -> bool {
        self.members.at_addr(peer.addr).filter(|record| record.shares_address).count() > 1
    }

    /// Probes the live member at a newcomer's address, since one process can't have two names.
    ///
    /// Only about three randomly chosen nodes do this.
    pub(crate) fn probe_former_owner(&mut self, newcomer: &NodeId, addr: std::net::SocketAddr) {
        let former = |id: &NodeId| id != newcomer && *id != *self.local.id();
        let former = (self.members.at_addr(addr))
            .find(|record| record.state().is_live() && former(&record.node.id))
            .map(|record| record.node.id.clone());
        if former.is_some() && self.is_one_of(3.0) {
            self.prober.prefer(former);
        }
    }
}

/// Returns the joining node's own record. Without `state.from`, we can only identify it if it is
/// the only record.
fn newcomer(state: &RemoteState) -> Option<&RemoteRecord> {
    match (&state.from, &*state.nodes) {
        (Some(from), nodes) => nodes.iter().find(|record| record.node.id == *from),
        (None, [alone]) => Some(alone),
        (None, _) => None,
    }
}

/// Returns whether the decoder dropped the joining node's own record for oversized metadata.
///
/// Go's format doesn't name the sender, so there we can only be sure if no records remain.
fn is_own_meta_too_large(state: &RemoteState) -> bool {
    let lacks_own_record =
        if state.from.is_some() { newcomer(state).is_none() } else { state.nodes.is_empty() };
    lacks_own_record && state.refused.contains(&DropReason::MetaTooLarge)
}

fn in_use(node: &Node, addr: std::net::SocketAddr) -> Rejected {
    let message = format!("{} is a live member at {addr}; choose another name", node.id);
    (Rejection::NameInUse, message)
}
