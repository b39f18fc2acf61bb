//! Orders the calls that wait for the broadcast rate limit.
//!
//! Each priority has a line, and higher ones go first. If a call would overtake one that it
//! replaces or that replaces it, it joins that call's line instead. Otherwise the older value would
//! be queued last, and win.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use memberlist_protocol::{Priority, Relation};
use memberlist_transport::lock;
use tokio::sync::{Mutex, MutexGuard};

type Predicate = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// What a waiting broadcast replaces.
enum Replaces {
    Name(Arc<str>),
    Matches { predicate: Predicate, own: Bytes },
}

impl Replaces {
    /// Also returns `relation`, which now shares its predicate.
    fn of(relation: Relation<Arc<str>>, payload: &Bytes) -> (Option<Self>, Relation<Arc<str>>) {
        match relation {
            Relation::Unique => (None, relation),
            Relation::Named(ref name) => (Some(Self::Name(Arc::clone(name))), relation),
            Relation::Invalidating(predicate) => {
                let shared = Arc::from(predicate);
                let this = Self::Matches { predicate: Arc::clone(&shared), own: payload.clone() };
                (Some(this), Relation::Invalidating(Box::new(move |queued| shared(queued))))
            }
        }
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Name(name), Self::Name(other)) => name == other,
            (Self::Matches { predicate, own }, Self::Matches { predicate: theirs, own: other }) => {
                predicate(other) || theirs(own)
            }
            _ => false,
        }
    }
}

/// Both arrays have the highest priority first.
#[derive(Default)]
pub(crate) struct BroadcastTurns {
    lines: [Mutex<()>; 3],
    /// The calls in each line that can replace others, by a number that grows within the line.
    waiting: std::sync::Mutex<[BTreeMap<u64, Replaces>; 3]>,
}

impl BroadcastTurns {
    /// Picks the line for a call, and hands `relation` back.
    pub(super) fn enter(
        &self,
        payload: &Bytes,
        relation: Relation<Arc<str>>,
        priority: Priority,
    ) -> (Place<'_>, Relation<Arc<str>>) {
        let mut place = Place { turns: self, line: priority as usize, number: None };
        let (replaces, relation) = Replaces::of(relation, payload);
        if let Some(replaces) = replaces {
            let mut waiting = lock(&self.waiting);
            let has_conflict =
                |line: &usize| waiting[*line].values().any(|other| replaces.conflicts_with(other));
            place.line = (place.line + 1..waiting.len()).rfind(has_conflict).unwrap_or(place.line);

            let line = &mut waiting[place.line];
            let number = line.last_key_value().map_or(0, |(last, _)| last + 1);
            line.insert(number, replaces);
            place.number = Some(number);
        }
        (place, relation)
    }
}

/// A call's place in a line.
pub(super) struct Place<'a> {
    turns: &'a BroadcastTurns,
    line: usize,
    number: Option<u64>,
}

impl Place<'_> {
    pub(super) async fn wait_for_turn(&self) -> MutexGuard<'_, ()> {
        self.turns.lines[self.line].lock().await
    }

    pub(super) async fn yield_to_higher(&self) {
        for higher in &self.turns.lines[..self.line] {
            drop(higher.lock().await);
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            lock(&self.turns.waiting)[self.line].remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_conflicts_with_a_waiting_one_loses_its_priority() {
        let relations: [fn(&'static str) -> Relation<_>; 2] = [
            |key| Relation::Named(key.into()),
            |key| Relation::Invalidating(Box::new(move |queued| queued == key.as_bytes())),
        ];
        for relation in relations {
            let turns = BroadcastTurns::default();
            let enter = |key, priority| turns.enter(&Bytes::from(key), relation(key), priority).0;
            let waiting = enter("a", Priority::Low);
            assert_eq!(enter("a", Priority::High).line, Priority::Low as usize);
            assert_eq!(enter("b", Priority::High).line, Priority::High as usize);
            drop(waiting);
            assert_eq!(enter("a", Priority::High).line, Priority::High as usize);
        }
    }
}
