//! A stream of inserts, updates and removals, over the members that pass a filter.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use memberlist_protocol::{Member, MemberState};

use super::member_values::{MemberValues, ValueChange};
use super::member_watch::looks_the_same;
use crate::events::follow::Follower;

/// A change of the set of members that pass a filter: see
/// [`Memberlist::member_changes`](crate::Memberlist::member_changes).
#[derive(Clone, PartialEq, Debug)]
pub enum MemberChange {
    /// The member is new in the set. It has joined, has restarted, or passes the filter now.
    Insert(Member),
    /// A member of the set has another address, meta or versions, or has changed between alive and
    /// suspect.
    Update(Member),
    /// The member is gone, has restarted, or no longer passes the filter. The record is the one
    /// that was reported last.
    Remove(Member),
}

/// The changes of the members that pass a filter: see
/// [`Memberlist::member_changes`](crate::Memberlist::member_changes).
///
/// It is also a [`Stream`] of these changes.
#[derive(Debug)]
pub struct MemberChanges(MemberValues<Record>);

/// A member whose changes count only if [`MemberChange::Update`] names them.
#[derive(Clone)]
struct Record(Member);

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        looks_the_same(&self.0, &other.0)
    }
}

impl MemberChanges {
    pub(crate) fn new(
        follower: Follower,
        mut filter: impl FnMut(&Member, &MemberState) -> bool + Send + 'static,
    ) -> Self {
        let derive = move |member: &Member, state: &MemberState| {
            filter(member, state).then(|| Record(member.clone()))
        };
        Self(MemberValues::new(follower, Box::new(derive)))
    }

    /// Waits for the next change. Returns `None` after shutdown.
    ///
    /// If the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<MemberChange> {
        StreamExt::next(self).await
    }
}

impl Stream for MemberChanges {
    type Item = MemberChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberChange>> {
        let change = ready!(self.0.poll_next_unpin(cx));
        Poll::Ready(change.map(|change| match change {
            ValueChange::Insert(_, Record(member)) => MemberChange::Insert(member),
            ValueChange::Update(_, Record(member)) => MemberChange::Update(member),
            ValueChange::Remove(_, Record(member)) => MemberChange::Remove(member),
        }))
    }
}
