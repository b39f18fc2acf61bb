//! One run: a cluster from its start to the restart of its nodes.
//!
//! - The mass join lasts until each node lists every other.
//! - In the first minute after a join, idle nodes send more than later.
//! - The broadcast cannot be compressed. For Go and al8n, the program forwards it, as their users
//!   do.
//! - The rules of the partition block all TCP traffic, so `tcp` takes no part in it.

use std::time::Duration;

use clap::ValueEnum;
use memberlist_bench_fleet::protocol::{Answer, Command};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde::Serialize;

use super::loss;
use super::programs::Library;
use super::worker::{Usage, Worker};

/// The time after the limit in which a library may still complete its joins and leave messages.
pub(crate) const HANG_PATIENCE: Duration = Duration::from_secs(120);
/// The length of the partition. Suspicions from its start expire shortly before its end.
const PARTITION: Duration = Duration::from_secs(15);
/// The length of the partition during which both sides write application state.
const STATE_PARTITION: Duration = Duration::from_secs(10);
/// After the partition, views count as agreed if no node dies for this time.
const QUIET_MS: u64 = 10_000;

/// A part of the scenario. Parts that were not requested are skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// Measures idle nodes.
    Idle,
    /// Sends a broadcast to all nodes.
    Broadcast,
    /// Ends one in a hundred nodes without a leave message.
    Kill,
    /// One in ten nodes leaves.
    Leave,
    /// Restarts all nodes that are gone.
    Restart,
    /// Cuts a third of the nodes off for 15 s.
    Partition,
}

impl Part {
    /// Returns whether nodes are gone after this part.
    pub fn ends_nodes(self) -> bool {
        matches!(self, Self::Kill | Self::Leave)
    }
}

/// The settings of a run, except for the number of nodes and their encryption.
#[derive(Clone, Debug, Serialize)]
pub struct Scenario {
    /// The parts after the mass join. Every run has a mass join.
    pub parts: Vec<Part>,
    /// The number of joins that run at the same time.
    pub in_flight: usize,
    /// The milliseconds between the end of a join and the start of the next one, in the mass join.
    pub join_pause_ms: u64,
    /// The seconds after which a part counts as not completed.
    pub limit_s: u64,
    /// The seconds between the mass join and the next part.
    pub settle_s: u64,
    /// The seconds for the measurement of idle nodes.
    pub idle_s: u64,
    /// The bytes of the broadcast.
    pub broadcast_bytes: usize,
    /// The number of nodes that are killed together. `None` for one in a hundred.
    pub killed: Option<usize>,
    /// The share of IP packets that are lost from the first kill on, in percent.
    pub loss_percent: u8,
    /// The number of processes over which the nodes are spread. With several, there is only the
    /// mass join.
    pub processes: usize,
}

/// The results of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Run {
    /// Selects the nodes that are killed and those that leave.
    pub seed: u64,
    /// The error that ended the run.
    pub error: Option<String>,
    /// The requested parts that the run has not reached.
    pub not_reached: Vec<Part>,
    /// The number of running nodes that were declared dead.
    pub false_deaths: usize,
    /// The mass join.
    pub join: Option<Step>,
    /// The CPU time of the whole process for the mass join, in seconds. If the join was not
    /// completed, this and the following figures end at the limit.
    pub join_processor_s: Option<f64>,
    /// The resident bytes for each node after the mass join, without those of the process before it
    /// had nodes.
    pub node_bytes_joined: Option<f64>,
    /// The idle nodes.
    pub idle: Option<Idle>,
    /// The broadcast.
    pub broadcast: Option<Step>,
    /// The detection of the killed nodes.
    pub kill: Option<Detection>,
    /// The leaves.
    pub leave: Option<Step>,
    /// The restart.
    pub restart: Option<Step>,
    /// The time from the end of the partition until the views agree.
    pub partition: Option<Step>,
    /// The number of nodes that their own side of the partition declared dead.
    pub victims: Option<usize>,
}

/// The result of a part with one time.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Step {
    /// The seconds until the part was complete. `None` if it was not complete within the limit.
    pub took_s: Option<f64>,
    /// The number of joins or leave messages that the library reported as failed.
    pub failed: usize,
    /// The number of nodes whose view or data was incomplete at the end.
    pub missing: usize,
}

/// The resources of idle nodes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Idle {
    /// CPU time of a node, in percent of one core.
    pub processor_percent: f64,
    /// Datagrams that a node sends a second.
    pub datagrams_per_s: f64,
    /// Bytes that a node sends a second, with all headers.
    pub bytes_per_s: f64,
    /// The resident bytes for each node at the end, without those of the process before it had
    /// nodes.
    pub node_bytes: f64,
}

