//! Keeps address reuse from merging unrelated clusters.
//!
//! A process from another cluster may start at a failed member's address and receive gossip meant
//! for that member. Applying it would merge the two clusters, so updates and broadcasts are
//! accepted only from
//!
//! - the address of a member, or a member whose name the transport has verified;
//! - a peer that addresses this node by name, in this packet or in an earlier one from the same
//!   address;
//! - a peer with which this node has exchanged states in a join.
//!
//! The second rule also covers members whose source address differs from their advertised one.
//!
//! During a join burst, members receive gossip from nodes that they do not know yet. Two measures
//! help:
//!
//! - For a few seconds after its join, a node starts its gossip packets with a greeting. That is a
//!   dead message with the receiver's name at incarnation 0. It has no other effect on any node.
//! - Packets from an unknown sender are buffered briefly, and applied if it becomes known.
//!
//! The address list and packet buffer are bounded, and evict their oldest entries first.
//!
//! These rules do not stop attackers, since any sender that has this node's name passes. Only keys
//! or certificates do.

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::quality::RandomState;

use crate::membership::Membership;
use crate::membership::io::received::Received;
use crate::message::{Dead, Message, MessageKind};
use crate::node::{NodeId, Peer};
use crate::stats::DropReason;
use crate::wire::PacketWriter;

/// How many non-member addresses we accept updates from. In larger clusters, the limit is the
/// member count instead.
const MIN_SOURCES: usize = 1024;

/// The incarnation that marks a greeting. No real node uses it.
pub(crate) const GREETING: u32 = 0;
const GREETS_FOR: Duration = Duration::from_secs(5);
/// How long we buffer a packet from an unknown sender.
const WAITS_FOR: Duration = Duration::from_secs(2);
const MAX_WAITING_BYTES: usize = 256 * 1024;

/// Non-member addresses that we accept updates from, because they know us by name.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    addrs: HashSet<SocketAddr, RandomState>,
    oldest_first: VecDeque<SocketAddr>,
    /// Packets with updates from unknown senders, oldest first.
    waiting: VecDeque<Waiting>,
    pub(super) waiting_bytes: usize,
    /// How many senders we knew when we last checked `waiting`.
    looked_at: usize,
    greets_until: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    from: Peer,
    packet: Bytes,
    since: Instant,
}

impl Sources {
    fn insert(&mut self, addr: SocketAddr, limit: usize) {
        if !self.addrs.insert(addr) {
            return;
        }
        self.oldest_first.push_back(addr);
        while self.addrs.len() > limit {
            let Some(oldest) = self.oldest_first.pop_front() else { return };
            self.addrs.remove(&oldest);
            // Force a recheck, since an eviction leaves the sender count unchanged.
            self.looked_at = 0;
        }
    }

    /// Buffers a packet, and returns how many were evicted to stay within the limit.
    fn hold(&mut self, from: &Peer, packet: &[u8], now: Instant) -> usize {
        self.waiting_bytes += packet.len();
        let from = from.clone();
        let packet = Bytes::copy_from_slice(packet);
        self.waiting.push_back(Waiting { from, packet, since: now });
        self.drop_while(|bytes, _| bytes > MAX_WAITING_BYTES)
    }

    /// Drops the oldest packets while `unwanted(total_bytes, packet)` holds, and returns the count.
    fn drop_while(&mut self, unwanted: impl Fn(usize, &Waiting) -> bool) -> usize {
        let before = self.waiting.len();
        while let Some(oldest) =
            self.waiting.front().filter(|oldest| unwanted(self.waiting_bytes, oldest))
        {
            self.waiting_bytes -= oldest.packet.len();
            self.waiting.pop_front();
        }
        before - self.waiting.len()
    }
}

impl Membership {
    pub(crate) fn accept_source(&mut self, addr: SocketAddr) {
        if self.members.at_addr(addr).next().is_none() {
            self.joins.sources.insert(addr, self.members.len().max(MIN_SOURCES));
        }
    }

    /// Starts greeting other members, since they may not know our address yet.
    pub(crate) fn start_greeting(&mut self) {
        self.joins.sources.greets_until = Some(self.clock + GREETS_FOR);
    }

    /// Writes a greeting if we joined recently, and returns its length.
    pub(crate) fn greet(&mut self, writer: &mut PacketWriter<'_>, to: &Peer) -> usize {
        let Some(until) = self.joins.sources.greets_until else { return 0 };
        if self.clock > until {
            self.joins.sources.greets_until = None;
            return 0;
        }
        let Some(node) = to.name.as_ref().map(NodeId::as_str) else { return 0 };
        let before = writer.remaining();
        writer.push(&Message::Dead(Dead {
            incarnation: GREETING,
            node,
            from: self.local.id().as_str(),
        }));
        before - writer.remaining()
    }

