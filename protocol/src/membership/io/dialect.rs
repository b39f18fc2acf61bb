//! The wire format for each peer in a mixed cluster ([`WireFormat::Mixed`](crate::wire::WireFormat)).
//!
//! A peer gets Go's format until it shows that it reads the native one. It does so with a native ping or ack, or with
//! an extra field in its pings and acks in Go's format, which Go ignores. Answers use the format of the request. A
//! ping or ack without the field, the member's death and a failed exchange reset this.
//!
//! An unanswered ping is repeated in the other format before the probe ends. So a member is not suspected only because
//! its process was replaced by one that reads the other format.

use crate::membership::{Membership, Record};
use crate::node::{Peer, canonical};
use crate::wire::{Dialect, WireFormat};

impl Membership {
    /// Returns the wire format for messages to a peer. Answers use the format of the request instead.
    pub fn dialect_for(&self, peer: &Peer) -> Dialect {
        let format = self.config.wire_format;
        if format != WireFormat::Mixed {
            return format.for_unknown_peers();
        }
        let record = peer.name.as_ref().and_then(|name| self.members.get(name.as_str()));
        match record.is_some_and(|record| record.native && record.node.addr == peer.addr) {
            true => Dialect::Native,
            false => format.for_unknown_peers(),
        }
    }

    /// Stores whether a member reads the native format, as its ping or ack has shown.
    pub(crate) fn learn_dialect(&mut self, name: &str, from: &Peer, native: bool) {
        if self.config.wire_format != WireFormat::Mixed {
            return;
        }
        if let Some(record) = self.members.get_mut(name) {
            if canonical(from.addr) == record.node.addr {
                record.native = native;
            }
        }
    }

    /// Resets the wire format for a peer.
    pub(crate) fn reset_dialect(&mut self, peer: &Peer) {
        if let Some(name) = &peer.name {
            self.learn_dialect(name.as_str(), peer, false);
        }
    }

    /// Returns the wire format for a second attempt after an unanswered ping.
    ///
    /// The result depends only on the format of the first attempt. Messages since then may come from another process at
    /// the same address.
    pub(crate) fn other_dialect(&self, tried: Dialect) -> Option<Dialect> {
        (self.config.wire_format == WireFormat::Mixed).then_some(match tried {
            Dialect::Native => Dialect::Hashicorp,
            Dialect::Hashicorp => Dialect::Native,
        })
    }

    /// Returns whether a packet to this peer carries a checksum. In Go's format, a packet carries one only if the
    /// member supports protocol version 5.
    pub(crate) fn checksum_for(&self, peer: &Peer, dialect: Dialect) -> bool {
        let reads = || {
            let record = peer.name.as_ref().and_then(|name| self.members.get(name.as_str()));
            record.is_some_and(|record: &Record| record.node.versions.protocol().1 >= 5)
        };
        self.checksum && (dialect == Dialect::Native || reads())
    }
}
