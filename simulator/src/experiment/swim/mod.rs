//! The results of the SWIM paper (Das, Gupta, Motivala 2002): the time to the first probe of a
//! crashed member, the load of each member, and the spread of an update.
//!
//! Periods are counted as whole numbers, so a crash within a period is detected in the next one at
//! the earliest. Members probe at different times, as real members do.

mod detection;
mod infection;
mod load;

use serde::Serialize;

pub use detection::{Detection, expected_periods};
pub use infection::Infection;
pub use load::Load;

use memberlist_protocol::{Config, Lifeguard};

use super::Effort;
use crate::parallel::map;
use crate::report::plot::{Axis, Chart, Series};
use crate::report::{Cell, Gate, Report, Table};

/// The messages that a member sends in a period according to the paper: a ping, and the ack for
/// another member's ping.
const PAPER_LOAD: f64 = 2.0;

/// The extent of the measurement.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Sizes {
    /// The cluster sizes for detection and infection.
    pub members: Vec<usize>,
    /// The cluster sizes for the load.
    pub load_members: Vec<usize>,
    /// The crashes for each size. Small clusters have more; see [`crashes_at`](Self::crashes_at).
    pub crashes: usize,
    /// The updates for each size.
    pub updates: usize,
}

impl Sizes {
    /// The published extent, with an error of one or two percent.
    pub fn full() -> Self {
        Self {
            members: vec![8, 16, 32, 64, 128, 256, 512, 1000],
            load_members: vec![8, 16, 32, 64, 128, 256, 512, 1000],
            crashes: 4000,
            updates: 100,
        }
    }

    /// Returns the number of crashes for clusters of this size.
    ///
    /// With 8 members, round robin needs 96.2 % of the periods of the formula. This leaves 1.2 %
    /// for chance until the limit of 5 %. With 80,000 crashes, the standard error is a fifth of a
    /// percent. Small clusters are fast to simulate.
    pub fn crashes_at(&self, members: usize) -> usize {
        self.crashes.max(5_120_000 / members.max(1).pow(2))
    }

    /// A quick check.
    pub fn small() -> Self {
        Self {
            members: vec![8, 32, 128],
            load_members: vec![8, 128, 1000],
            crashes: 2000,
            updates: 20,
        }
    }
}

/// The results of all measurements.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Results {
    /// The extent.
    pub sizes: Sizes,
    /// The random seed.
    pub seed: u64,
    /// The detection, with a row for each size.
    pub detection: Vec<Detection>,
    /// The load, with a row for each size.
    pub load: Vec<Load>,
    /// The infection, with a row for each size.
    pub infection: Vec<Infection>,
    /// The number of finished runs, and of all runs.
    pub runs: (usize, usize),
}

/// Returns settings for SWIM without Lifeguard, with this library's probe and gossip settings for a
/// LAN.
fn swim() -> Config {
    let mut config = super::as_published(Config::lan());
    config.lifeguard = Lifeguard::OFF;
    // The paper measures how soon probes find a failure.
    config.crash_detection = false;
    config
}

enum Job {
    Detection { members: usize, run: usize },
    Load { members: usize },
    Infection { members: usize, run: usize, ticks: bool },
}

enum Outcome {
    Detection(usize, Vec<u32>),
    Load(Load),
    Infection(infection::Sample),
}

fn jobs(sizes: &Sizes) -> Vec<Job> {
    let mut jobs = Vec::new();
    for &members in &sizes.load_members {
        jobs.push(Job::Load { members });
    }
    for &members in &sizes.members {
        let runs = sizes.crashes_at(members).div_ceil(detection::victims(members));
        jobs.extend((0..runs).map(|run| Job::Detection { members, run }));
        for ticks in [false, true] {
            jobs.extend((0..sizes.updates).map(|run| Job::Infection { members, run, ticks }));
        }
    }
    jobs
}

