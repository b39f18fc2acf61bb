//! The one thing that key management needs from the node's handle.

use futures_util::future::BoxFuture;
use memberlist_protocol::Peer;

/// The node's seeds. A removal of a key must not lock out a seed that is no member.
pub(crate) trait Seeds: Send + Sync {
    /// Returns the addresses of the current seeds, and the seeds that could not be resolved.
    #[cfg_attr(not(feature = "encryption"), expect(dead_code))]
    fn resolve(&self) -> BoxFuture<'_, (Vec<Peer>, Vec<String>)>;
}
