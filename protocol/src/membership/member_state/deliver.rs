//! Deliveries: an owner sends its map to a member whose streams do not reach it.
//!
//! After a failed pull, a node sends the member a packet with its version of that member's map. The member answers with
//! the later changes: in a packet if they fit, and otherwise over a stream in the other direction.

use std::time::{Duration, Instant};

use super::{MAX_ENTRIES, shares_state};
use crate::membership::io::exchange::Purpose;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::scale::gossip_time;
use crate::membership::{Membership, StreamRequestKind};
use crate::node::NodeId;
use crate::wire::member_state::{self, Compare, Delta, Pull, Span};

impl Membership {
    /// Asks a member to deliver the changes of its own map.
    pub(super) fn request_delivery(&mut self, owner: &NodeId) {
        let Some(position) = self.members.position(owner) else { return };
        let record = self.members.at(position);
        let Some(run) = record.node.run_id().filter(|_| shares_state(record)) else { return };
        let version = self.member_state(owner).version();
        let notice = (Span { since: version, version, floor: 0 }, std::iter::empty());
        let mut deltas = Vec::new();
        Delta::write((owner, run), notice, usize::MAX, &mut deltas);
        let body = self.push_body(Compare::Deliver, &deltas);
        self.send_later(Outgoing::MemberState { to: self.peer_at(position), body });
    }

    /// Answers such a request. Deliveries have a limited rate, since the request can be forged.
    pub(super) fn deliver_map(&mut self, to: &NodeId, notice: &[u8], now: Instant) {
        let Some(Ok(Delta { head, .. })) = member_state::read_deltas(notice, MAX_ENTRIES).next()
        else {
            return;
        };
        let Some(position) = self.members.position(to) else { return };
        let own = self.local.id().clone();
        let state = self.member_state(&own);
        let is_behind = self.is_self(head.member)
            && head.run == self.local.run()
            && head.version < state.version();
        if !is_behind || self.maps.deliveries.available_at(Duration::ZERO, now) > now {
            return;
        }
        self.maps.deliveries.spend(gossip_time(&self.config, self.members.len()), now);
        let write = |limit, out: &mut Vec<u8>| {
            Delta::write((&own, head.run), state.changes_since(head.version), limit, out)
        };
        let mut deltas = Vec::new();
        if write(self.max_push_bytes(), &mut deltas) {
            let body = self.push_body(Compare::No, &deltas);
            self.send_later(Outgoing::MemberState { to: self.peer_at(position), body });
        } else if !self.io.is_exchanging(Purpose::Delivery) {
            let mut body =
                Pull { wants_all: false, delivers: true, server: to }.encode(std::iter::empty());
            write(usize::MAX, &mut body);
            let kind = StreamRequestKind::MemberState { body: body.into() };
            self.start_exchange(self.peer_at(position), kind, Purpose::Delivery);
        }
    }
}
