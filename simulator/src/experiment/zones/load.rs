//! The traffic between zones under load and in idle clusters, and the time until all members have
//! an update.

use std::time::Duration;

use memberlist_protocol::Config;
use serde_json::json;

use super::super::{Effort, run_seed};
use super::cluster::{self, Shape, Zones};
use super::run_all;
use crate::parallel::Stop;
use crate::report::{Cell, Gate, Report, Table};
use crate::statistics::Summary;

/// The time before the measurement.
const WARM_UP: Duration = Duration::from_secs(70);
const MEASURED: Duration = Duration::from_secs(120);
/// The time between two updates.
const SPACING: Duration = Duration::from_millis(500);

const MS: Duration = Duration::from_millis(1);
const THREE: Shape = Shape { zones: 3, members: 33, delay: MS, loss: 0.0 };

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Load {
    Updates,
    Broadcasts,
    Idle,
}

/// The members that name their zones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Named {
    All,
    /// Every second one, as while zones are introduced.
    Half,
}

struct Case {
    name: &'static str,
    shape: Shape,
    load: Load,
    named: Named,
    /// By which factor the bytes between zones must be lower than without zones.
    least_factor: f64,
}

const CASES: [Case; 8] = [
    Case {
        name: "3 × 33",
        shape: THREE,
        load: Load::Updates,
        named: Named::All,
        least_factor: 10.0,
    },
    Case {
        name: "3 × 33, 5 % loss",
        shape: Shape { loss: 0.05, ..THREE },
        load: Load::Updates,
        named: Named::All,
        least_factor: 10.0,
    },
    Case {
        name: "3 × 100",
        shape: Shape { members: 100, ..THREE },
        load: Load::Updates,
        named: Named::All,
        least_factor: 20.0,
    },
    Case {
        name: "2 × 50, 80 ms",
        shape: Shape { zones: 2, members: 50, delay: Duration::from_millis(40), loss: 0.0 },
        load: Load::Updates,
        named: Named::All,
        least_factor: 15.0,
    },
    Case {
        name: "3 × 33, broadcasts",
        shape: THREE,
        load: Load::Broadcasts,
        named: Named::All,
        least_factor: 8.0,
    },
    Case {
        name: "3 × 33, broadcasts, 5 % loss",
        shape: Shape { loss: 0.05, ..THREE },
        load: Load::Broadcasts,
        named: Named::All,
        least_factor: 8.0,
    },
    Case {
        name: "3 × 33, idle",
        shape: THREE,
        load: Load::Idle,
        named: Named::All,
        least_factor: 5.0,
    },
    Case {
        name: "3 × 33, half without a zone",
        shape: THREE,
        load: Load::Updates,
        named: Named::Half,
        least_factor: 0.9,
    },
];

struct Job {
    case: usize,
    has_zones: bool,
    seed: u64,
}

struct Outcome {
    /// The bytes that a node sends to other zones in a second.
    bytes: f64,
    times: Vec<f64>,
    unfinished: usize,
    false_deaths: usize,
}

fn one(case: &Case, has_zones: bool, seed: u64, stop: &Stop) -> Outcome {
    let named = |id| has_zones && (case.named == Named::All || id % 2 == 0);
    let mut world = cluster::cluster(case.shape, &Config::lan(), named, seed);
    world.set_stop(stop.clone());
    world.run_for(WARM_UP);
    let before = cluster::crossing_bytes(&world);
    let end = world.now() + MEASURED;
    while world.now() < end && !stop.is_requested() {
        apply_load(case.load, &mut world);
        world.run_for(SPACING);
    }
    let sent = (cluster::crossing_bytes(&world) - before) as f64;
    // Waits for the last updates.
    world.run_for(Duration::from_secs(20));
    Outcome {
        bytes: sent / MEASURED.as_secs_f64() / case.shape.size() as f64,
        times: std::mem::take(&mut world.watch.times),
        unfinished: world.watch.unfinished(),
        false_deaths: world.watch.false_deaths,
    }
}

fn apply_load(load: Load, world: &mut Zones) {
    match load {
        Load::Updates => cluster::update(world),
        Load::Broadcasts => cluster::broadcast(world),
        Load::Idle => {}
    }
}

/// The results of all runs of a case, without or with zones.
#[derive(Default)]
struct Total {
    bytes: Vec<f64>,
    times: Vec<f64>,
    unfinished: usize,
    false_deaths: usize,
}

