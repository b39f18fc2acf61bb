//! Notices that a cluster in Go's format doesn't admit this node.
//!
//! A Go node sends its state before it decides on a join, and rejects announcements silently. The
//! only signs are that its later states still lack us, and that nobody pings us. The states alone
//! prove nothing, since members may have reaped us in a partition.

use std::time::Instant;

use crate::membership::Membership;
use crate::observe::Finding;
use crate::wire::WireFormat;
use crate::wire::stream::RemoteRecord;

impl Membership {
    /// Takes the records in a live member's response to our push/pull.
    pub(crate) fn note_listing(&mut self, records: &[RemoteRecord], now: Instant) {
        let is_listed = records.iter().any(|it| self.is_self(&it.node.id) && it.state.is_live());
        let first = self.unlisted_period().map_or(now, |(first, _)| first);
        self.local.unlisted = (!is_listed).then_some((first, now));
    }

    fn unlisted_period(&self) -> Option<(Instant, Instant)> {
        self.local.unlisted.filter(|(first, _)| self.local.pinged_at < Some(*first))
    }

    pub(crate) fn listing_finding(&self) -> Option<Finding> {
        let has_go_peers = self.config.wire_format != WireFormat::Native && self.members.live() > 1;
        // Right after a join, gossip may still be on its way.
        let (first, last) = self.unlisted_period()?;
        let is_lasting = first + self.config.stream_timeout <= last;
        (has_go_peers && is_lasting).then_some(Finding::NotListed)
    }
}
