//! A watch that returns the live members whenever they change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use memberlist_protocol::Member;

use crate::events::hub::Hub;
use crate::events::queue::Capacity;
use crate::events::subscription::Subscription;

/// The current live members, and each change of them: see [`Memberlist::watch_members`](crate::Memberlist::watch_members).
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
    pub(crate) fn new(hub: &Arc<Hub>) -> Self {
        let events = Subscription(hub.subscribe(Capacity { events: 1, others: None }));
        Self { hub: Arc::clone(hub), events, last: None }
    }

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
