//! The effect and the cost of eager gossip, view digests and delta sync, compared with gossip ticks
//! and exchanges of whole states.

mod joins;
mod load;
mod partition;
mod steady;
mod sync_cost;
pub(super) mod traffic;
mod update;

use std::time::Duration;

use memberlist_protocol::Config;

use super::Effort;
use crate::network::LinkModel;
use crate::parallel::{Stop, map};
use crate::report::Report;

/// A part of the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// One update: the time until all members have it, and all bytes within ten seconds.
    Update,
    /// A hundred updates a second: their times, and the bytes.
    Load,
    /// A mass join through one seed member.
    Joins,
    /// Two halves that have declared each other dead, and one isolated member.
    Partition,
    /// The bytes of an idle cluster.
    Steady,
    /// The bytes of one sync.
    Sync,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 6] =
        [Self::Update, Self::Load, Self::Joins, Self::Partition, Self::Steady, Self::Sync];
}

/// How updates spread and views converge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// The LAN preset.
    Eager,
    /// The LAN preset without eager rounds.
    Ticks,
    /// The LAN preset without eager rounds, view digests and delta sync, as in Go.
    Plain,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::Eager => "eager, sync",
            Self::Ticks => "ticks, sync",
            Self::Plain => "ticks, no sync",
        }
    }

    fn config(self) -> Config {
        if self == Self::Eager {
            return Config::lan();
        }
        let mut config = super::ticks_only(Config::lan());
        config.delta_sync = self == Self::Ticks;
        // The bytes include probes, so the comparison needs the same ones.
        config.ring_probes = config.delta_sync;
        config
    }
}

/// The extent of the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grid {
    /// The published extent.
    Full,
    /// A quick check.
    Small,
}

impl Grid {
    /// Returns the value for this extent.
    fn of<T>(self, full: T, small: T) -> T {
        match self {
            Self::Full => full,
            Self::Small => small,
        }
    }
}

/// Returns a link with a delay of one millisecond.
fn link(loss: f64) -> LinkModel {
    LinkModel::perfect(Duration::from_millis(1)).with_loss(loss)
}

/// Measures these parts in sequence. If `join_sizes` is not empty, only these mass joins run.
pub fn run(parts: &[Part], grid: Grid, join_sizes: &[usize], effort: &mut Effort<'_>) -> Report {
    let mut report = Report::default();
    let mut results = serde_json::Map::new();
    for part in parts {
        let (name, mut of_part) = match part {
            Part::Update => ("update", update::run(grid, effort)),
            Part::Load => ("load", load::run(grid, effort)),
            Part::Joins => ("joins", joins::run(grid, join_sizes, effort)),
            Part::Partition => ("partition", partition::run(grid, effort)),
            Part::Steady => ("steady", steady::run(grid, effort)),
            Part::Sync => ("sync", sync_cost::run(effort)),
        };
        report.tables.append(&mut of_part.tables);
        report.gates.append(&mut of_part.gates);
        report.charts.append(&mut of_part.charts);
        report.runs.0 += of_part.runs.0;
        report.runs.1 += of_part.runs.1;
        results.insert(name.to_owned(), of_part.results);
    }
    report.results = results.into();
    report
}

/// Runs all jobs. Jobs that were stopped are missing from the results.
fn run_all<J: Sync, R: Send>(
    jobs: &[J],
    effort: &mut Effort<'_>,
    run: impl Fn(&J, &Stop) -> Option<R> + Sync,
) -> Vec<(usize, R)> {
    let (total, mut done) = (jobs.len(), 0);
    let (stop, progress) = (effort.stop.clone(), &mut effort.progress);
    let results = map(
        effort.jobs,
        jobs,
        &stop,
        |job| run(job, &stop),
        |_| {
            done += 1;
            progress(done, total);
        },
    );
    let finished = results.into_iter().enumerate();
    finished.filter_map(|(at, result)| Some((at, result??))).collect()
}
