//! The events that the nodes of a fleet have reported, with their times.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The events that the nodes of a fleet have reported.
#[derive(Debug, Default)]
pub struct Observations(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The nodes that were stopped on purpose and have not been restarted.
    gone: HashSet<String>,
    /// For each of these nodes, the times at which other nodes first declared it dead, by their
    /// numbers.
    deaths: HashMap<String, HashMap<usize, Instant>>,
    false_deaths: usize,
    /// The names of the nodes on the first side of a partition. They have the lowest numbers.
    first_side: HashSet<String>,
    /// Running nodes that their own side has declared dead.
    victims: HashSet<String>,
    all_deaths: usize,
    /// The length of the expected broadcast.
    awaited: usize,
    /// The time at which each node received it.
    receipts: HashMap<usize, Instant>,
    /// How many broadcasts each node has received, expected or not.
    all_receipts: HashMap<usize, usize>,
    /// The application state of each node, which has one bit per write.
    writes: HashMap<usize, u8>,
}

impl Observations {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn died(&self, observer: usize, name: &str) {
        let now = Instant::now();
        let mut state = self.state();
        state.all_deaths += 1;
        if state.gone.contains(name) {
            let deaths = state.deaths.entry(name.to_owned()).or_default();
            deaths.entry(observer).or_insert(now);
        } else if state.first_side.contains(name) == (observer < state.first_side.len()) {
            state.false_deaths += 1;
            state.victims.insert(name.to_owned());
        }
    }

    /// Starts a partition between the first nodes and the others.
    pub(crate) fn split(&self, first_side: HashSet<String>) {
        let mut state = self.state();
        state.first_side = first_side;
        state.victims.clear();
    }

    pub(crate) fn victims(&self) -> usize {
        self.state().victims.len()
    }

    pub(crate) fn all_deaths(&self) -> usize {
        self.state().all_deaths
    }

    pub(crate) fn received(&self, observer: usize, bytes: usize) {
        let now = Instant::now();
        let mut state = self.state();
        *state.all_receipts.entry(observer).or_default() += 1;
        if state.awaited == bytes {
            state.receipts.entry(observer).or_insert(now);
        }
    }

    pub(crate) fn all_receipts(&self, node: usize) -> usize {
        self.state().all_receipts.get(&node).copied().unwrap_or_default()
    }

    /// Marks a node as gone. From now on, its death is expected.
    pub(crate) fn gone(&self, name: String) {
        let mut state = self.state();
        state.deaths.remove(&name);
        state.gone.insert(name);
    }

    /// Marks a node as running. From now on, its death is a false one.
    pub(crate) fn back(&self, name: &str) {
        self.state().gone.remove(name);
    }

    pub(crate) fn await_broadcast(&self, bytes: usize) {
        let mut state = self.state();
        state.awaited = bytes;
        state.receipts.clear();
    }

    pub(crate) fn writes(&self, node: usize) -> u8 {
        self.state().writes.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn merge_writes(&self, node: usize, writes: u8) {
        *self.state().writes.entry(node).or_default() |= writes;
    }

    pub(crate) fn false_deaths(&self) -> usize {
        self.state().false_deaths
    }

    /// Returns how many nodes have received the broadcast, and the time of the last one.
    pub(crate) fn receipts(&self) -> (usize, Option<Instant>) {
        let state = self.state();
        (state.receipts.len(), state.receipts.values().max().copied())
    }

    /// Returns how many nodes have declared this one dead, and the times of the first and the last
    /// one.
    pub(crate) fn deaths(&self, name: &str) -> (usize, Option<[Instant; 2]>) {
        let state = self.state();
        let Some(times) = state.deaths.get(name) else { return (0, None) };
        let (first, last) = (times.values().min(), times.values().max());
        (times.len(), first.zip(last).map(|(first, last)| [*first, *last]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_death_of_a_running_node_is_false() {
        let observations = Observations::default();
        observations.died(0, "node-1");
        observations.gone("node-1".into());
        assert_eq!(
            observations.deaths("node-1"),
            (0, None),
            "a report from before the end of the node is no detection"
        );
        observations.died(0, "node-1");
        observations.died(2, "node-1");
        observations.died(2, "node-1");
        let (count, times) = observations.deaths("node-1");
        assert_eq!(count, 2);
        assert!(times.is_some_and(|[first, last]| first <= last));
        assert_eq!(observations.false_deaths(), 1);
        observations.back("node-1");
        observations.died(3, "node-1");
        assert_eq!(observations.false_deaths(), 2);
    }

    #[test]
    fn only_deaths_within_a_side_of_a_partition_have_victims() {
        let observations = Observations::default();
        observations.split(["node-0".into(), "node-1".into()].into());
        observations.died(0, "node-2");
        observations.died(2, "node-1");
        assert_eq!(observations.victims(), 0);
        observations.died(0, "node-1");
        observations.died(3, "node-2");
        observations.died(4, "node-2");
        assert_eq!(observations.victims(), 2);
    }

    #[test]
    fn only_the_expected_broadcast_counts_once_for_each_node() {
        let observations = Observations::default();
        observations.received(1, 10);
        observations.await_broadcast(10);
        assert_eq!(observations.receipts(), (0, None));
        observations.received(1, 11);
        observations.received(1, 10);
        observations.received(1, 10);
        observations.received(2, 10);
        assert_eq!(observations.receipts().0, 2);
        assert_eq!([1, 2, 3].map(|node| observations.all_receipts(node)), [4, 1, 0]);
    }
}