/// The times at which killed nodes were declared dead.
#[derive(Clone, Debug, Serialize)]
pub struct Detection {
    /// For each killed node: the seconds until the first other node declared it dead. `None` if no
    /// node did.
    pub first_s: Vec<Option<f64>>,
    /// For each killed node: the seconds until the last other node declared it dead. `None` if one
    /// did not.
    pub last_s: Vec<Option<f64>>,
}

impl Scenario {
    /// Returns the parts that a library supports. `bare` has only pings, and a partition by ports
    /// needs datagrams.
    pub(super) fn of(&self, library: Library) -> Self {
        let parts = self
            .parts
            .iter()
            .copied()
            .filter(|part| (library, *part) != (Library::Tcp, Part::Partition));
        let parts = parts.filter(|part| library != Library::Bare || *part == Part::Idle).collect();
        Self { parts, ..self.clone() }
    }

    /// Returns the result of a run whose program did not start.
    pub(super) fn not_run(&self, seed: u64, error: String) -> Run {
        Run { seed, error: Some(error), not_reached: self.parts.clone(), ..Run::default() }
    }

    /// Runs the scenario with a library. `show_part` receives the name of each part.
    pub fn run(
        &self,
        worker: &mut Worker,
        nodes: usize,
        encrypted: bool,
        seed: u64,
        show_part: impl Fn(&str),
    ) -> Run {
        let mut run = Run { seed, not_reached: self.parts.clone(), ..Run::default() };
        if let Err(error) = self.try_run(worker, nodes, encrypted, &mut run, show_part) {
            run.error = Some(error);
        }
        run
    }

    fn try_run(
        &self,
        worker: &mut Worker,
        nodes: usize,
        encrypted: bool,
        run: &mut Run,
        show_part: impl Fn(&str),
    ) -> Result<(), String> {
        let limit_ms = self.limit_s * 1000;
        let empty = worker.usage()?;
        show_part("create");
        self.ask(worker, Command::create_on_loopback(nodes, encrypted, 0))?;
        let created = worker.usage()?;
        show_part("join");
        let (in_flight, pause_ms) = (self.in_flight, self.join_pause_ms);
        let join = Command::Join { in_flight, limit_ms, pause_ms, seed: None, total: None };
        let answer = self.ask(worker, join)?;
        let joined = worker.usage()?;
        run.false_deaths = answer.false_deaths;
        run.join = Some(step(&answer));
        run.join_processor_s = Some((joined.cpu_time - created.cpu_time).as_secs_f64());
        run.node_bytes_joined = Some(bytes_a_node(&empty, &joined, nodes));
        if answer.took_ms.is_none() {
            // The following parts would measure another cluster than for the other libraries.
            return Err("the views were not complete within the limit".into());
        }
        if !self.parts.is_empty() {
            show_part("settle");
            std::thread::sleep(Duration::from_secs(self.settle_s));
        }
        let (_, leavers) = nodes_to_end(nodes, self.killed, run.seed);
        let mut are_gone = false;
        for part in &self.parts {
            show_part(&format!("{part:?}").to_lowercase());
            // In a small cluster, perhaps no node leaves, and none returns.
            let (leaves, returns) = (*part == Part::Leave, *part == Part::Restart);
            if leaves && leavers.is_empty() || returns && !are_gone {
                run.not_reached.retain(|other| other != part);
                continue;
            }
            are_gone |= part.ends_nodes();
            self.run_part(*part, worker, &empty, nodes, run)?;
            run.not_reached.retain(|other| other != part);
        }
        Ok(())
    }

    fn run_part(
        &self,
        part: Part,
        worker: &mut Worker,
        empty: &Usage,
        nodes: usize,
        run: &mut Run,
    ) -> Result<(), String> {
        let limit_ms = self.limit_s * 1000;
        let (victims, leavers) = nodes_to_end(nodes, self.killed, run.seed);
        let answer = match part {
            Part::Idle => {
                run.idle = Some(self.idle(worker, empty, nodes)?);
                return Ok(());
            }
            Part::Broadcast => {
                let command = Command::Broadcast { bytes: self.broadcast_bytes, limit_ms };
                let answer = self.ask(worker, command)?;
                run.broadcast = Some(step(&answer));
                answer
            }
            Part::Kill => {
                if self.loss_percent > 0 {
                    worker.lose_packets(self.loss_percent)?;
                }
                let answer = self.ask(worker, Command::Kill { nodes: victims, limit_ms })?;
                run.kill = Some(detection(&answer));
                answer
            }
            Part::Leave => {
                let answer = self.ask(worker, Command::Leave { nodes: leavers, limit_ms })?;
                run.leave = Some(step(&answer));
                answer
            }
            Part::Partition => {
                let answer = self.partition(worker, nodes)?;
                run.partition = Some(step(&answer));
                run.victims = Some(answer.victims);
                answer
            }
            Part::Restart => {
                let command = Command::Restart { in_flight: self.in_flight, limit_ms };
                let answer = self.ask(worker, command)?;
                run.restart = Some(step(&answer));
                answer
            }
        };
        run.false_deaths = answer.false_deaths;
        Ok(())
    }

