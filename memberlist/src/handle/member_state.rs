//! Member state for the application: its writes, reads and watch, and the owners of a key.
//!
//! The rules are in the state machine. The driver copies each new version of a map to the published
//! view, which shares its memory with the state machine.

use std::time::Duration;

use memberlist_protocol::{Member, MemberState, StateBatch, StateError};
use memberlist_transport::Transport;
use tokio::time::{sleep, timeout};

use super::Memberlist;
use super::leave::LEAVE_CHECK_INTERVAL;
use crate::command::Command;
use crate::events::placement::{Placement, weight};
use crate::events::placement_watch::PlacementWatch;
use crate::events::state_watch::StateWatch;

/// # Member state
impl<T: Transport> Memberlist<T> {
    /// Sets a key in this node's [member state](crate::guide::applications#member-state).
    ///
    /// When this method returns, [`member_state`](Self::member_state) shows the value at this node.
    /// The other members have it a moment later, and so do members that join later.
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
    pub async fn delete_state(&self, key: impl Into<String>) -> Result<(), StateError> {
        self.update_state(StateBatch::new().delete(key)).await
    }

    /// Changes several keys of this node's member state at once. No reader sees only some of the
    /// changes.
    ///
    /// A small change does not wait for the frequent or large changes of other members. If several
    /// hosts have just been lost, gossip can miss a reader, which then gets the change after its
    /// next ping.
    ///
    /// # Errors
    /// Fails if a key, a value, this node's map or the maps of all members would be too large. Also
    /// fails if this node uses only HashiCorp's format, or after shutdown. Then no key changes.
    pub async fn update_state(&self, batch: StateBatch) -> Result<(), StateError> {
        let updating = self.commands().ask(|reply| Command::UpdateState(batch, reply));
        updating.await.unwrap_or(Err(StateError::Closed))
    }

    /// Waits until the members have this node's last change, but at most for `limit`.
    pub(super) async fn deliver_last_change(&self, limit: Duration) {
        // This node has never published a state.
        if self.member_state(self.name()).version() == 0 {
            return;
        }

        let confirming = async {
            // After a shutdown, the next call fails too, and ends the loop.
            let _ =
                self.commands().call(|machine, now| machine.begin_state_confirmation(now)).await;
            while self.commands().call(|machine, now| machine.check_state_confirmed(now)).await
                == Ok(false)
            {
                sleep(LEAVE_CHECK_INTERVAL).await;
            }
        };
        // The node must leave even if a member never gets the change.
        let _ = timeout(limit, confirming).await;
    }

    /// Returns the current state of a live member, or of this node.
    ///
    /// The state is empty if the member has published nothing, if its state has not arrived yet, or
    /// if the name is not that of a live member. The call is cheap, and never waits for the node.
    pub fn member_state(&self, name: &str) -> MemberState {
        self.inner.shared.hub.member_state(name)
    }

    /// Watches the keys with a prefix, in the states of all live members and of this node.
    ///
    /// The first list is a snapshot: it has all current keys, and may be empty. Each later list has
    /// the changes since the previous one. If a member leaves or dies, its keys are reported as
    /// deleted. After a restart, the watch may report only the keys that differ;
    /// [`member_changes`](Self::member_changes) shows each restart.
    ///
    /// A batch is never split between two lists. A slow reader skips versions, but always reaches
    /// the latest one.
    ///
    /// When a member leaves, an active watch receives its final values before the deletions, unless
    /// that member's [`leave`](Self::leave) times out first.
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

    /// Returns the owner of a key, among the live members whose [state](Self::member_state) has the
    /// key `flag`.
    ///
    /// Keys are divided evenly, by rendezvous hashing. If a member joins or goes, only its own keys
    /// get another owner. Nodes with the same members and flags compute the same owner, on all
    /// platforms and in all releases. Suspects keep their keys. Returns `None` if no member has the
    /// flag.
    ///
    /// Each call computes one hash for each member.
    /// [The manual](crate::guide::applications#a-sharded-service) has an example.
    pub fn owner_of(&self, key: impl AsRef<[u8]>, flag: &str) -> Option<Member> {
        let members = self.known_members();
        let mut owner: Option<(u64, &Member)> = None;
        for member in members.iter().filter(|member| member.state.is_live()) {
            let weight = weight(member.id(), key.as_ref());
            // The state is behind a lock, so it is read only for the few members that would win.
            if owner.is_none_or(|(highest, _)| weight > highest)
                && self.member_state(member.id()).contains_key(flag)
            {
                owner = Some((weight, member));
            }
        }
        owner.map(|(_, member)| member.clone())
    }

    /// Returns a snapshot of the live members whose [state](Self::member_state) has the key `flag`,
    /// to compute several owners of a key.
    ///
    /// Unlike [`owner_of`](Self::owner_of), a [`Placement`] avoids members that are not steady. The
    /// call reads all members, so use one snapshot for many keys.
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
        self.inner.shared.hub.placement(flag)
    }

    /// Watches the [`placement`](Self::placement) of a flag, and combines a burst of changes into
    /// one snapshot.
    ///
    /// The first snapshot is ready at once. A new one follows if a member enters or leaves the
    /// placement, restarts, or changes its address, zone or meta. The watch waits until 1 s has
    /// passed without such a change, but at most 5 s. It yields nothing if the changes cancel each
    /// other in that time. Suspicions cause no snapshot.
    pub fn watch_placement(&self, flag: impl Into<String>) -> PlacementWatch {
        PlacementWatch::new(self.inner.shared.hub.follow(), flag.into())
    }
}
