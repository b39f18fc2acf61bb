//! Adds new connections to the pool, and handles connections that end or whose peer changes its
//! address.

use std::net::SocketAddr;
use std::sync::Arc;

use memberlist_transport::lock;
use memberlist_transport::pool::LOG_TARGET;
use quinn::ConnectionError;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::Shared;
use super::dial::Urgency;
use super::retire::{retire, retire_late};
use crate::connection::{Conn, Verdict};
use crate::error::{CloseCode, DialError, describe, is_abandoned};
use crate::pool::Admitted;

impl Shared {
    pub(crate) fn admit(self: &Arc<Self>, conn: &Arc<Conn>) -> Result<(), CloseCode> {
        let mut pool = lock(&self.pool);
        // Load the certificates under the pool lock, so that any later reload finds this connection
        // in the pool.
        let certificates = self.certificates.load();
        // A reload during the handshake missed this connection, so check it here.
        let is_late = conn.generation < certificates.generation;
        if is_late && conn.verdict(&certificates) == Verdict::Refused {
            return Err(CloseCode::Untrusted);
        }

        let mut admitted = pool.admit(conn)?;
        // Send queued packets under the lock, so that new ones can't overtake them.
        self.send_waiting(&mut admitted);
        drop(pool);

        if let Some(evicted) = admitted.evicted {
            self.counters.connections_evicted.add_one();
            CloseCode::Evicted.close(&evicted.quinn);
        }
        if let Some(replaced) = admitted.replaced {
            let peer = *lock(&replaced.peer_addr);
            debug!(target: LOG_TARGET, %peer, reason = "another connection is preferred", "replaced");
            self.counters.connections_replaced.add_one();
            tokio::spawn(retire(Arc::downgrade(self), replaced));
        }

        tokio::spawn(Arc::clone(conn).run(Arc::clone(self)));
        if is_late {
            tokio::spawn(retire_late(Arc::downgrade(self), Arc::clone(conn)));
        }
        Ok(())
    }

    fn send_waiting(&self, admitted: &mut Admitted) {
        if let Some((conn, waiting)) = admitted.waiting.take() {
            for packet in waiting {
                self.send_on(&conn, packet);
            }
        }
        self.counters.packets_dropped_waiting.add(admitted.unsent);
    }

    pub(crate) fn ended(&self, conn: &Arc<Conn>, reason: &ConnectionError) {
        let addr = *lock(&conn.peer_addr);
        let mut pool = lock(&self.pool);
        if refused_at_once(conn, reason) {
            // The dial looked successful to us, but the peer then rejected it.
            pool.fail(addr, DialError::of(reason));
            self.counters.dials_failed.add_one();
        } else if !matches!(reason, ConnectionError::TimedOut) || !pool.is_silent(addr) {
            // A connection to a silent host that merely timed out is no reason to clear its
            // failure.
            pool.clear_failure(addr);
        }
        pool.remove(conn);
        drop(pool);

        // `CloseCode::close` has already logged local closes, with a better reason.
        if *reason != ConnectionError::LocallyClosed {
            debug!(target: LOG_TARGET, peer = %addr, reason = describe(reason), "closed");
        }
        match reason {
            ConnectionError::Reset => self.counters.peers_restarted.add_one(),
            ConnectionError::ConnectionClosed(_) | ConnectionError::TransportError(_)
                if !is_abandoned(reason) =>
            {
                self.warn(addr, &describe(reason));
            }
            _ => {}
        }
    }

    /// Claims the peer's advertised address for this connection, and checks whether anyone responds
    /// at that address; see [`crate::pool`].
    pub(crate) fn claim(self: &Arc<Self>, conn: &Arc<Conn>) {
        let Some(addr) = conn.claimed_addr() else { return };
        // A peer can't claim our own address, and each connection only claims once.
        if addr == self.advertised.get() || conn.claimed_at.set(Instant::now()).is_err() {
            return;
        }

        let mut pool = lock(&self.pool);
        pool.claim(conn, addr);
        match pool.route(addr, conn.name.as_deref()) {
            Some(route) => route.request_answer(),
            None => {
                self.dial(&mut pool, addr, conn.name.as_deref(), Urgency::Urgent);
            }
        }

        // If nobody responds, the claim takes effect after the delay, so flush queued packets then.
        let shared = Arc::downgrade(self);
        let delay = conn.claim_delay(self.config.unanswered_timeout);
        tokio::spawn(async move {
            sleep(delay).await;
            if let Some(shared) = shared.upgrade() {
                let mut pool = lock(&shared.pool);
                shared.send_waiting(&mut pool.release(addr));
            }
        });
    }

    pub(crate) fn moved(&self, conn: &Conn, addr: SocketAddr) {
        let mut pool = lock(&self.pool);
        if let Some(mut admitted) = pool.change_peer_addr(conn.id(), addr) {
            self.send_waiting(&mut admitted);
            self.counters.migrations.add_one();
        }
    }

    pub(crate) fn count_refused(&self, code: CloseCode) {
        match code {
            CloseCode::WrongName => self.counters.names_refused.add_one(),
            CloseCode::TooMany => self.counters.connections_refused_over_limit.add_one(),
            _ => self.counters.handshakes_failed.add_one(),
        }
    }
}

/// Returns whether the peer rejected a connection right after the handshake, because of the
/// certificate, the name or a limit.
fn refused_at_once(conn: &Conn, reason: &ConnectionError) -> bool {
    if !conn.dialled || is_abandoned(reason) {
        return false;
    }
    match reason {
        ConnectionError::ConnectionClosed(_) => true,
        ConnectionError::ApplicationClosed(close) => {
            let code = CloseCode::of(close.error_code);
            matches!(code, Some(CloseCode::TooMany | CloseCode::WrongName | CloseCode::NoDatagrams))
        }
        _ => false,
    }
}
