//! The methods that follow the members, or wait for them.

use std::time::Duration;

use memberlist_protocol::{Member, MemberState, Membership};
use memberlist_transport::{Backoff, Transport};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Memberlist;
use crate::error::{Closed, WaitError};
use crate::events::Notice;
use crate::events::member_changes::MemberChanges;
use crate::events::member_values::MemberValues;
use crate::events::member_watch::MemberWatch;

/// The longest time between two checks whether the view has settled.
const MAX_SETTLING_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// # Watching
///
/// [`subscribe`](Self::subscribe) reports every event.
impl<T: Transport> Memberlist<T> {
    /// Watches the live members.
    ///
    /// Use it if you need the current list and not each event. It shows neither member state nor
    /// quick restarts; see [`member_changes`](Self::member_changes) for those.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// let mut watch = node.watch_members();
    /// while let Some(members) = watch.changed().await {
    ///     println!("{} members", members.len());
    /// #   break;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch_members(&self) -> MemberWatch {
        MemberWatch::new(&self.inner.shared.hub)
    }

    /// Returns the changes of the set of live members that pass a filter. This node is a member
    /// too.
    ///
    /// Use it to keep one client or connection for each member. The stream starts with an insert
    /// for each current member. A [restart](Member::run_id) is a removal and an insert, even if the
    /// member was never declared dead.
    ///
    /// The filter gets a member and its [state](Self::member_state), whenever one of them changes.
    /// It runs in the task that reads the stream. For a slow reader, the changes of a member are
    /// combined. The state of a new member is empty at first, so test for a key such as `ready`,
    /// and not for its absence. A change of the state alone is not an update;
    /// [`member_values`](Self::member_values) reports those.
    ///
    /// ```
    /// use memberlist::MemberChange;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// # node.set_state("ready", "").await?;
    /// let mut ready = node.member_changes(|_, state| state.contains_key("ready"));
    /// while let Some(change) = ready.next().await {
    ///     match change {
    ///         MemberChange::Insert(member) => println!("connect to {}", member.addr()),
    ///         MemberChange::Update(member) => println!("{} has changed", member.id()),
    ///         MemberChange::Remove(member) => println!("disconnect from {}", member.addr()),
    ///     }
    /// #   break;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn member_changes(
        &self,
        filter: impl FnMut(&Member, &MemberState) -> bool + Send + 'static,
    ) -> MemberChanges {
        MemberChanges::new(self.inner.shared.hub.follow(), filter)
    }

    /// Returns the changes of a value that `derive` computes from each live member and its state.
    ///
    /// The stream works like [`member_changes`](Self::member_changes), and omits the members for
    /// which `derive` returns `None`. It reports an update only if the value differs from the last
    /// one. A restart is a removal and an insert, even if the value is the same.
    ///
    /// ```
    /// use std::net::SocketAddr;
    ///
    /// use memberlist::ValueChange;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = memberlist::Memberlist::bind("127.0.0.1:0", memberlist::Config::lan("a")).await?;
    /// node.set_state("rpc", "10.0.0.7:50051").await?;
    /// let mut servers = node.member_values(|_, state| state.get_str("rpc")?.parse::<SocketAddr>().ok());
    /// while let Some(change) = servers.next().await {
    ///     match change {
    ///         ValueChange::Insert(name, addr) => println!("connect to {name} at {addr}"),
    ///         ValueChange::Update(name, addr) => println!("{name} has moved to {addr}"),
    ///         ValueChange::Remove(name, _) => println!("disconnect from {name}"),
    ///     }
    /// #   break;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn member_values<V: Clone + PartialEq>(
        &self,
        derive: impl FnMut(&Member, &MemberState) -> Option<V> + Send + 'static,
    ) -> MemberValues<V> {
        MemberValues::new(self.inner.shared.hub.follow(), Box::new(derive))
    }

    /// Waits until this node lists at least `count` live members, including itself.
    ///
    /// # Errors
    /// Fails if that takes longer than `max_time`, or after shutdown.
    pub async fn wait_for_members(
        &self,
        count: usize,
        max_time: Duration,
    ) -> Result<(), WaitError> {
        self.inner.check_open()?;
        let mut watch = self.watch_members();
        let enough = async {
            while let Some(members) = watch.changed().await {
                if members.len() >= count {
                    return Ok(());
                }
            }
            Err(WaitError::Closed(Closed))
        };
        match timeout(max_time, enough).await {
            Ok(result) => result,
            Err(_) => {
                let found = self.member_count();
                Err(WaitError::TooFew { found, wanted: count, waited: max_time })
            }
        }
    }

    /// Waits until other members have confirmed this node's list of live members.
    ///
    /// Call it after a join, before you divide work among the members. Three members must have
    /// exactly the same list, or all others in a smaller cluster. This node also loads their
    /// [member state](Self::member_state) first. This usually takes a few round trips. Members that
    /// join later change the list again, so [follow](Self::member_changes) it afterwards. If a node
    /// [rejects](crate::Delegate::admit_alive) a member, the lists differ for good. They count as
    /// equal after a comparison has changed neither, which takes a few seconds. While members keep
    /// updating their meta, only the names must be the same, and the wait also takes a few seconds.
    ///
    /// A view counts as settled for a short time after its confirmation, also for a second wait.
    /// So such a wait can end without a member that has just joined elsewhere. With the WAN preset,
    /// that time is 3 s. Beside updates of meta, it is 12 s if each wait follows the last one
    /// within 3 s. After a longer pause, a wait starts anew, and needs about seven round trips.
    ///
    /// Running joins must end first, so a silent seed can delay the result by
    /// `protocol.stream_timeout`. In a cluster of up to four members, a member that hangs delays it
    /// until the member is declared dead.
    ///
    /// Small maps of member state arrive first. The wait ends when this node has the versions that
    /// its seed had at the join. So if the seed has just joined too, and still lacks some maps, the
    /// wait can end without those maps.
    ///
    /// The node also settles if it has no room for a map or can't load one. Check
    /// [`health`](Self::health) to find out whether any are missing.
    ///
    /// A node without other members never settles. If no member can compare lists, as in Go's
    /// format or without `delta_sync`, the list must stay unchanged for about six gossip intervals
    /// instead. In a mixed cluster, a member can compare lists once it has exchanged a ping with
    /// this node.
    ///
    /// # Errors
    /// Fails if that takes longer than `max_time`, or after shutdown.
    pub async fn wait_until_settled(&self, max_time: Duration) -> Result<(), WaitError> {
        let settling = async {
            let mut backoff = Backoff::default();
            while !self.commands().call(Membership::check_settled).await? {
                sleep(backoff.next_delay().min(MAX_SETTLING_CHECK_INTERVAL)).await;
            }
            Ok(())
        };
        let unsettled =
            |_| Err(WaitError::Unsettled { found: self.member_count(), waited: max_time });
        timeout(max_time, settling).await.unwrap_or_else(unsettled)
    }

    /// Waits until the delegate has merged all states of other members that have arrived so far.
    ///
    /// Call this method after [`join`](Self::join), before the application uses its shared data.
    /// The state of the seed arrives during the join.
    /// [`merge_remote_state`](crate::Delegate::merge_remote_state) is called for it in another
    /// task, and may still run when `join` returns. If no state has arrived, this method returns at
    /// once.
    ///
    /// Do not wait for this method in a notification of the delegate: it returns only after the
    /// notification has ended.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn wait_for_remote_states(&self) -> Result<(), Closed> {
        self.inner.check_open()?;
        let (fence, mut passed) = mpsc::channel(1);
        self.inner.shared.hub.publish(Notice::Fence(fence));
        // Nothing is ever sent, so this returns when the last clone of the sender is dropped.
        passed.recv().await;
        self.inner.check_open()
    }
}

#[cfg(test)]
mod tests {
    use memberlist_protocol::StateBatch;
    use memberlist_transport::memory::MemoryNetwork;

    use crate::{Config, Memberlist};

    /// `wait_until_settled` relies on this, because its caller may read the view on another thread
    /// while the driver is still in the turn that loaded the last member state.
    #[tokio::test(start_paused = true)]
    async fn the_view_is_published_before_a_call_sees_a_change() {
        let transport = MemoryNetwork::new(1).bind(([10, 0, 0, 1], 7946).into()).unwrap();
        let node = Memberlist::start(transport, Config::lan("a")).await.unwrap();

        let batch = StateBatch::new().set("shard", "1");
        node.commands().queue(move |machine, now| machine.update_state(&batch, now).unwrap()).await;
        let reader = node.clone();
        let published = node.commands().call(move |_, _| reader.member_state("a")).await.unwrap();
        assert_eq!(published.get("shard"), Some(&b"1"[..]));
    }
}