/// Runs all measurements.
pub fn run(sizes: &Sizes, effort: &mut Effort<'_>) -> Results {
    let (jobs, mut done) = (jobs(sizes), 0);
    let total = jobs.len();
    let (seed, stop, progress) = (effort.seed, effort.stop.clone(), &mut effort.progress);
    let work = |job: &Job| match *job {
        Job::Detection { members, run } => {
            let seed = super::run_seed(seed, run * 2048 + members);
            detection::run(members, seed, &stop).map(|found| Outcome::Detection(members, found))
        }
        Job::Load { members } => load::run(members, seed, &stop).map(Outcome::Load),
        Job::Infection { members, run, ticks } => {
            let seed = super::run_seed(seed, run * 2048 + members);
            infection::run(members, ticks, seed, &stop).map(Outcome::Infection)
        }
    };
    let outcomes = map(effort.jobs, &jobs, &stop, work, |_| {
        done += 1;
        progress(done, total);
    });
    let outcomes: Vec<Outcome> = outcomes.into_iter().flatten().flatten().collect();
    let runs = (outcomes.len(), total);
    let (mut found, mut load, mut infected) = (Vec::new(), Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Outcome::Detection(members, periods) => found.push((members, periods)),
            Outcome::Load(row) => load.push(row),
            Outcome::Infection(sample) => infected.push(sample),
        }
    }
    Results {
        sizes: sizes.clone(),
        seed,
        detection: sizes.members.iter().filter_map(|&n| detection::summarise(n, &found)).collect(),
        load,
        infection: sizes
            .members
            .iter()
            .filter_map(|&n| infection::summarise(n, &infected))
            .collect(),
        runs,
    }
}

/// Creates tables, charts and conditions from the results.
pub fn report(results: &Results) -> Report {
    let tables = vec![detection_table(results), load_table(results), infection_table(results)];
    Report {
        tables,
        data: Vec::new(),
        charts: charts(results),
        results: serde_json::to_value(results).unwrap_or_default(),
        gates: gates(results),
        runs: results.runs,
    }
}

/// The conditions: detection must be within 5 % of the formula and, in small clusters, within 5 %
/// of the exact value for round robin. The load must be within 5 % of that of the paper at every
/// size.
fn gates(results: &Results) -> Vec<Gate> {
    let mut gates = Vec::new();
    for row in &results.detection {
        let mut against = |what: &str, expected: f64| {
            let what = format!("periods to detection at N = {}, % of {what}", row.members);
            gates.push(Gate::within(&what, 100.0 * row.periods.mean / expected, 95.0, 105.0));
        };
        against("the formula", row.formula);
        if row.members < detection::LARGE {
            against("round robin", row.round_robin);
        }
    }
    for row in &results.load {
        let what = format!("packets sent in a period at N = {}, % of 2.0", row.members);
        gates.push(Gate::within(&what, 100.0 * row.sent / PAPER_LOAD, 95.0, 105.0));
    }
    gates
}

fn detection_table(results: &Results) -> Table {
    let mut table = Table::new(
        "SWIM: whole periods from a crash to the first probe of the crashed member",
        &[
            "N",
            "crashes",
            "mean",
            "formula",
            "off formula %",
            "round robin",
            "off round robin %",
            "99 %",
            "max",
        ],
    );
    for row in &results.detection {
        let off = |expected: f64| Cell::Number(100.0 * (row.periods.mean / expected - 1.0), 1);
        table.row([
            row.members.into(),
            row.periods.samples.into(),
            Cell::Number(row.periods.mean, 3),
            Cell::Number(row.formula, 3),
            off(row.formula),
            Cell::Number(row.round_robin, 3),
            off(row.round_robin),
            Cell::Number(row.periods.p99, 0),
            Cell::Number(row.periods.max, 0),
        ]);
    }
    table.note(
        "Formula: e/(e-1) for N of 128 and more, 1/(1-(1-1/(n-1))^(n-1)) below. It assumes that \
         each probe selects a random member. Round robin: the exact mean if every member probes a \
         shuffled ring in order, as in SWIM 4.3. It is lower in small clusters.",
    );
    table
}

