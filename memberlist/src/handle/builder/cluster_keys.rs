//! The node's keys, for a transport that authenticates its peers with them.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use memberlist_protocol::DropReason;
use memberlist_security::SecretKey;
use memberlist_transport::ClusterKeys;

use crate::dyn_transport::DynTransport;
use crate::exchange::shared::Shared;
use crate::keys::mismatches::Mismatch;

/// Passes the keys to a transport that needs them.
pub(super) fn share(transport: &dyn DynTransport, shared: &Arc<Shared>) {
    if transport.needs_cluster_keys() {
        transport.set_cluster_keys(Arc::new(NodeKeys(Arc::downgrade(shared))));
    }
}

/// The reference is weak, because the application may keep the transport after the node has ended.
struct NodeKeys(Weak<Shared>);

impl ClusterKeys for NodeKeys {
    fn secrets(&self) -> Vec<[u8; 32]> {
        let keys = self.0.upgrade().and_then(|shared| Some(shared.keys.as_ref()?.keyring.keys()));
        keys.iter().flatten().map(SecretKey::transport_secret).collect()
    }

    fn lasting_secret(&self) -> Option<[u8; 32]> {
        let shared = self.0.upgrade()?;
        let keys = shared.keys.as_ref()?;
        // A node without a keyring file starts with its join key again.
        let join_key = keys.state().join_keys().first().copied();
        let lasting = join_key.unwrap_or_else(|| keys.keyring.primary());
        let key = keys.keyring.keys().into_iter().find(|key| key.fingerprint() == lasting)?;
        Some(key.transport_secret())
    }

    fn report_mismatch(&self, peer: SocketAddr, dialled: bool) {
        let Some(shared) = self.0.upgrade() else { return };
        let Some(keys) = &shared.keys else { return };
        if dialled {
            keys.mismatches.push(Mismatch::Rejected(peer.into()));
        } else {
            keys.mismatches.push(Mismatch::Packet(peer));
            shared.commands.try_count_drop(DropReason::WrongKey);
        }
    }
}
