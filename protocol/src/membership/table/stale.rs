//! Keeps the other side of a healed partition from spreading its suspicions here.
//!
//! During a partition, each side suspects the other and declares it dead. When the link returns,
//! gossip and syncs carry those reports across, and would make every node suspect neighbours that
//! it could reach all along.
//!
//! A report is therefore *stale* if its reporter was cut off from this node while its subject
//! stayed alive here. A stale report changes no member's state and isn't gossiped. It only goes to
//! its subject, whose refutation corrects the other side. In case the report is true after all,
//! this node also probes the subject next.
//!
//! A partition of only a few probe intervals ends before this node suspects the whole other side,
//! so some stale reports still get through, as do those that Go nodes spread. Zones narrow that
//! gap, because two cut-off members are enough to distrust what its zone reports about other zones.

use std::time::Instant;

use super::members::Record;
use crate::membership::Membership;
use crate::membership::correct::DisputedRecord;
use crate::membership::probe::isolation::SMALL_CLUSTER;
use crate::message::Suspect;
use crate::node::{NodeId, NodeState};

/// How a suspicion or death reached this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// Other nodes receive the same report, so only a few of them need to forward it.
    Gossip,
    /// This node may be the only one to see the report.
    Merge,
}

impl Membership {
    /// Forwards a stale report to its subject, at most once per incarnation.
    ///
    /// Returns `false` if the report isn't stale, in which case the caller applies it.
    pub(crate) fn redirect_stale_report(
        &mut self,
        report: &Suspect<'_>,
        via: Via,
        now: Instant,
    ) -> bool {
        let Some(position) = self.members.position(report.node) else { return false };
        let record = self.members.at(position);
        let would_raise_suspicion = record.state() == NodeState::Alive
            && report.incarnation >= record.incarnation()
            && !self.is_self(report.node);
        if !would_raise_suspicion || !self.verifies_deaths() {
            return false;
        }
        // A report about an incarnation from the reunion itself is fresh. The first refutations can
        // arrive just before the first member returns.
        let announced_at = Instant::from(record.announced_at);
        if self.is_in_current_reunion(announced_at + self.config.probe_interval, now) {
            return false;
        }
        if !self.was_cut_off(report.from, now) && !self.was_zone_cut_off(report.from, record, now) {
            return false;
        }
        let Ok(reporter) = NodeId::new(report.from) else { return false };

        // Without the ring, this would displace the round's only probe.
        if self.config.probes_on_ring() {
            self.prober.prefer(Some(record.id.clone()));
        }
        if !record.got_stale_report && (via == Via::Merge || self.is_one_of(3.0)) {
            self.members.at_mut(position).got_stale_report = true;
            let disputed = DisputedRecord::Suspect(report.incarnation, reporter);
            self.show_record(self.peer_at(position), disputed, now);
        }
        true
    }

    /// Returns whether the reporter is in a remote zone that was at least partly cut off, while the
    /// subject has neighbours in another zone that would report a real failure.
    fn was_zone_cut_off(&self, reporter: &str, subject: &Record, now: Instant) -> bool {
        let Some(zone) = self.members.get(reporter).map(Record::zone) else { return false };
        let is_remote = !self.own_record().is_near(zone) && !subject.is_near(zone);
        let has_neighbours = self.members.zones().live(subject.zone()) > SMALL_CLUSTER;

        // A lost zone causes a report about each of its members, so avoid scanning the table for
        // every one. Outside a reunion, only suspects can be cut off.
        let may_be_cut_off =
            self.members.zones().suspects(zone) > 1 || self.is_in_current_reunion(now, now);

        // A single missing member is more likely a lost host than a partition.
        let live = self.members.iter().filter(|it| it.zone() == zone && it.state().is_live());
        let cut_off = live.filter(|member| self.was_cut_off(&member.id, now));
        is_remote && has_neighbours && may_be_cut_off && cut_off.take(2).count() == 2
    }

    /// Returns whether a member is unreachable from this node, or was until a moment ago.
    pub(crate) fn was_cut_off(&self, name: &str, now: Instant) -> bool {
        let Some(known) = self.members.known(name) else { return false };
        match known.state {
            // This includes new members, because they may have joined the other side.
            NodeState::Alive => !self.is_self(name) && self.is_in_current_reunion(known.since, now),
            // A reachable member would have refuted by now.
            NodeState::Suspect => known.since + self.config.probe_interval <= now,
            NodeState::Dead => true,
            NodeState::Left => false,
        }
    }
}