fn load_table(results: &Results) -> Table {
    let mut table = Table::new(
        "SWIM: load of a member in a steady cluster",
        &["N", "packets sent/period", "received", "bytes sent/period", "off 2.0 %"],
    );
    for row in &results.load {
        table.row([
            row.members.into(),
            Cell::Number(row.sent, 3),
            Cell::Number(row.received, 3),
            Cell::Number(row.bytes_sent, 1),
            Cell::Number(100.0 * (row.sent / PAPER_LOAD - 1.0), 2),
        ]);
    }
    table.note(
        "60 s, packets only. The paper measures 2.0 messages a period, the same from 6 to 55 \
         members.",
    );
    table
}

fn infection_table(results: &Results) -> Table {
    let mut table = Table::new(
        "SWIM: periods until an update is known",
        &[
            "N",
            "ln N",
            "on pings and acks: half",
            "on pings and acks: all",
            "model: half",
            "with gossip ticks: half",
            "with gossip ticks: all",
            "with gossip ticks: max",
        ],
    );
    for row in &results.infection {
        table.row([
            row.members.into(),
            Cell::Number(libm::log(row.members as f64), 2),
            Cell::number(row.piggyback_half.map(|s| s.median), 2),
            Cell::number(row.piggyback_all.map(|s| s.median), 2),
            Cell::Number(row.model_half, 2),
            Cell::number(row.ticks_half.map(|s| s.median), 2),
            Cell::number(row.ticks_all.map(|s| s.median), 2),
            Cell::number(row.ticks_all.map(|s| s.max), 2),
        ]);
    }
    table.note(
        "Medians over the updates. A period is 1 s. On pings and acks: the dissemination of the \
         paper, without gossip ticks. Model: t = ln(n-1)/(2-1/n) from x(t) = \
         n/(1+(n-1)e^(-(2-1/n)t)).",
    );
    table
}

fn charts(results: &Results) -> Vec<Chart> {
    let of = |value: fn(&Detection) -> f64| -> Vec<(f64, f64)> {
        results.detection.iter().map(|row| (row.members as f64, value(row))).collect()
    };
    let spread = |value: fn(&Infection) -> Option<f64>| -> Vec<(f64, f64)> {
        let point = |row: &Infection| Some((row.members as f64, value(row)?));
        results.infection.iter().filter_map(point).collect()
    };
    vec![
        Chart {
            title: "Periods from a crash to the first probe of the crashed member".to_owned(),
            x: Axis::logarithmic("members"),
            y: Axis::linear("periods, mean"),
            series: vec![
                Series::measured("measured", of(|row| row.periods.mean)),
                Series::published("random choice (formula)", of(|row| row.formula)),
                Series::published("round robin (exact)", of(|row| row.round_robin)),
            ],
        },
        Chart {
            title: "Packets sent by a member in a period".to_owned(),
            x: Axis::logarithmic("members"),
            y: Axis::linear("packets"),
            series: vec![Series::measured(
                "measured",
                results.load.iter().map(|row| (row.members as f64, row.sent)).collect(),
            )],
        },
        Chart {
            title: "Periods until an update is known".to_owned(),
            x: Axis::logarithmic("members"),
            y: Axis::linear("periods, median"),
            series: vec![
                Series::measured(
                    "half, pings and acks",
                    spread(|r| Some(r.piggyback_half?.median)),
                ),
                Series::measured("all, pings and acks", spread(|r| Some(r.piggyback_all?.median))),
                Series::measured("all, with gossip ticks", spread(|r| Some(r.ticks_all?.median))),
                Series::published("half (model)", spread(|row| Some(row.model_half))),
            ],
        },
    ]
}
