//! Notices that a cluster in Go's format doesn't admit this node.
//!
//! A Go node sends its state before it decides on a join, and rejects announcements silently. The
//! only sign is that its later states still lack us. Once any peer has listed us, a state without
//! us proves nothing, since its sender may just have reaped us during a partition.

use std::time::Instant;

use super::merge::Origin;
use crate::membership::Membership;
use crate::observe::Finding;
use crate::wire::WireFormat;
use crate::wire::stream::RemoteRecord;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Listing {
    Unknown,
    /// The states since this time have lacked us, but gossip may still have been on its way.
    Lacking(Instant),
    Rejected,
    Listed,
}

impl Membership {
    /// Takes the records in the response to one of our push/pulls.
    pub(super) fn note_listing(&mut self, records: &[RemoteRecord], origin: Origin, now: Instant) {
        let is_listed = records.iter().any(|it| self.is_self(&it.node.id) && it.state.is_live());
        self.sync.listing = match (self.sync.listing, origin) {
            // The seed may be this node itself, or still list our previous run.
            (_, Origin::Joined(_)) if self.members.live() == 1 => Listing::Unknown,
            (_, Origin::Exchanged) if is_listed => Listing::Listed,
            (Listing::Unknown, Origin::Exchanged) => Listing::Lacking(now),
            (Listing::Lacking(since), Origin::Exchanged)
                if since + self.config.stream_timeout <= now =>
            {
                Listing::Rejected
            }
            (listing, _) => listing,
        };
    }

    pub(crate) fn listing_finding(&self) -> Option<Finding> {
        let has_go_peers = self.config.wire_format != WireFormat::Native && self.members.live() > 1;
        (has_go_peers && self.sync.listing == Listing::Rejected).then_some(Finding::NotListed)
    }
}
