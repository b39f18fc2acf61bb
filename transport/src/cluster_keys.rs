//! The node's keys, for a transport that authenticates its peers with them.

use std::net::SocketAddr;

/// The keys of a node, as [`Transport::set_cluster_keys`](crate::Transport::set_cluster_keys)
/// receives them.
pub trait ClusterKeys: Send + Sync {
    /// Returns one secret for each key that the node has now, the primary key's first.
    ///
    /// Nodes with a common key have a common secret. A secret reveals nothing about its key. The
    /// list changes during a rotation, and is empty after the node has ended.
    fn secrets(&self) -> Vec<[u8; 32]>;

    /// Returns the secret that the node most likely has after a restart too.
    ///
    /// That is the secret of its join key, or by default that of its primary key.
    fn lasting_secret(&self) -> Option<[u8; 32]> {
        self.secrets().first().copied()
    }

    /// Reports that a peer has proved none of the keys, for the node's health and metrics.
    ///
    /// `dialled` is `true` if this node opened the connection.
    fn report_mismatch(&self, peer: SocketAddr, dialled: bool);
}
