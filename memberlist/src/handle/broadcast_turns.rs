//! Orders the calls that wait for the broadcast rate limit.
//!
//! One call has the turn until its broadcast is queued, and then hands it to the oldest call with
//! the highest priority. Every eighth turn ignores priorities, so that no call starves.
//!
//! A call lends its priority to the earlier ones that it conflicts with. If it overtook them, the
//! older value would be queued last, and win.
//!
//! A call that waits for slow receivers steps aside, because `High` calls needn't wait for those.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::{Priority, Relation};
use memberlist_transport::lock;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Gives a call its relation back, and tells it whether it is in the line of `High` calls.
type Turn = (Relation<Arc<str>>, bool);

struct Call {
    payload: Bytes,
    relation: Relation<Arc<str>>,
    turn: oneshot::Sender<Turn>,
}

impl Call {
    fn conflicts_with(&self, other: &Self) -> bool {
        match (&self.relation, &other.relation) {
            (Relation::Named(name), Relation::Named(other)) => name == other,
            (Relation::Invalidating(replaces), Relation::Invalidating(other_replaces)) => {
                replaces(&other.payload) || other_replaces(&self.payload)
            }
            _ => false,
        }
    }
}

#[derive(Default)]
pub(crate) struct Calls {
    last_number: u64,
    turns: u64,
    /// The call that has the turn.
    holder: Option<u64>,
    /// Set while only `High` calls get the turn.
    is_paused: bool,
    /// Indexed by priority, highest first, and then by number.
    waiting: [BTreeMap<u64, Call>; 3],
}

impl Calls {
    fn enter(&mut self, call: Call, line: usize) -> u64 {
        self.last_number += 1;
        // A burst of unique broadcasts needs no search for conflicts.
        let is_unique = matches!(call.relation, Relation::Unique);
        self.waiting[line].insert(self.last_number, call);

        let mut promoted = Vec::from_iter((!is_unique).then_some(self.last_number));
        let (higher, lower_lines) = self.waiting.split_at_mut(line + 1);
        while let Some(number) = promoted.pop() {
            for lower in &mut *lower_lines {
                let call = &higher[line][&number];
                let earlier = lower.range(..number).filter(|(_, it)| it.conflicts_with(call));
                let numbers = Vec::from_iter(earlier.map(|(number, _)| *number));
                higher[line].extend(numbers.iter().filter_map(|it| lower.remove_entry(it)));
                promoted.extend(numbers);
            }
        }

        self.pass_turn();
        self.last_number
    }

    /// Puts the call that has the turn back in line, ahead of later ones that it conflicts with.
    fn pause(&mut self, number: u64, call: Call, line: usize) {
        let conflicts = |at: &usize| self.waiting[*at].values().any(|it| it.conflicts_with(&call));
        let line = (0..line).find(conflicts).unwrap_or(line);
        self.waiting[line].insert(number, call);
        (self.holder, self.is_paused) = (None, true);
        self.pass_turn();
    }

    fn resume(&mut self) {
        self.is_paused = false;
        self.pass_turn();
    }

    fn pass_turn(&mut self) {
        while self.holder.is_none() {
            let lines = self.waiting.iter_mut().take(if self.is_paused { 1 } else { 3 });
            let firsts = lines.enumerate().filter_map(|(at, line)| Some((at, line.first_entry()?)));
            let next = firsts.min_by_key(|(_, it)| if self.turns % 8 == 7 { *it.key() } else { 0 });
            let Some((line, next)) = next else { return };
            let (number, call) = next.remove_entry();
            self.turns += 1;
            self.holder = call.turn.send((call.relation, line == 0)).is_ok().then_some(number);
        }
    }
}

/// A call's place in a line, and later its turn.
pub(super) struct Place<'a> {
    calls: &'a Mutex<Calls>,
    number: u64,
}

impl<'a> Place<'a> {
    /// Waits for a call's turn, and hands `relation` back.
    pub(super) async fn wait(
        calls: &'a Mutex<Calls>,
        payload: Bytes,
        relation: Relation<Arc<str>>,
        priority: Priority,
    ) -> (Self, Relation<Arc<str>>) {
        let (turn, granted) = oneshot::channel();
        let number = lock(calls).enter(Call { payload, relation, turn }, priority as usize);
        let place = Self { calls, number };
        let (relation, _) = granted.await.expect("only its place removes a waiting call");
        (place, relation)
    }

    /// Leaves the turn to `High` calls for up to `pause`, and then waits for it again.
    pub(super) async fn step_aside(
        &self,
        payload: Bytes,
        relation: Relation<Arc<str>>,
        priority: Priority,
        pause: Duration,
    ) -> Turn {
        let (turn, mut granted) = oneshot::channel();
        lock(self.calls).pause(self.number, Call { payload, relation, turn }, priority as usize);
        let early = timeout(pause, &mut granted).await;
        lock(self.calls).resume();
        let turn = if let Ok(turn) = early { turn } else { granted.await };
        turn.expect("only its place removes a waiting call")
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut calls = lock(self.calls);
        calls.holder.take_if(|holder| *holder == self.number);
        for line in &mut calls.waiting {
            line.remove(&self.number);
        }
        calls.resume();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Returns the order of these calls, each of which replaces the payloads in its second field.
    fn order(calls: &[(&'static str, &'static str, Priority)], cancelled: &str) -> String {
        let turns = Mutex::default();
        let first =
            Place::wait(&turns, Bytes::new(), Relation::Unique, Priority::Low).now_or_never();
        let mut waiting = Vec::new();
        for &(name, replaced, priority) in calls {
            let replaces = move |queued: &[u8]| replaced.as_bytes().contains(&queued[0]);
            let relation = Relation::Invalidating(Box::new(replaces));
            let mut call = Box::pin(Place::wait(&turns, name.into(), relation, priority));
            assert!(call.as_mut().now_or_never().is_none());
            waiting.push((name, call));
        }
        drop(first);
        waiting.retain(|(name, _)| !cancelled.contains(name));

        let mut order = String::new();
        while !waiting.is_empty() {
            let next = waiting.iter_mut().position(|(_, call)| call.now_or_never().is_some());
            order += waiting.remove(next.unwrap()).0;
        }
        order
    }

    #[test]
    fn a_call_takes_along_only_those_that_must_precede_it() {
        use Priority::{High, Low, Normal};
        let calls = [("a", "", Low), ("b", "a", Low), ("c", "", Low), ("d", "", Normal)];
        let with = |last| [&calls[..], &[last]].concat();
        assert_eq!(order(&with(("e", "", High)), ""), "edabc");
        assert_eq!(order(&with(("e", "b", High)), ""), "abedc");
        assert_eq!(order(&with(("e", "b", High)), "ae"), "bdc");
    }
}
