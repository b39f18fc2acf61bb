//! Reaping: removal of dead and left members (Go `resetNodes`).
//!
//! Members that have been dead or left for longer than `gossip_to_the_dead_time` are removed from the table. This happens
//! in each round of ring probes, or when the round robin wraps. `tombstones` keeps a few facts about them.

use std::time::Instant;

use super::members::Record;
use crate::membership::probe::pings::Purpose;
use crate::membership::{Event, Membership, Tombstone};
use crate::node::{NodeId, Peer};

impl Membership {
    /// Returns the condition that a member has been dead or left long enough.
    pub(crate) fn is_expired(&self, now: Instant) -> impl Fn(&Record) -> bool + use<> {
        let age = self.config.gossip_to_the_dead_time;
        let own = self.local.id().clone();
        move |record: &Record| {
            record.state().is_gone()
                && record.id != own
                && now.saturating_duration_since(record.since) > age
        }
    }

    pub(crate) fn report_reaped(&mut self, names: Vec<NodeId>) {
        for name in names {
            self.stats.reaped += 1;
            self.io.push_event(Event::Reaped(name));
        }
    }

    /// Returns the stored facts about a reaped member.
    pub fn tombstone(&self, name: &str) -> Option<&Tombstone> {
        self.members.tombstones.get(name)
    }

    /// Returns the tombstones of reaped members, oldest first.
    pub fn tombstones(&self) -> impl Iterator<Item = &Tombstone> {
        self.members.tombstones.iter()
    }

    /// Asks a reaped member to refute, at most once per probe interval. The reason is an outdated update about the
    /// member, which may come from a restarted process.
    pub(super) fn ask_to_refute(&mut self, name: &str, now: Instant) {
        let spacing = self.config.probe_interval.max(self.config.probe_timeout);
        let Some(tombstone) = self.members.tombstones.get_mut(name) else {
            return;
        };
        let recently = |at: Instant| now.saturating_duration_since(at) < spacing;
        if self.local.has_left() || tombstone.asked_at.is_some_and(recently) {
            return;
        }
        tombstone.asked_at = Some(now);
        let peer = Peer::named(tombstone.node.addr, tombstone.node.id.clone());
        let incarnation = tombstone.incarnation;
        self.ask_whether_back(peer, incarnation, Purpose::AskToRefute, now);
    }
}
