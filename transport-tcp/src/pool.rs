//! The pool of packet connections, keyed by the peer's advertised address.
//!
//! An inbound peer can claim any address, so it must prove that it is a member with a certificate,
//! a verified name, or a packet that the node accepts. Until then, we send packets on its
//! connection only if dialling the address fails or is slow.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use memberlist_transport::pool::{DialBackoff, PendingPackets, SourceCounts};

use crate::connection::Conn;
use crate::error::DialError;

/// Limits concurrent dials for packets, since each takes a file descriptor. Packets that would need
/// another dial are dropped.
const MAX_DIALS: usize = 256;
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
/// Limits how many connections may claim one address, since every packet to it compares them all.
const MAX_PER_ADDR: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) per_source: usize,
    pub(crate) waiting: usize,
}

#[derive(Debug, Default)]
struct PeerState {
    conns: Vec<Arc<Conn>>,
    is_dialling: bool,
    backoff: Option<DialBackoff<DialError>>,
}

impl PeerState {
    fn is_unneeded(&self) -> bool {
        let has_backoff = self.backoff.as_ref().is_some_and(DialBackoff::is_recent);
        self.conns.is_empty() && !self.is_dialling && !has_backoff
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pool {
    limits: Limits,
    peers: HashMap<SocketAddr, PeerState>,
    pub(crate) pending: PendingPackets,
    accepted: SourceCounts,
    connections: usize,
    dials: usize,
    peers_after_prune: usize,
}

#[derive(Debug)]
pub(crate) struct Released {
    pub(crate) conn: Arc<Conn>,
    pub(crate) packets: Vec<Bytes>,
    /// Packets that had expired or were meant for another name.
    pub(crate) dropped: usize,
}

impl Pool {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { pending: PendingPackets::new(limits.waiting), limits, ..Self::default() }
    }

    pub(crate) fn route(&self, addr: SocketAddr, name: Option<&str>) -> Option<&Arc<Conn>> {
        self.at(addr).filter(|conn| conn.may_carry_packets()).max_by_key(|conn| conn.standing(name))
    }

    /// Returns the open connections that claim this address, whether proven or not.
    pub(crate) fn at(&self, addr: SocketAddr) -> impl Iterator<Item = &Arc<Conn>> {
        let all = self.peers.get(&addr).into_iter().flat_map(|peer| &peer.conns);
        all.filter(|conn| conn.is_usable())
    }

    /// The order is arbitrary.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Conn>> {
        self.peers.values().flat_map(|peer| &peer.conns)
    }

    /// Iterates in address order. Use this for anything with side effects, to keep in-memory runs
    /// reproducible.
    pub(crate) fn in_order(&self) -> impl Iterator<Item = &Arc<Conn>> {
        let mut conns: Vec<_> = self.all().collect();
        conns.sort_by_key(|conn| conn.peer.addr);
        conns.into_iter()
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.pending.has_any() || self.all().any(|conn| conn.is_flushing())
    }

    /// Returns the last dial's error while its backoff lasts.
    pub(crate) fn recent_failure(&self, addr: SocketAddr) -> Option<DialError> {
        self.peers.get(&addr)?.backoff.as_ref()?.error().cloned()
    }

    pub(crate) fn clear_backoffs(&mut self) {
        for peer in self.peers.values_mut() {
            peer.backoff = None;
        }
    }

    pub(crate) fn is_dialling(&self, addr: SocketAddr) -> bool {
        self.peers.get(&addr).is_some_and(|peer| peer.is_dialling)
    }

    /// Returns `false` if `addr` is already being dialled or is in backoff, or too many dials are
    /// running.
    pub(crate) fn begin_dial(&mut self, addr: SocketAddr) -> bool {
        let is_blocked = self.is_dialling(addr) || self.recent_failure(addr).is_some();
        if is_blocked || self.dials >= MAX_DIALS {
            return false;
        }

        self.prune();
        self.peers.entry(addr).or_default().is_dialling = true;
        self.dials += 1;
        true
    }

    pub(crate) fn end_dial(&mut self, addr: SocketAddr, failure: Option<DialError>) {
        let Some(peer) = self.peers.get_mut(&addr) else { return };
        if peer.is_dialling {
            peer.is_dialling = false;
            self.dials -= 1;
        }

        let previous = peer.backoff.take();
        peer.backoff =
            failure.map(|error| DialBackoff::after(previous.as_ref(), FIRST_BACKOFF, error));
    }

