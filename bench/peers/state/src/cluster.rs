//! The nodes of one library, the state that they must have, and the checks of their agreement.
//!
//! A timed wait compares only versions. The contents are compared after the clock has stopped.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use crate::network::{self, Network};
use crate::node::{Entries, Identity, Node};
use crate::run::Run;

/// The bytes of a key and its value together.
pub const ENTRY_BYTES: usize = 100;

/// The time over which the members start. Otherwise, their gossip timers would fire together.
const START_SPREAD: Duration = Duration::from_secs(1);
const MIN_POLL_INTERVAL: Duration = Duration::from_micros(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster. The first nodes are the members with state; late joiners follow them.
pub struct Cluster<'a, N: Node> {
    run: &'a Run,
    network: &'a Network,
    nodes: Vec<N>,
    /// The latest version of each member's map.
    versions: Vec<(N::Id, u64)>,
    /// The number of changes of each member's first key.
    changes: Vec<u64>,
}

impl<'a, N: Node> Cluster<'a, N> {
    /// Starts the members without state, and waits until each lists all others.
    pub fn start(run: &'a Run, network: &'a Network) -> Result<Self> {
        let mut cluster = Self {
            run,
            network,
            nodes: Vec::new(),
            versions: (0..run.members).map(|member| (N::id(&identity(member)), 0)).collect(),
            changes: vec![0; run.members],
        };
        let started = Instant::now();
        for member in 0..run.members {
            let due = START_SPREAD * member as u32 / run.members as u32;
            sleep(due.saturating_sub(started.elapsed()));
            cluster.add_node()?;
        }
        cluster.wait_for_views()?;
        Ok(cluster)
    }

    /// Writes all keys of all members. Returns the time until all nodes have them.
    pub fn fill(&mut self) -> Result<Duration> {
        let batches = self.maps().into_iter().enumerate().collect();
        let started = Instant::now();
        self.write(batches)?;
        let mut sweep = Sweep::default();
        self.wait(started, || sweep.all(&self.nodes, |node| node.has_versions(&self.versions)))
    }

    /// Writes all keys of all members, and copies them to each node without the network.
    pub fn preload(&mut self) -> Result<()> {
        let maps = self.maps();
        self.write(maps.iter().cloned().enumerate().collect())?;
        for node in &self.nodes {
            node.preload(&self.versions, &maps);
        }
        self.wait_for_views()
    }

    /// Changes one key of a member. Returns the time until all nodes have the change.
    pub fn change(&mut self, member: usize) -> Result<Duration> {
        let batches = vec![self.next_change(member)];
        let started = Instant::now();
        self.write(batches)?;
        let version = &self.versions[member..=member];
        let mut sweep = Sweep::default();
        self.wait(started, || sweep.all(&self.nodes, |node| node.has_versions(version)))
    }

    /// Starts a further node. Returns the time until it has all maps, whose contents are then
    /// compared.
    pub fn join_late(&mut self) -> Result<Duration> {
        let joiner = self.nodes.len();
        let started = Instant::now();
        self.add_node()?;
        let time = self.wait(started, || self.nodes[joiner].has_versions(&self.versions))?;
        self.compare_contents_of(joiner..joiner + 1)?;
        Ok(time)
    }

    /// Separates the halves for this time, in which each member changes a key. Returns the moment
    /// of the heal.
    pub fn partition(&mut self, length: Duration) -> Result<Instant> {
        self.network.cut()?;
        let cut = Instant::now();
        let batches = (0..self.run.members).map(|member| self.next_change(member)).collect();
        self.write(batches)?;
        // The check takes time, so it runs before the end.
        sleep((length * 9 / 10).saturating_sub(cut.elapsed()));
        self.check_separation()?;
        sleep(length.saturating_sub(cut.elapsed()));
        // `nft` exits some milliseconds after the rules are gone, so the clock starts before it.
        let healed = Instant::now();
        self.network.heal()?;
        Ok(healed)
    }

    /// Waits until the views and the maps agree at once. Returns the time since which each of them
    /// agrees.
    pub fn wait_for_agreement(&self, healed: Instant) -> Result<Agreement> {
        let mut views = Streak::default();
        let mut maps = Streak::default();
        self.wait(healed, || {
            views.check(&self.nodes, healed, |node| node.live_count() == self.nodes.len());
            // A successful check of the maps is the expensive one, so it is repeated only at the
            // end.
            if maps.since.is_none() || views.since.is_some() {
                maps.check(&self.nodes, healed, |node| node.has_versions(&self.versions));
            }
            views.since.is_some() && maps.since.is_some()
        })
        .with_context(|| match views.since {
            Some(_) => "the views agree, but not the maps",
            None => "the views differ",
        })?;
        Ok(Agreement {
            views: views.since.unwrap_or_default(),
            maps: maps.since.unwrap_or_default(),
        })
    }

    /// Waits until each node lists all others.
    pub fn wait_for_views(&self) -> Result<()> {
        let mut sweep = Sweep::default();
        let is_complete = |node: &N| node.live_count() == self.nodes.len();
        self.wait(Instant::now(), || sweep.all(&self.nodes, is_complete))
            .context("the views differ")?;
        Ok(())
    }

