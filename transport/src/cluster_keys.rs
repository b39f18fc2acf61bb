//! The node's keys, for a transport that authenticates its peers with them.

use std::net::SocketAddr;

/// The node's keys, as passed to
/// [`Transport::set_cluster_keys`](crate::Transport::set_cluster_keys).
pub trait ClusterKeys: Send + Sync {
    /// Returns a secret derived from each of the node's current keys, primary first.
    ///
    /// Nodes that share a key derive the same secret, which reveals nothing about the key. The list
    /// changes during key rotation, and is empty once the node has stopped.
    fn secrets(&self) -> Vec<[u8; 32]>;

    /// Returns the secret that is most likely to survive a restart.
    ///
    /// This comes from the node's join key or, by default, its primary key.
    fn lasting_secret(&self) -> Option<[u8; 32]> {
        self.secrets().first().copied()
    }

    /// Records in the node's health and metrics that a peer failed to authenticate with any key.
    ///
    /// `dialled` is `true` if this node opened the connection.
    fn report_mismatch(&self, peer: SocketAddr, dialled: bool);
}
