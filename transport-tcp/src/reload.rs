//! Replaces or closes connections when certificates are reloaded or expire.

use std::sync::{Arc, Weak};
use std::time::Duration;

use memberlist_transport_tls::{TlsConfig, TlsError, TlsUser};
use tokio::time::sleep;

use crate::certificates::Certificates;
use crate::connection::Conn;
use crate::shared::Shared;

/// The time after a reload until this node replaces the older connections that are still open.
const RELOAD_REDIAL: Duration = Duration::from_secs(6);
/// The further time until connections are closed if only a handshake can check their peer.
const RELOAD_GRACE: Duration = Duration::from_secs(4);
/// How often the certificates of connected peers are checked for their expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

impl TlsUser for Shared {
    fn tls(&self) -> Option<TlsConfig> {
        self.certificates().tls.clone()
    }

    fn install(self: Arc<Self>, tls: TlsConfig) -> Result<(), TlsError> {
        let generation = self.certificates().generation + 1;
        self.certificates.send_replace(Arc::new(Certificates { tls: Some(tls), generation }));
        self.close_untrusted();
        self.runtime.spawn(replace_before(Arc::downgrade(&self), generation));
        Ok(())
    }

    fn peers(&self) -> Vec<String> {
        let name = |conn: &Arc<Conn>| {
            conn.peer.name.as_deref().map_or_else(|| conn.peer.addr.to_string(), str::to_owned)
        };
        self.pool().all().map(name).collect()
    }
}

/// Replaces the connections that are older than this generation of certificates.
///
/// A connection with a valid peer stays until another one replaces it, since the peer may reject
/// the new certificate.
async fn replace_before(weak: Weak<Shared>, generation: u64) {
    sleep(RELOAD_REDIAL).await;
    let Some(shared) = weak.upgrade() else { return };
    // The peer may use each open connection later, even an idle one, or one that this node has
    // replaced.
    for conn in shared.connections_before(generation) {
        shared.dial(&mut shared.pool(), conn.peer.addr, conn.peer.name.as_deref());
    }

    // A dropped transport must be able to end while this task sleeps.
    drop(shared);
    sleep(RELOAD_GRACE).await;
    let Some(shared) = weak.upgrade() else { return };
    for conn in shared.connections_before(generation) {
        if !shared.is_still_valid(&conn) {
            conn.close("the certificates have changed");
        }
    }
}

impl Shared {
    fn connections_before(&self, generation: u64) -> Vec<Arc<Conn>> {
        self.pool().all().filter(|conn| conn.peer.generation < generation).cloned().collect()
    }

    /// Returns whether a new handshake would certainly accept the peer, with the same authenticated
    /// name.
    fn is_still_valid(&self, conn: &Conn) -> bool {
        self.certificates().tls.as_ref().is_some_and(|tls| {
            tls.binds_names() == conn.peer.name.is_some()
                && tls.accepts(&conn.certificates(), conn.peer.dialled) == Some(true)
        })
    }

    /// Closes the connections of peers whose certificates have expired, as long as the transport is
    /// open.
    pub(crate) async fn close_expired(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            self.reloader.log_warnings();
            if self.certificates().tls.is_some() {
                self.close_untrusted();
                // Open streams check their own peers.
                self.certificates.send_modify(|_| {});
            }
        }
    }

    /// Closes the connections for packets whose peers the current certificates reject.
    fn close_untrusted(&self) {
        let conns: Vec<_> = self.pool().all().cloned().collect();
        for conn in conns {
            self.close_if_untrusted(&conn);
        }
    }

    /// Closes a connection if the current certificates reject its peer.
    fn close_if_untrusted(&self, conn: &Conn) {
        if self.certificates().reject(&conn.certificates(), conn.peer.dialled) {
            self.counters.connections_revoked.add_one();
            self.warn_refused(Some(conn.peer.addr), "the certificate is no longer valid here");
            conn.close("the peer's certificate is no longer valid");
        }
    }

    /// Applies a reload to a connection of the pool whose handshake began before that reload.
    pub(crate) fn check_late_handshake(self: &Arc<Self>, conn: &Conn) {
        let generation = self.certificates().generation;
        if conn.peer.generation != generation {
            self.close_if_untrusted(conn);
            self.runtime.spawn(replace_before(Arc::downgrade(self), generation));
        }
    }
}
