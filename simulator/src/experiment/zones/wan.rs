//! Settings for clusters across regions: how soon a failure is known, and what a short outage
//! between regions does.

use std::time::Duration;

use memberlist_protocol::{Config, NodeState};
use serde_json::json;

use super::super::{Effort, run_seed};
use super::cluster::{self, Shape, Zones};
use super::run_all;
use crate::explore::actual_state::process_of;
use crate::network::ProcessId;
use crate::parallel::Stop;
use crate::report::{Cell, Report, Table};
use crate::statistics::Summary;

/// Two regions with a round trip of 80 ms.
const SHAPE: Shape = Shape { zones: 2, members: 50, delay: Duration::from_millis(40), loss: 0.01 };
const OUTAGES: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(60)];
/// The share of lost packets in the search for failed probes of running members.
const LOSS: f64 = 0.1;
const QUIET: Duration = Duration::from_secs(1800);

/// Settings that replace those of the preset.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    name: &'static str,
    probe_interval: u64,
    probe_timeout_ms: u64,
    suspicion_mult: u32,
    eager_ms: u64,
}

const fn candidate(
    name: &'static str,
    (probe_interval, probe_timeout_ms): (u64, u64),
    suspicion_mult: u32,
    eager_ms: u64,
) -> Candidate {
    Candidate { name, probe_interval, probe_timeout_ms, suspicion_mult, eager_ms }
}

const CANDIDATES: [Candidate; 6] = [
    candidate("5 s / 3 s, 6, 50 ms", (5, 3000), 6, 50),
    candidate("5 s / 3 s, 6, 10 ms", (5, 3000), 6, 10),
    candidate("2 s / 1 s, 6, 10 ms", (2, 1000), 6, 10),
    candidate("2 s / 1 s, 8, 10 ms", (2, 1000), 8, 10),
    candidate("2 s / 1 s, 10, 10 ms", (2, 1000), 10, 10),
    candidate("3 s / 1 s, 6, 10 ms", (3, 1000), 6, 10),
];

impl Candidate {
    fn config(&self) -> Config {
        let mut config = Config::wan();
        // The experiment measures the loss of a host, which only probes find.
        config.crash_detection = false;
        config.probe_interval = Duration::from_secs(self.probe_interval);
        config.probe_timeout = Duration::from_millis(self.probe_timeout_ms);
        config.suspicion_mult = self.suspicion_mult;
        config.eager_gossip_spacing = Duration::from_millis(self.eager_ms);
        config
    }
}

#[derive(Default)]
struct Outcome {
    /// The seconds until all members list a lost host as dead.
    death: Vec<f64>,
    /// For each outage, the percentage of the other region that a member lists as dead at its end.
    lost: [f64; 2],
    /// The number of probes of running members that fail at a member in an hour.
    failed_probes: f64,
    false_deaths: usize,
    /// The seconds until all members have an update.
    update: Vec<f64>,
    /// The bytes that a member sends in a second while there are updates.
    bytes: f64,
}

fn start(shape: Shape, candidate: &Candidate, has_zones: bool, seed: u64, stop: &Stop) -> Zones {
    let mut world = cluster::cluster(shape, &candidate.config(), |_| has_zones, seed);
    world.set_stop(stop.clone());
    world.run_for(Duration::from_secs(20));
    world
}

fn one(candidate: &Candidate, has_zones: bool, seed: u64, stop: &Stop) -> Outcome {
    let start = |shape| start(shape, candidate, has_zones, seed, stop);
    let mut outcome = Outcome::default();
    let mut world = start(SHAPE);
    world.crash(7);
    let began = world.now();
    let limit = Duration::from_secs(600);
    let known = world.run_until_holds(limit, Duration::from_millis(100), |world| {
        counts(world, |id| id != 7, |about| about == 7) == SHAPE.size() - 1
    });
    outcome.death.extend(known.map(|at| (at - began).as_secs_f64()));

    for (outage, lost) in OUTAGES.into_iter().zip(&mut outcome.lost) {
        let mut world = start(SHAPE);
        world.network.partition(&SHAPE.zone(0), &SHAPE.zone(1));
        world.run_for(outage);
        let is_first = |id| SHAPE.zone_of(id) == 0;
        let dead = counts(&world, is_first, |about| !is_first(about));
        *lost = 100.0 * dead as f64 / (SHAPE.members * SHAPE.members) as f64;
    }

    let mut world = start(Shape { loss: LOSS, ..SHAPE });
    world.run_for(QUIET);
    let hours = QUIET.as_secs_f64() / 3600.0;
    let machines = world.processes().iter().filter_map(|process| process.machine());
    let failed: u64 = machines.map(|machine| machine.stats().probes_failed).sum();
    outcome.failed_probes = failed as f64 / hours / SHAPE.size() as f64;
    outcome.false_deaths = world.watch.false_deaths;

    let mut world = start(SHAPE);
    let before = sent_bytes(&world);
    for _ in 0..120 {
        cluster::update(&mut world);
        world.run_for(Duration::from_millis(500));
    }
    outcome.bytes = (sent_bytes(&world) - before) as f64 / 60.0 / SHAPE.size() as f64;
    outcome.update = std::mem::take(&mut world.watch.times);
    outcome
}

