//! Orders the calls that wait for the broadcast rate limit.
//!
//! Higher priorities go first, except that a call never overtakes one that it could replace.
//! Otherwise the older value would be queued last, and replace the newer one.

use std::collections::HashMap;
use std::sync::Arc;

use memberlist_protocol::{Priority, Relation};
use memberlist_transport::lock;
use tokio::sync::{Mutex, MutexGuard};

/// The name of broadcasts that can replace each other, or `None` for the invalidating ones.
type Group = Option<Arc<str>>;

#[derive(Default)]
pub(crate) struct BroadcastTurns {
    /// One for each priority, highest first.
    priorities: [Mutex<()>; 3],
    /// Only has the groups with a running call.
    groups: std::sync::Mutex<HashMap<Group, Arc<Mutex<()>>>>,
}

impl BroadcastTurns {
    /// Returns the line in which a broadcast must wait for earlier ones that it could replace.
    pub(super) fn line_of(&self, relation: &Relation<Arc<str>>) -> Option<Line<'_>> {
        let group = match relation {
            Relation::Unique => return None,
            Relation::Named(name) => Some(Arc::clone(name)),
            Relation::Invalidating(_) => None,
        };
        let turn = Arc::clone(lock(&self.groups).entry(group.clone()).or_default());
        Some(Line { turns: self, group, turn: Some(turn) })
    }

    pub(super) async fn take(&self, priority: Priority) -> MutexGuard<'_, ()> {
        self.priorities[priority as usize].lock().await
    }

    pub(super) async fn yield_to_higher(&self, priority: Priority) {
        for higher in &self.priorities[..priority as usize] {
            drop(higher.lock().await);
        }
    }
}

/// A call's place in a group. The last one to drop removes the group.
pub(super) struct Line<'a> {
    turns: &'a BroadcastTurns,
    group: Group,
    /// Only `None` while this is dropped.
    turn: Option<Arc<Mutex<()>>>,
}

impl Line<'_> {
    pub(super) async fn take(&self) -> Option<MutexGuard<'_, ()>> {
        Some(self.turn.as_ref()?.lock().await)
    }
}

impl Drop for Line<'_> {
    fn drop(&mut self) {
        let mut groups = lock(&self.turns.groups);
        // Release our reference under the lock, so that the last of two concurrent drops sees it.
        if self.turn.take().is_some_and(|turn| Arc::strong_count(&turn) == 2) {
            groups.remove(&self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_forgotten_with_its_last_call() {
        let turns = BroadcastTurns::default();
        let [first, second] = [(); 2].map(|()| turns.line_of(&Relation::Named("x".into())));
        drop(first);
        assert_eq!(lock(&turns.groups).len(), 1);
        drop(second);
        assert!(lock(&turns.groups).is_empty());
    }
}