    fn prune(&mut self) {
        if self.peers.len() / 2 > self.limits.connections.max(self.peers_after_prune) {
            self.peers.retain(|_, peer| !peer.is_unneeded());
            // Wait for the map to double before scanning it again.
            self.peers_after_prune = self.peers.len();
        }
    }

    pub(crate) fn is_source_full(&self, conn: &Conn) -> bool {
        source_of(conn).is_some_and(|ip| self.accepted.get(ip) >= self.limits.per_source)
    }

    /// Adds a connection, and returns any that was evicted to make room. The caller must close it.
    pub(crate) fn admit(&mut self, conn: Arc<Conn>) -> Option<Arc<Conn>> {
        let addr = conn.peer.addr;
        let evicted = if self.at(addr).count() >= MAX_PER_ADDR {
            self.at(addr).min_by_key(|conn| conn.eviction_order()).cloned()
        } else if self.connections >= self.limits.connections {
            self.least_needed()
        } else {
            None
        };
        if let Some(evicted) = &evicted {
            self.remove(evicted);
        }

        if let Some(ip) = source_of(&conn) {
            self.accepted.add(ip);
        }
        self.connections += 1;
        let peer = self.peers.entry(addr).or_default();

        // The peer is evidently up, perhaps after a restart, so stop backing off.
        if conn.is_proven() {
            peer.backoff = None;
        }
        // Most peers have one connection, and `push` alone would allocate room for four.
        peer.conns.reserve_exact(1);
        peer.conns.push(conn);
        evicted
    }

    /// Returns the least recently used connection, preferring unproven ones.
    pub(crate) fn least_needed(&self) -> Option<Arc<Conn>> {
        let usable = self.all().filter(|conn| conn.is_usable());
        usable.min_by_key(|conn| (conn.eviction_order(), conn.peer.addr)).cloned()
    }

    /// Updates which connections to `addr` are spare, and takes the queued packets if one can carry
    /// them.
    pub(crate) fn release_pending(&mut self, addr: SocketAddr) -> Option<Released> {
        for conn in self.at(addr) {
            let route = self.route(addr, conn.peer.name.as_deref());
            // Never mark an unproven connection as spare, because it may be the only one that the
            // peer trusts.
            let is_spare = conn.is_proven() && route.is_some_and(|used| !Arc::ptr_eq(used, conn));
            conn.set_spare(is_spare);
        }

        let conn = Arc::clone(self.route(addr, None)?);
        let (packets, dropped) = self.pending.take(addr, |name| conn.has_name(name));
        Some(Released { conn, packets, dropped })
    }

    pub(crate) fn remove(&mut self, conn: &Arc<Conn>) {
        let addr = conn.peer.addr;
        // Evicted connections are removed twice: on eviction, and when their task ends.
        let Some(peer) = self.peers.get_mut(&addr) else { return };
        let Some(at) = peer.conns.iter().position(|it| Arc::ptr_eq(it, conn)) else { return };

        peer.conns.remove(at);
        if peer.is_unneeded() {
            self.peers.remove(&addr);
        }
        self.connections -= 1;
        if let Some(ip) = source_of(conn) {
            self.accepted.remove(ip);
        }
    }
}

/// Returns the IP address that this connection counts against for the per-source limit, if any.
fn source_of(conn: &Conn) -> Option<IpAddr> {
    if conn.peer.dialled {
        return None;
    }
    conn.peer.remote.map(|remote| remote.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        Pool::new(Limits { connections: 4, per_source: 4, waiting: 4 })
    }

    fn addr(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    #[test]
    fn concurrent_dials_are_limited() {
        let mut pool = pool();
        let begun = (0..1000).filter(|port| pool.begin_dial(addr(*port))).count();
        assert_eq!(begun, MAX_DIALS);

        pool.end_dial(addr(0), None);
        assert!(pool.begin_dial(addr(1000)));
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_peers_are_forgotten_after_their_backoff() {
        let mut pool = pool();
        assert!(pool.begin_dial(addr(0)));
        for port in 1..200 {
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(pool.begin_dial(addr(port)));
            assert!(port == 1 || pool.peers.contains_key(&addr(port - 1)), "a recent failure");
            pool.end_dial(addr(port), Some(DialError::Closed));
        }

        assert!(pool.peers.len() < 20, "{} peers", pool.peers.len());
        assert!(pool.is_dialling(addr(0)));
    }
}