fn sent_bytes(world: &Zones) -> u64 {
    let machines = world.processes().iter().filter_map(|process| process.machine());
    machines.map(|machine| machine.stats().bytes_sent).sum()
}

/// Returns how many records of members that `of` accepts list a member that `about` accepts as
/// dead.
fn counts(
    world: &Zones,
    of: impl Fn(ProcessId) -> bool,
    about: impl Fn(ProcessId) -> bool,
) -> usize {
    let machines = world.processes().iter().filter(|process| of(process.id));
    let machines = machines.filter_map(|process| process.machine());
    let dead = machines.flat_map(|machine| machine.members()).filter(|member| {
        member.state == NodeState::Dead && process_of(member.id()).is_some_and(&about)
    });
    dead.count()
}

pub(super) fn run(runs: usize, effort: &mut Effort<'_>) -> Report {
    let mut jobs = Vec::new();
    for candidate in 0..CANDIDATES.len() {
        for has_zones in [false, true] {
            let seeds = (0..runs).map(|run| run_seed(effort.seed, run));
            jobs.extend(seeds.map(|seed| (candidate, has_zones, seed)));
        }
    }
    let outcomes = run_all(&jobs, effort, |(candidate, has_zones, seed), stop| {
        one(&CANDIDATES[*candidate], *has_zones, *seed, stop)
    });
    let done = outcomes.iter().flatten().count();
    let mut table = Table::new(
        "Settings for several regions",
        &[
            "probe interval / timeout, suspicion_mult, eager",
            "zones named",
            "s to a known death",
            "% dead after 30 s",
            "after 60 s",
            "failed probes/h",
            "false deaths",
            "ms to all: median",
            "p99",
            "bytes/s",
        ],
    );
    let mut results = Vec::new();
    for (at, candidate) in CANDIDATES.iter().enumerate() {
        for has_zones in [false, true] {
            let all = jobs.iter().zip(&outcomes);
            let wanted = all.filter(|(job, _)| (job.0, job.1) == (at, has_zones));
            let found: Vec<&Outcome> = wanted.filter_map(|(_, outcome)| outcome.as_ref()).collect();
            let mean = |of: &dyn Fn(&Outcome) -> f64| {
                found.iter().map(|outcome| of(outcome)).sum::<f64>() / found.len() as f64
            };
            let all = |of: fn(&Outcome) -> &Vec<f64>| {
                Summary::of(
                    &found.iter().flat_map(|outcome| of(outcome)).copied().collect::<Vec<_>>(),
                )
            };
            let (death, update) = (all(|o| &o.death), all(|o| &o.update));
            table.row([
                Cell::Text(candidate.name.to_owned()),
                Cell::Text(if has_zones { "yes" } else { "no" }.to_owned()),
                Cell::number(death.map(|death| death.mean), 1),
                Cell::Number(mean(&|outcome| outcome.lost[0]), 0),
                Cell::Number(mean(&|outcome| outcome.lost[1]), 0),
                Cell::Number(mean(&|outcome| outcome.failed_probes), 2),
                found.iter().map(|outcome| outcome.false_deaths).sum::<usize>().into(),
                Cell::number(update.map(|update| 1000.0 * update.median), 0),
                Cell::number(update.map(|update| 1000.0 * update.p99), 0),
                Cell::Number(mean(&|outcome| outcome.bytes), 0),
            ]);
            results.push(json!({ "settings": candidate.name, "zones": has_zones, "death": death,
                "update": update }));
        }
    }
    table.note(
        "WAN preset with these settings. Two regions of 50 members, with a round trip of 80 ms and 1 % loss; \
         failed probes and false \
         deaths with 10 % loss. After an outage between the regions: the share of the other \
         region that a member lists as dead.",
    );
    let (results, runs) = (results.into(), (done, jobs.len()));
    Report { tables: vec![table], results, runs, ..Report::default() }
}