impl Total {
    fn add(&mut self, outcome: &Outcome) {
        self.bytes.push(outcome.bytes);
        self.times.extend(&outcome.times);
        self.unfinished += outcome.unfinished;
        self.false_deaths += outcome.false_deaths;
    }

    fn bytes(&self) -> f64 {
        self.bytes.iter().sum::<f64>() / self.bytes.len() as f64
    }
}

pub(super) fn run(runs: usize, effort: &mut Effort<'_>) -> Report {
    let mut jobs = Vec::new();
    for case in 0..CASES.len() {
        for has_zones in [false, true] {
            let seeds = (0..runs).map(|run| run_seed(effort.seed, run));
            jobs.extend(seeds.map(|seed| Job { case, has_zones, seed }));
        }
    }
    let outcomes =
        run_all(&jobs, effort, |job, stop| one(&CASES[job.case], job.has_zones, job.seed, stop));
    let done = outcomes.iter().flatten().count();
    let mut table = Table::new(
        "Zones: bytes that a node sends to other zones in a second, and time until all have an update",
        &[
            "cluster",
            "bytes without",
            "bytes with",
            "factor",
            "ms without: median",
            "p99",
            "ms with: median",
            "p99",
            "missed",
            "false deaths",
        ],
    );
    let (mut gates, mut results) = (Vec::new(), Vec::new());
    for (at, case) in CASES.iter().enumerate() {
        let total = |has_zones| {
            let mut total = Total::default();
            for (job, outcome) in jobs.iter().zip(&outcomes) {
                if job.case == at
                    && job.has_zones == has_zones
                    && let Some(outcome) = outcome
                {
                    total.add(outcome);
                }
            }
            total
        };
        let (without, with) = (total(false), total(true));
        table.row(row(case, &without, &with));
        gates.extend(gates_of(case, &without, &with));
        results.push(json!({ "case": case.name, "bytes": [without.bytes(), with.bytes()],
            "seconds": [Summary::of(&without.times), Summary::of(&with.times)] }));
    }
    table.note(format!(
        "LAN settings, {} s. Two updates or broadcasts of random members in a second. Links within a zone \
         have 0.5 ms of delay, links between zones 1 ms or 40 ms. Packets and streams, including headers.",
        MEASURED.as_secs()
    ));
    let (results, runs) = (results.into(), (done, jobs.len()));
    Report { tables: vec![table], gates, results, runs, ..Report::default() }
}

fn row(case: &Case, without: &Total, with: &Total) -> [Cell; 10] {
    let ms = |total: &Total, of: fn(&Summary) -> f64| {
        Cell::number(Summary::of(&total.times).map(|times| 1000.0 * of(&times)), 0)
    };
    [
        Cell::Text(case.name.to_owned()),
        Cell::Number(without.bytes(), 0),
        Cell::Number(with.bytes(), 0),
        Cell::Number(without.bytes() / with.bytes(), 1),
        ms(without, |times| times.median),
        ms(without, |times| times.p99),
        ms(with, |times| times.median),
        ms(with, |times| times.p99),
        with.unfinished.into(),
        with.false_deaths.into(),
    ]
}

fn gates_of(case: &Case, without: &Total, with: &Total) -> Vec<Gate> {
    let name = |what: &str| format!("{}: {what}", case.name);
    let factor = without.bytes() / with.bytes();
    let mut gates = vec![
        Gate::within(&name("fewer bytes, factor"), factor, case.least_factor, f64::INFINITY),
        Gate::within(&name("missed"), with.unfinished as f64, 0.0, 0.0),
        Gate::within(&name("false deaths"), with.false_deaths as f64, 0.0, 0.0),
    ];
    if let Some((without, with)) = Summary::of(&without.times).zip(Summary::of(&with.times)) {
        // If half of the members name no zone, both clusters spread updates in the same way.
        let most = if case.named == Named::All { 1.0 } else { 1.1 };
        let median = with.median / without.median;
        gates.push(Gate::within(&name("median time, ratio"), median, 0.0, most));
        // If packets are lost, one in a hundred broadcasts waits for a gossip tick, so their
        // percentile varies.
        if case.load == Load::Updates {
            let late = with.p99 / without.p99;
            gates.push(Gate::within(&name("99th percentile, ratio"), late, 0.0, most));
        }
    }
    gates
}
