//! One cluster in a child process: its settings and its results.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

/// A library with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Library {
    /// This library over UDP and TCP, with LAN settings.
    Net,
    /// chitchat with a gossip interval of 1 s.
    #[value(name = "chitchat-1s")]
    Chitchat1s,
    /// chitchat with a gossip interval of 100 ms.
    #[value(name = "chitchat-100ms")]
    Chitchat100ms,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Part {
    /// Traffic and memory in the steady state, compared with a cluster without state.
    Idle,
    /// The time until one change is at all members.
    Change,
    /// The time until all members agree after a partition of 3 s.
    ShortPartition,
    /// The same after a partition of 60 s.
    LongPartition,
    /// The time until a late joiner has all maps.
    Joiner,
    /// Time and memory with ten times the state. Skipped above 20 members.
    Scale,
}

impl Part {
    /// Returns the length of this part's partition, if it has one.
    pub fn partition(self) -> Option<Duration> {
        match self {
            Self::ShortPartition => Some(Duration::from_secs(3)),
            Self::LongPartition => Some(Duration::from_secs(60)),
            _ => None,
        }
    }
}

impl fmt::Display for Library {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The waiting times of a run.
#[derive(Clone, Copy, Debug, Args, Serialize, Deserialize)]
pub struct Timing {
    /// Seconds between the last change and the idle window.
    #[arg(long, default_value_t = 60)]
    pub settle_s: u64,
    /// Seconds of the idle window.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..))]
    pub idle_s: u64,
    /// Seconds that a cluster gets to converge. After that, its remaining parts are skipped.
    #[arg(long, default_value_t = 120)]
    pub limit_s: u64,
}

/// A measured quantity. Times are in seconds, and traffic and memory are for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Figure {
    /// The time from the first write until all members have all maps.
    Fill,
    Change,
    Joiner,
    /// The time from the end of the partition until all members list each other.
    ViewsAfterHeal(Part),
    /// The time from the end of the partition until all members have all maps.
    MapsAfterHeal(Part),
    /// The time by which the maps follow the views, at least 0.
    MapsAfterViews(Part),
    /// Bytes a second, with headers.
    IdleTraffic,
    IdleTrafficWithoutState,
    /// The share of one core that the whole cluster uses in the idle window.
    IdleCpu,
    /// Live heap in bytes.
    Heap,
    /// Live heap in bytes, minus that of a cluster without state.
    StateHeap,
    /// The figures of the part `scale`, with the keys of a member.
    ScaleFill(usize),
    ScaleJoiner(usize),
    ScaleHeap(usize),
}

/// The results of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The samples. A figure may have several.
    pub samples: Vec<(Figure, f64)>,
    /// The errors, and the reasons to distrust a figure.
    pub notes: Vec<String>,
    /// Whether the run stopped early.
    pub failed: bool,
}

impl Outcome {
    /// Returns the median of a figure's samples.
    pub fn median(&self, figure: Figure) -> Option<f64> {
        let samples = self.samples.iter().filter(|(sampled, _)| *sampled == figure);
        let mut values: Vec<f64> = samples.map(|&(_, value)| value).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }
}

/// The settings of one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    pub library: Library,
    pub members: usize,
    /// The keys of each member. With 0, the cluster has no state.
    pub keys: usize,
    pub parts: Vec<Part>,
    pub timing: Timing,
}

impl Run {
    /// Starts the child process.
    pub fn start(&self) -> Result<Running> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--run").arg(serde_json::to_string(self)?).stdout(Stdio::piped());
        Ok(Running(command.spawn().context("cannot start a child process")?))
    }
}

impl fmt::Display for Run {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, {} members, {} keys", self.library, self.members, self.keys)
    }
}

/// A child process that measures a cluster.
#[derive(Debug)]
pub struct Running(Child);

impl Running {
    /// Waits for the results. A process that is killed, as for lack of memory, gives a failed
    /// outcome.
    ///
    /// # Errors
    /// Fails if the process could not set up its network.
    pub fn finish(self) -> Result<Outcome> {
        let output = self.0.wait_with_output()?;
        if output.status.signal().is_some() {
            let notes = vec![format!("the process was killed ({})", output.status)];
            return Ok(Outcome { samples: Vec::new(), notes, failed: true });
        }
        ensure!(output.status.success(), "a child process failed ({})", output.status);
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}