    /// Compares every key and value on every node with those that the owner has written.
    pub fn compare_contents(&self) -> Result<()> {
        self.compare_contents_of(0..self.nodes.len())
    }

    fn compare_contents_of(&self, readers: Range<usize>) -> Result<()> {
        let maps = self.maps();
        for reader in readers {
            if let Some(owner) = self.nodes[reader].first_difference(&self.versions, &maps) {
                bail!("node {reader} has wrong contents for the map of node {owner}");
            }
        }
        Ok(())
    }

    /// Fails if the latest change of a member has reached the other half.
    fn check_separation(&self) -> Result<()> {
        // Changes spread within a half, so one reader in each half is enough.
        for (reader, node) in self.nodes.iter().enumerate().take(2) {
            for (owner, (id, version)) in self.versions.iter().enumerate() {
                ensure!(
                    network::half(reader) == network::half(owner) || node.version(id) < *version,
                    "a change of node {owner} crossed the partition to node {reader}"
                );
            }
        }
        Ok(())
    }

    fn add_node(&mut self) -> Result<()> {
        let index = self.nodes.len();
        let start = N::start(self.run.library, identity(index), network::address(0));
        let node = self.finish(Instant::now(), self.network.runtime(index).spawn(start));
        self.nodes.push(node.with_context(|| format!("node {index} did not start"))?);
        Ok(())
    }

    /// Lets members write at the same time, and stores their new versions.
    fn write(&mut self, batches: Vec<(usize, Entries)>) -> Result<()> {
        let started = Instant::now();
        let mut tasks = Vec::new();
        for (member, entries) in batches {
            let node = self.nodes[member].clone();
            let write = async move { node.write(entries).await };
            tasks.push((member, self.network.runtime(member).spawn(write)));
        }
        for (member, task) in tasks {
            let written = self.finish(started, task);
            let written = written.with_context(|| format!("node {member} could not write"))?;
            let (_, version) = &mut self.versions[member];
            ensure!(written > *version, "a write did not raise the version of node {member}");
            *version = written;
        }
        Ok(())
    }

    /// Waits for a task until the time limit after `started`.
    fn finish<T>(&self, started: Instant, task: JoinHandle<Result<T>>) -> Result<T> {
        let deadline = started + self.limit();
        let limited = async { tokio::time::timeout_at(deadline.into(), task).await };
        let finished = self.network.runtime(0).block_on(limited);
        finished.with_context(|| format!("no result within {} s", self.run.timing.limit_s))??
    }

    /// Polls a condition, and returns the time from `started` until it holds.
    fn wait(&self, started: Instant, mut holds: impl FnMut() -> bool) -> Result<Duration> {
        while !holds() {
            let elapsed = started.elapsed();
            ensure!(elapsed < self.limit(), "no convergence within {} s", self.run.timing.limit_s);
            // Long waits are polled rarely, at an error of 1 %.
            sleep((elapsed / 100).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
        }
        Ok(started.elapsed())
    }

    fn limit(&self) -> Duration {
        Duration::from_secs(self.run.timing.limit_s)
    }

    fn next_change(&mut self, member: usize) -> (usize, Entries) {
        self.changes[member] += 1;
        (member, vec![entry(member, 0, self.changes[member])])
    }

    /// Returns the current map of each member. A stored copy would count as the library's memory.
    fn maps(&self) -> Vec<Entries> {
        let entry =
            |member, key| entry(member, key, if key == 0 { self.changes[member] } else { 0 });
        let map = |member| (0..self.run.keys).map(|key| entry(member, key)).collect();
        (0..self.run.members).map(map).collect()
    }
}

/// The times from the end of a partition until all nodes agree.
#[derive(Debug)]
pub struct Agreement {
    pub views: Duration,
    pub maps: Duration,
}

/// Checks a condition on all nodes. It starts at the node that failed last, so most checks read one
/// node.
#[derive(Debug, Default)]
struct Sweep {
    first: usize,
}

impl Sweep {
    fn all<N>(&mut self, nodes: &[N], holds: impl Fn(&N) -> bool) -> bool {
        let mut order = (self.first..nodes.len()).chain(0..self.first);
        let failed = order.find(|&index| !holds(&nodes[index]));
        self.first = failed.unwrap_or(self.first);
        failed.is_none()
    }
}

/// The time since which a condition has held on all nodes without interruption.
#[derive(Debug, Default)]
struct Streak {
    sweep: Sweep,
    since: Option<Duration>,
}

impl Streak {
    fn check<N>(&mut self, nodes: &[N], origin: Instant, holds: impl Fn(&N) -> bool) {
        let all_hold = self.sweep.all(nodes, holds);
        self.since = all_hold.then(|| self.since.unwrap_or(origin.elapsed()));
    }
}

fn identity(node: usize) -> Identity {
    Identity { name: format!("node-{node}"), address: network::address(node) }
}

/// Returns a key with a value of random printable characters, which compression shrinks by less
/// than a fifth.
fn entry(member: usize, key: usize, changes: u64) -> (String, String) {
    let seed = (member as u64) << 48 | (key as u64) << 24 | changes;
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let key = format!("key-{key:04}");
    let value = (key.len()..ENTRY_BYTES).map(|_| char::from(random.random_range(b' '..=b'~')));
    let value = value.collect();
    (key, value)
}