    pub(crate) fn hold_packet(&mut self, from: &Peer, packet: &[u8], now: Instant) {
        let dropped = self.joins.sources.hold(from, packet, now);
        self.count_drops(DropReason::NotAMember, dropped);
    }

    /// Applies buffered packets whose senders are now known, and drops expired ones.
    pub(crate) fn release_packets(&mut self, now: Instant) {
        let dropped = self
            .joins
            .sources
            .drop_while(|_, oldest| now.saturating_duration_since(oldest.since) > WAITS_FOR);
        self.count_drops(DropReason::NotAMember, dropped);

        // Loop, because one packet's updates may introduce the senders of others.
        while !self.joins.sources.waiting.is_empty() {
            let known = self.members.len() + self.joins.sources.addrs.len();
            // Nothing can have changed unless the number of known senders has.
            if std::mem::replace(&mut self.joins.sources.looked_at, known) == known {
                return;
            }
            let waiting = std::mem::take(&mut self.joins.sources.waiting);
            let (known, unknown) = waiting.into_iter().partition(|w| self.is_source(&w.from));
            self.joins.sources.waiting = unknown;
            for Waiting { from, packet, .. } in known {
                self.joins.sources.waiting_bytes -= packet.len();
                self.take_updates(&from, &packet, now);
            }
        }
        // Release the empty queue's allocation.
        self.joins.sources.waiting = VecDeque::new();
    }

    /// Returns whether we trust the sender enough to process `message`. Only updates and broadcasts
    /// are restricted.
    pub(crate) fn may_update(
        &self,
        from: &Peer,
        message: &Message<'_>,
        received: &mut Received,
    ) -> bool {
        let about = match message {
            _ if !is_update(message) => return true,
            // Let anyone accuse us, since we can refute it.
            Message::Suspect(suspect) | Message::WitnessedSuspect(suspect) => suspect.node,
            Message::LeaveOfRun(forwarded) => forwarded.leave.node,
            Message::Dead(dead) | Message::ProvenDead(dead) => {
                received.is_accepted |= dead.incarnation == GREETING && self.is_self(dead.node);
                dead.node
            }
            _ => "",
        };
        received.is_accepted = received.is_accepted || self.is_source(from);
        received.is_accepted || self.is_self(about)
    }

    /// Identifies a packet's sender by its verified name, or by its address if exactly one live
    /// member has it.
    pub(crate) fn sender_at(&self, from: &Peer) -> Option<NodeId> {
        let by_addr = || {
            let mut there = self.members.at_addr(from.addr).filter(|r| r.state().is_live());
            let sender = there.next()?.node.id.clone();
            there.next().is_none().then_some(sender)
        };
        from.name.clone().or_else(by_addr)
    }

    fn is_source(&self, from: &Peer) -> bool {
        let verified = from.name.as_ref().and_then(|name| self.members.known(name.as_str()));
        verified.is_some()
            || self.members.at_addr(from.addr).next().is_some()
            || self.joins.sources.addrs.contains(&from.addr)
    }
}

/// Returns whether a message requires a known sender.
pub(crate) fn is_update(message: &Message<'_>) -> bool {
    use MessageKind::{Alive, Broadcast, Dead, Fragment, Heads, MemberState, Suspect};
    matches!(message.kind(), Alive | Broadcast | Dead | Fragment | Heads | MemberState | Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_address_in_a_full_table_causes_a_check_of_the_stored_packets() {
        let mut sources = Sources::default();
        sources.insert(([10, 0, 0, 1], 1).into(), 1);
        sources.looked_at = 2;
        sources.insert(([10, 0, 0, 1], 2).into(), 1);
        assert_eq!((sources.addrs.len(), sources.looked_at), (1, 0));
    }

    #[test]
    fn the_oldest_address_is_removed_first() {
        let addr = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let mut sources = Sources::default();
        for port in [1, 2, 1, 3, 4] {
            sources.insert(addr(port), 3);
        }
        let known: Vec<u16> = (1..=4).filter(|port| sources.addrs.contains(&addr(*port))).collect();
        assert_eq!(known, [2, 3, 4]);
        assert_eq!(sources.oldest_first.len(), 3);
    }
}
