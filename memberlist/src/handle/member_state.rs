//! Methods for writing, reading and watching member state, and for finding a key's owners.
//!
//! The rules are in the state machine. The driver copies each new version of a map to the published
//! view, which shares its memory with the state machine.

use memberlist_protocol::{Member, MemberState, StateBatch, StateError};
use memberlist_transport::Transport;

use super::Memberlist;
use crate::command::Command;
use crate::events::placement::Placement;
use crate::events::placement_watch::PlacementWatch;
use crate::events::state_watch::StateWatch;

/// # Member state
impl<T: Transport> Memberlist<T> {
    /// Sets a key in this node's [member state](crate::guide::applications#member-state).
    ///
    /// On return, the value is visible locally through [`member_state`](Self::member_state). It
    /// reaches the other members shortly afterwards, as well as any that join later.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// node.set_state("role", "indexer").await?;
    /// assert_eq!(node.member_state("a").get_str("role"), Some("indexer"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as for [`update_state`](Self::update_state).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. The change may still be applied.
    pub async fn set_state(
        &self,
        key: impl Into<String>,
        value: impl AsRef<[u8]>,
    ) -> Result<(), StateError> {
        self.update_state(StateBatch::new().set(key, value)).await
    }

    /// Deletes a key from this node's member state. A missing key is not an error.
    ///
    /// # Errors
    /// The same as for [`update_state`](Self::update_state).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. The change may still be applied.
    pub async fn delete_state(&self, key: impl Into<String>) -> Result<(), StateError> {
        self.update_state(StateBatch::new().delete(key)).await
    }

    /// Atomically updates several keys in this node's member state. Readers see all of the changes
    /// or none.
    ///
    /// A small update isn't held up by other members' large or frequent ones. Just after several
    /// hosts fail, gossip can miss a reader, which then catches up after its next ping.
    ///
    /// # Errors
    /// Fails if a key, a value, this node's map or all maps combined would exceed their size limit,
    /// if this node uses only HashiCorp's format, or after shutdown. No keys change on failure.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. The batch may still be applied, though never in part.
    pub async fn update_state(&self, batch: StateBatch) -> Result<(), StateError> {
        let updating = self.commands().ask(|reply| Command::UpdateState(batch, reply));
        updating.await.unwrap_or(Err(StateError::Closed))
    }

    /// Returns the current state of a live member, or of this node.
    ///
    /// The state is empty if `name` isn't a live member, hasn't published anything, or its state
    /// hasn't arrived yet. The call is cheap and never waits for the node.
    pub fn member_state(&self, name: &str) -> MemberState {
        self.inner.shared.hub.member_state(name)
    }

    /// Watches member state keys that start with `prefix`, on this node and all live members.
    ///
    /// The watch first yields a snapshot of all current keys, which may be empty, and then lists of
    /// changes. When a member leaves or dies, its keys are reported as deleted. When it restarts,
    /// you may see only the keys that differ, so use [`member_changes`](Self::member_changes) to
    /// detect restarts.
    ///
    /// A batch is never split between two lists. A slow reader skips versions, but always reaches
    /// the latest one.
    ///
    /// When a member leaves, an active watch receives its final values before the deletions if that
    /// member can reach this node. Its [`leave`](Self::leave) doesn't wait for a node that is cut
    /// off, which then gets only the deletions. Use [`send_reliable`](Self::send_reliable) for a
    /// last message whose delivery you must know.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// let mut watch = node.watch_state("shard/");
    /// while let Some(changes) = watch.next().await {
    ///     for change in changes {
    ///         println!("{} has {} = {:?}", change.member, change.key, change.value);
    ///     }
    /// #   break;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch_state(&self, prefix: impl Into<String>) -> StateWatch {
        StateWatch::new(self.inner.shared.hub.follow(), prefix.into())
    }

    /// Returns the owner of `key` among the live members whose [state](Self::member_state) contains
    /// `flag`.
    ///
    /// Rendezvous hashing spreads keys evenly, and when a member joins or leaves, only its own keys
    /// move. Nodes that see the same members and flags agree on the owner, across platforms and
    /// releases. Suspect members keep their keys. Returns `None` if no member has the flag.
    ///
    /// Each call computes one hash for each member with the flag, from the same cache as
    /// [`placement`](Self::placement).
    /// [The manual](crate::guide::applications#a-sharded-service) has an example.
    pub fn owner_of(&self, key: impl AsRef<[u8]>, flag: &str) -> Option<Member> {
        self.inner.shared.hub.candidates(flag).owner_of(key.as_ref())
    }

    /// Returns a snapshot of the live members whose [state](Self::member_state) has the key `flag`,
    /// to compute several owners of a key.
    ///
    /// Unlike [`owner_of`](Self::owner_of), a [`Placement`] avoids members that are not steady. The
    /// node caches the snapshots of 32 flags, each until one of its members changes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// node.set_state("ready", "").await?;
    /// for owner in node.placement("ready").owners("user/7", 3) {
    ///     println!("a replica belongs on {}", owner.name());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn placement(&self, flag: &str) -> Placement {
        self.inner.shared.hub.candidates(flag).placement.clone()
    }

    /// Watches the [`placement`](Self::placement) for `flag`, coalescing bursts of changes.
    ///
    /// The first snapshot is available immediately. Another follows when a member enters or leaves
    /// the placement, restarts, or changes its address, zone or metadata. Changes are debounced for
    /// 1 s, with a maximum delay of 5 s, and nothing is reported if they cancel out. Suspicions
    /// don't trigger a snapshot.
    pub fn watch_placement(&self, flag: impl Into<String>) -> PlacementWatch {
        PlacementWatch::new(self.inner.shared.hub.follow(), flag.into())
    }
}
