//! A watch that returns the live members whenever they change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use memberlist_protocol::Member;
use memberlist_transport::{Backoff, Transport};
use tokio::time::{sleep, timeout};

use crate::command::Command;
use crate::error::WaitError;
use crate::events::subscription::{Capacity, Hub, Subscription};
use crate::handle::Memberlist;

/// The longest time between two checks whether the view has settled.
const MAX_SETTLING_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The current live members, and each change of them: see [`Memberlist::watch_members`].
///
/// It is also a [`Stream`] of these lists.
#[derive(Debug)]
pub struct MemberWatch {
    hub: Arc<Hub>,
    events: Subscription,
    /// The list that was returned last.
    last: Option<Vec<Member>>,
}

impl MemberWatch {
    /// Returns the live members now, sorted by name.
    pub fn current(&self) -> Vec<Member> {
        self.hub.live_members()
    }

    /// Waits until a member joins, goes, or changes its state, address or meta. Then returns the live members, or `None`
    /// after shutdown.
    ///
    /// The first call returns at once. Changes between two calls are combined into one.
    pub async fn changed(&mut self) -> Option<Vec<Member>> {
        self.next().await
    }
}

impl Stream for MemberWatch {
    type Item = Vec<Member>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<Member>>> {
        while ready!(self.events.poll_next_unpin(cx)).is_some() {
            // The list below contains the effects of all queued events.
            while self.events.0.try_next().is_some() {}
            let members = self.hub.live_members();
            if self.last.as_ref().is_none_or(|last| has_changed(last, &members)) {
                self.last = Some(members.clone());
                return Poll::Ready(Some(members));
            }
        }
        Poll::Ready(None)
    }
}

/// Returns whether a member has joined, gone, or changed.
fn has_changed(last: &[Member], members: &[Member]) -> bool {
    last.len() != members.len() || !last.iter().zip(members).all(|(a, b)| looks_the_same(a, b))
}

/// Returns whether two records have the same state, name, address, zone, meta and versions.
pub(super) fn looks_the_same(a: &Member, b: &Member) -> bool {
    (a.state, a.id(), a.addr(), a.zone()) == (b.state, b.id(), b.addr(), b.zone())
        && (&a.node.meta, a.node.versions) == (&b.node.meta, b.node.versions)
}

impl<T: Transport> Memberlist<T> {
    /// Watches the live members.
    ///
    /// Use it if you need the current list and not each event. It shows neither member state nor quick restarts; see
    /// [`member_changes`](Self::member_changes) for those.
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
        let hub = Arc::clone(&self.inner.shared.hub);
        let events = Subscription(hub.subscribe(Capacity { events: 1, others: None }));
        MemberWatch { hub, events, last: None }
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
        self.check_open()?;
        let mut watch = self.watch_members();
        let enough = async {
            while let Some(members) = watch.changed().await {
                if members.len() >= count {
                    return Ok(());
                }
            }
            Err(WaitError::Closed(crate::Closed))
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
    /// Call it after a join, before you divide work among the members. Three members must have exactly the same list, or
    /// all others in a smaller cluster. This node also loads their [member state](Self::member_state) first. This usually
    /// takes a few round trips. Members that join later change the list again, so
    /// [follow](Self::member_changes) it afterwards.
    ///
    /// Running joins must end first, so a silent seed can delay the result by `stream_timeout`. In a cluster of up to four
    /// members, a member that hangs delays it until the member is declared dead.
    ///
    /// A node without other members never settles. If no member can compare lists, as in Go's format or without
    /// `delta_sync`, the list must stay unchanged for about six gossip intervals instead. In a mixed cluster, a member can
    /// compare lists once it has exchanged a ping with this node.
    ///
    /// # Errors
    /// Fails if that takes longer than `max_time`, or after shutdown.
    pub async fn wait_until_settled(&self, max_time: Duration) -> Result<(), WaitError> {
        let settling = async {
            let mut backoff = Backoff::default();
            while !self.ask(|reply| Command::CheckSettled { reply }).await? {
                sleep(backoff.next_delay().min(MAX_SETTLING_CHECK_INTERVAL)).await;
            }
            Ok(())
        };
        let unsettled =
            |_| Err(WaitError::Unsettled { found: self.member_count(), waited: max_time });
        timeout(max_time, settling).await.unwrap_or_else(unsettled)
    }
}
