//! Zones that cannot reach each other for a while. No member that can be reached may be declared
//! dead.

use std::time::Duration;

use memberlist_protocol::Config;
use serde_json::json;

use super::super::{Effort, run_seed};
use super::cluster::{self, Shape};
use super::run_all;
use crate::network::ProcessId;
use crate::parallel::Stop;
use crate::report::{Cell, Gate, Report, Table};

const SHAPE: Shape = Shape { zones: 3, members: 33, delay: Duration::from_millis(1), loss: 0.0 };
/// The time between two updates.
const SPACING: Duration = Duration::from_millis(500);
/// The longest time after a cut until all members list each other.
const REUNION: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cut {
    /// One zone cannot reach the others.
    Zone,
    /// Two zones cannot reach each other, but both reach the third one.
    Pair,
}

impl Cut {
    fn name(self) -> &'static str {
        match self {
            Self::Zone => "one zone is cut off for 60 s",
            Self::Pair => "two zones cannot reach each other for 7 min",
        }
    }

    fn time(self) -> Duration {
        match self {
            Self::Zone => Duration::from_secs(60),
            Self::Pair => Duration::from_secs(420),
        }
    }

    /// Returns the members whose packets from and to zone 0 are lost.
    fn others(self) -> Vec<ProcessId> {
        match self {
            Self::Zone => [SHAPE.zone(1), SHAPE.zone(2)].concat(),
            Self::Pair => SHAPE.zone(1),
        }
    }
}

struct Outcome {
    /// Deaths of members that could be reached, during the cut.
    false_deaths: usize,
    /// The same after the cut.
    later_deaths: usize,
    false_suspicions: usize,
    /// Whether all members listed each other in the end, and had all updates.
    is_complete: bool,
}

fn one(cut: Cut, has_zones: bool, seed: u64, stop: &Stop) -> Outcome {
    let mut world = cluster::cluster(SHAPE, &Config::lan(), |_| has_zones, seed);
    world.set_stop(stop.clone());
    world.run_for(Duration::from_secs(20));
    let zone = SHAPE.zone(0);
    world.network.partition(&zone, &cut.others());
    if cut == Cut::Zone {
        world.watch.apart = vec![(0, 1), (0, 2)];
    }
    let end = world.now() + cut.time();
    while world.now() < end && !stop.is_requested() {
        cluster::update(&mut world);
        world.run_for(SPACING);
    }
    let false_deaths = world.watch.false_deaths;
    world.network.heal();
    let agreed = world.run_until_holds(REUNION, Duration::from_secs(1), cluster::agrees);
    Outcome {
        false_deaths,
        later_deaths: world.watch.false_deaths - false_deaths,
        false_suspicions: world.watch.false_suspicions,
        is_complete: agreed.is_some(),
    }
}

pub(super) fn run(runs: usize, effort: &mut Effort<'_>) -> Report {
    let mut jobs = Vec::new();
    for cut in [Cut::Zone, Cut::Pair] {
        for has_zones in [false, true] {
            let seeds = (0..runs).map(|run| run_seed(effort.seed, run));
            jobs.extend(seeds.map(|seed| (cut, has_zones, seed)));
        }
    }
    let outcomes =
        run_all(&jobs, effort, |(cut, has_zones, seed), stop| one(*cut, *has_zones, *seed, stop));
    let done = outcomes.iter().flatten().count();
    let mut table = Table::new(
        "Zones: members that can be reached during a cut",
        &[
            "cut",
            "zones named",
            "false suspicions",
            "false deaths",
            "after the cut",
            "not reunited",
        ],
    );
    let (mut gates, mut results) = (Vec::new(), Vec::new());
    for cut in [Cut::Zone, Cut::Pair] {
        for has_zones in [false, true] {
            let of_case = || {
                let all = jobs.iter().zip(&outcomes);
                let wanted = all.filter(|(job, _)| (job.0, job.1) == (cut, has_zones));
                wanted.filter_map(|(_, outcome)| outcome.as_ref())
            };
            let suspicions: usize = of_case().map(|outcome| outcome.false_suspicions).sum();
            let deaths: usize = of_case().map(|outcome| outcome.false_deaths).sum();
            let later: usize = of_case().map(|outcome| outcome.later_deaths).sum();
            let apart = of_case().filter(|outcome| !outcome.is_complete).count();
            let named = if has_zones { "yes" } else { "no" };
            table.row([
                Cell::Text(cut.name().to_owned()),
                Cell::Text(named.to_owned()),
                suspicions.into(),
                deaths.into(),
                later.into(),
                apart.into(),
            ]);
            results.push(json!({ "cut": cut.name(), "zones": has_zones, "false_deaths": deaths }));
            if has_zones {
                let name = cut.name();
                gates.push(Gate::within(
                    &format!("{name}, false deaths"),
                    (deaths + later) as f64,
                    0.0,
                    0.0,
                ));
                gates.push(Gate::within(&format!("{name}, not reunited"), apart as f64, 0.0, 0.0));
            }
        }
    }
    table.note("LAN settings, 3 zones of 33 members, two updates in a second.");
    let (results, runs) = (results.into(), (done, jobs.len()));
    Report { tables: vec![table], gates, results, runs, ..Report::default() }
}
