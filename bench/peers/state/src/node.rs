//! The operations that the benchmark needs of a library.

use std::net::SocketAddr;

use anyhow::Result;

use crate::run::Library;

/// Keys in ascending order, with their values. Both are strings, because chitchat stores no other
/// type.
pub type Entries = Vec<(String, String)>;

/// The identity of a member.
#[derive(Clone, Debug)]
pub struct Identity {
    pub name: String,
    pub address: SocketAddr,
}

/// A node of a library. The methods that are not `async` may block, and run outside the runtimes.
pub trait Node: Clone + Send + Sync + 'static {
    /// The key under which the library stores the map of a member.
    type Id;

    /// Returns the id of a member.
    fn id(member: &Identity) -> Self::Id;

    /// Starts a node without state, and joins the seed.
    fn start(
        library: Library,
        own: Identity,
        seed: SocketAddr,
    ) -> impl Future<Output = Result<Self>> + Send;

    /// Sets keys of the node's own map in one batch, and returns the new version.
    fn write(&self, entries: Entries) -> impl Future<Output = Result<u64>> + Send;

    /// Stores the first version of each map without the network, if the library offers that.
    fn preload(&self, _versions: &[(Self::Id, u64)], _maps: &[Entries]) {}

    /// Returns the number of live members, including this node.
    fn live_count(&self) -> usize;

    /// Returns the version of this node's copy of a map, or 0 without a copy.
    fn version(&self, owner: &Self::Id) -> u64;

    /// Returns whether this node's copies have at least these versions.
    fn has_versions(&self, versions: &[(Self::Id, u64)]) -> bool;

    /// Returns the first member whose map this node does not have with exactly these entries.
    fn first_difference(&self, versions: &[(Self::Id, u64)], maps: &[Entries]) -> Option<usize>;
}
