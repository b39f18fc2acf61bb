//! A stream of inserts, updates and removals, over the members that pass a filter.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use memberlist_protocol::{Member, MemberState, NodeId, RunId};

use super::member_watch::looks_the_same;
use crate::events::follow::{Current, Follower};

/// The run id in a member's last record that had extensions, or `None` if no record had any. Release 0.1.1 has extensions
/// without a run id. A record without any extensions may have lost them on the way.
type Run = Option<Option<RunId>>;
type Filter = Box<dyn FnMut(&Member, &MemberState) -> bool + Send>;

/// A change of the set of members that pass a filter: see [`Memberlist::member_changes`](crate::Memberlist::member_changes).
#[derive(Clone, PartialEq, Debug)]
pub enum MemberChange {
    /// The member is new in the set. It has joined, has restarted, or passes the filter now.
    Insert(Member),
    /// A member of the set has another address, meta or versions, or has changed between alive and suspect.
    Update(Member),
    /// The member is gone, has restarted, or no longer passes the filter. The record is the one that was reported last.
    Remove(Member),
}

/// The changes of the members that pass a filter: see [`Memberlist::member_changes`](crate::Memberlist::member_changes).
///
/// It is also a [`Stream`] of these changes.
pub struct MemberChanges {
    follower: Follower,
    filter: Filter,
    members: BTreeMap<NodeId, (Member, Run)>,
    ready: VecDeque<MemberChange>,
}

impl MemberChanges {
    pub(crate) fn new(follower: Follower, filter: Filter) -> Self {
        Self { follower, filter, members: BTreeMap::new(), ready: VecDeque::new() }
    }

    /// Waits for the next change. Returns `None` after shutdown.
    ///
    /// If the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<MemberChange> {
        StreamExt::next(self).await
    }

    /// Queues the changes that lead from the stored record of a name to the current one.
    fn compare(&mut self, Current { name, member, state }: Current) {
        let new = member.filter(|member| member.state.is_live() && (self.filter)(member, &state));
        let mut old = self.members.remove(&name);
        let run = new.as_ref().and_then(run_of);
        let is_replaced = |(_, known): &mut (Member, Run)| {
            new.is_none() || known.zip(run).is_some_and(|(a, b)| a != b)
        };
        self.ready.extend(old.take_if(is_replaced).map(|(old, _)| MemberChange::Remove(old)));
        let Some(new) = new else { return };
        match &old {
            None => self.ready.push_back(MemberChange::Insert(new.clone())),
            Some((old, _)) if looks_the_same(old, &new) => {}
            Some(_) => self.ready.push_back(MemberChange::Update(new.clone())),
        }
        let run = run.or(old.and_then(|(_, known)| known));
        self.members.insert(name, (new, run));
    }
}

fn run_of(member: &Member) -> Run {
    (!member.node.extensions.is_empty()).then(|| member.run_id())
}

impl Stream for MemberChanges {
    type Item = MemberChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberChange>> {
        while self.ready.is_empty() {
            let Some(changed) = ready!(self.follower.poll_changed(cx, self.members.keys())) else {
                break;
            };
            changed.into_iter().for_each(|current| self.compare(current));
        }
        Poll::Ready(self.ready.pop_front())
    }
}

impl fmt::Debug for MemberChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberChanges")
            .field("members", &self.members.keys())
            .finish_non_exhaustive()
    }
}