    fn ask(&self, worker: &mut Worker, command: Command) -> Result<Answer, String> {
        // The program itself observes the limit. This longer one is for a library that hangs.
        worker.ask(&command, Duration::from_secs(self.limit_s) + HANG_PATIENCE)
    }

    /// Cuts a third of the nodes off. Returns the number of the first of them.
    fn split(&self, worker: &mut Worker, nodes: usize) -> Result<usize, String> {
        let boundary = nodes * 2 / 3;
        let ports = self.ask(worker, Command::Split { boundary })?.ports;
        let sides =
            ports.split_at_checked(boundary).ok_or("the program has not named its ports")?;
        loss::partition(worker.process(), sides.into())?;
        Ok(boundary)
    }

    fn partition(&self, worker: &mut Worker, nodes: usize) -> Result<Answer, String> {
        self.split(worker, nodes)?;
        std::thread::sleep(PARTITION);
        loss::heal(worker.process())?;
        self.ask(worker, Command::Heal { quiet_ms: QUIET_MS, limit_ms: self.limit_s * 1000 })
    }

    /// Lets both sides of a partition write, and measures the time from its end until every node
    /// has both writes.
    pub(crate) fn state_repair(&self, worker: &mut Worker, nodes: usize) -> Result<Step, String> {
        let boundary = self.split(worker, nodes)?;
        self.ask(worker, Command::WriteState { boundary })?;
        std::thread::sleep(STATE_PARTITION);
        if self.ask(worker, Command::AwaitState { limit_ms: 0 })?.missing < nodes {
            return Err("a write crossed the partition".into());
        }

        loss::heal(worker.process())?;
        Ok(step(&self.ask(worker, Command::AwaitState { limit_ms: self.limit_s * 1000 })?))
    }

    /// Measures idle nodes for `idle_s`. `empty` is the usage of the process before it had nodes.
    pub(crate) fn idle(
        &self,
        worker: &Worker,
        empty: &Usage,
        nodes: usize,
    ) -> Result<Idle, String> {
        let (before, began) = (worker.usage()?, std::time::Instant::now());
        std::thread::sleep(Duration::from_secs(self.idle_s));
        let (after, seconds) = (worker.usage()?, began.elapsed().as_secs_f64());
        let of_each = |total: f64| total / seconds / nodes as f64;
        Ok(Idle {
            processor_percent: of_each((after.cpu_time - before.cpu_time).as_secs_f64()) * 100.0,
            datagrams_per_s: of_each((after.datagrams - before.datagrams) as f64),
            bytes_per_s: of_each((after.bytes - before.bytes) as f64),
            node_bytes: bytes_a_node(empty, &after, nodes),
        })
    }
}

pub(crate) fn bytes_a_node(empty: &Usage, now: &Usage, nodes: usize) -> f64 {
    now.resident.saturating_sub(empty.resident) as f64 / nodes as f64
}

fn seconds(millis: Option<f64>) -> Option<f64> {
    millis.map(|millis| millis / 1e3)
}

pub(super) fn step(answer: &Answer) -> Step {
    Step { took_s: seconds(answer.took_ms), failed: answer.failed, missing: answer.missing }
}

fn detection(answer: &Answer) -> Detection {
    let all = |times: &[Option<f64>]| times.iter().copied().map(seconds).collect();
    Detection { first_s: all(&answer.first_ms), last_s: all(&answer.last_ms) }
}

/// Returns the nodes to kill, and the nodes that leave. Without `killed`, one node in a hundred is
/// killed, but at least one. One in ten leaves. The first node always stays, since the others join
/// through it.
fn nodes_to_end(nodes: usize, killed: Option<usize>, seed: u64) -> (Vec<usize>, Vec<usize>) {
    let mut all: Vec<usize> = (1..nodes).collect();
    all.shuffle(&mut StdRng::seed_from_u64(seed));
    let killed = killed.unwrap_or((nodes / 100).max(1)).min(all.len());
    let victims = all.split_off(all.len() - killed);
    let leavers = all.split_off(all.len().saturating_sub(nodes / 10));
    (victims, leavers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_select_the_same_nodes_and_never_the_first_node() {
        let (victims, leavers) = nodes_to_end(200, None, 7);
        assert_eq!((victims.len(), leavers.len()), (2, 20));
        assert_eq!(nodes_to_end(200, None, 7), (victims.clone(), leavers.clone()));
        assert_ne!(nodes_to_end(200, None, 8).0, victims);
        assert!(victims.iter().chain(&leavers).all(|node| (1..200).contains(node)));
        assert!(victims.iter().all(|node| !leavers.contains(node)));
        assert_eq!(nodes_to_end(2, None, 1), (vec![1], vec![]));
        assert_eq!(nodes_to_end(200, Some(40), 7).0.len(), 40);
    }
}
