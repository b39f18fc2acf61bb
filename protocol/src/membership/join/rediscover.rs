//! Rejoins the cluster when a process restarts without calling join.
//!
//! If a process restarts at the same address before anyone notices, other members still list it as
//! alive, but its own table is empty. When they ping it by name or suspect it, it requests the
//! state from one of them. This also recovers small groups that have lost the rest of their
//! cluster.
//!
//! Pings from unknown members are normal during a join burst, so a node that already has peers
//! waits before requesting state. These exchanges run one at a time, at most once per second.

use std::time::{Duration, Instant};

use crate::membership::Membership;
use crate::membership::io::exchange::Purpose;
use crate::membership::table::members::Members;
use crate::message::PingSource;
use crate::node::{NodeId, Peer};

/// The minimum time between state requests to unknown peers.
const SPACING: Duration = Duration::from_secs(1);
/// How long we wait for gossip to announce an unknown peer before asking it directly.
const UNKNOWN_FOR: Duration = Duration::from_secs(2);

/// `unknown` holds an unknown peer that pinged us by name, and when it first did.
#[derive(Debug, Default)]
pub(crate) struct Rediscovery {
    unknown: Option<(Peer, Instant)>,
    last: Option<Instant>,
}

impl Rediscovery {
    /// Returns the remembered peer once it has stayed unknown for [`UNKNOWN_FOR`]. We only track
    /// one at a time.
    fn unknown_for_long(&mut self, pinging: Peer, members: &Members, now: Instant) -> Option<Peer> {
        let is_unknown = |peer: &Peer| {
            peer.name.as_ref().is_some_and(|name| members.known(name.as_str()).is_none())
        };
        match self.unknown.take().filter(|(peer, _)| is_unknown(peer)) {
            Some((peer, since)) if now.saturating_duration_since(since) >= UNKNOWN_FOR => {
                Some(peer)
            }
            Some(waiting) => {
                self.unknown = Some(waiting);
                None
            }
            None => {
                self.unknown = Some((pinging, now));
                None
            }
        }
    }
}

impl Membership {
    /// Handles a ping addressed to us by name, and requests the sender's state if we don't know it.
    pub(crate) fn meet(&mut self, from: &Peer, source: PingSource<'_>, now: Instant) {
        if self.local.has_left() || self.members.known(source.node).is_some() {
            return;
        }
        let Ok(name) = NodeId::new(source.node) else { return };
        let pinging = Peer::named(from.addr, name);

        let is_alone = self.members.live() <= 1;
        if is_alone {
            return self.ask_unknown(pinging, now);
        }
        // If we have members, wait in case gossip announces the sender.
        if let Some(peer) = self.joins.rediscovery.unknown_for_long(pinging, &self.members, now) {
            self.ask_unknown(peer, now);
        }
    }

    /// Exchanges state with an unknown peer that reports us as suspect or dead, since we can't
    /// refute by gossip without members.
    pub(crate) fn meet_suspecting_node(&mut self, from: &Peer, now: Instant) {
        let is_unknown = self.members.at_addr(from.addr).next().is_none();
        if !self.local.has_left() && is_unknown && self.members.live() <= 1 {
            self.ask_unknown(from.clone(), now);
        }
    }

    fn ask_unknown(&mut self, peer: Peer, now: Instant) {
        let last = self.joins.rediscovery.last;
        let is_too_soon = last.is_some_and(|last| now.saturating_duration_since(last) < SPACING);
        // A join in progress will fetch the state anyway.
        let is_running =
            self.io.is_exchanging(Purpose::Meet) || self.io.is_exchanging(Purpose::Join);
        if is_too_soon || is_running {
            return;
        }
        self.joins.rediscovery.last = Some(now);
        self.start_push_pull(peer, Purpose::Meet);
    }
}
