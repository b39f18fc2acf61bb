//! Outages, partitions and lost hosts, with and without mesh and zones. Each row of the table has a limit.

mod cases;
mod observer;

use serde_json::json;

use self::cases::{Case, Features, Figures, measure};
use super::{Effort, run_all, run_seed};
use crate::report::{Cell, Gate, Report, Table};

const COLUMNS: [(&str, Features); 4] = [
    ("plain", Features { has_mesh: false, names_zones: false }),
    ("mesh", Features { has_mesh: true, names_zones: false }),
    ("zones", Features { has_mesh: false, names_zones: true }),
    ("mesh and zones", Features { has_mesh: true, names_zones: true }),
];

const LOST_HOST: Case = Case::LostHosts { count: 1, zones: 3 };
/// The number of runs of [`LOST_HOST`] in any grid. Its median needs that many.
const LOST_HOST_RUNS: usize = 60;

/// The extent of the experiment.
#[derive(Clone, Copy, Debug)]
pub struct Grid {
    runs: usize,
    /// The lengths of outages and partitions in seconds. They lie on both sides of each timeout.
    lengths: &'static [u32],
}

impl Grid {
    /// The runs of the published results.
    pub const FULL: Self = Self { runs: 10, lengths: &[2, 6, 10, 12, 15, 20, 30, 45, 60, 100] };
    /// A quick check.
    pub const SMALL: Self = Self { runs: 1, lengths: &[12, 15, 60] };

    fn runs(self, case: Case) -> usize {
        if case == LOST_HOST { LOST_HOST_RUNS } else { self.runs }
    }
}

/// A figure over all runs of some cases.
struct Row {
    name: &'static str,
    cases: Vec<Case>,
    figure: fn(&Figures) -> f64,
    /// Whether the row has the median instead of the maximum.
    is_median: bool,
    limit: f64,
}

fn rows(grid: Grid) -> Vec<Row> {
    let outages: Vec<Case> = grid.lengths.iter().copied().map(Case::Outage).collect();
    let partitions: Vec<Case> = grid.lengths.iter().copied().map(Case::Partition).collect();
    let most_hosts = Case::LostHosts { count: 180, zones: 3 };
    let many_zones = Case::LostHosts { count: 1, zones: 20 };
    let losses = [
        Case::LostZone(3),
        Case::LostZone(20),
        Case::KilledZone,
        most_hosts,
        LOST_HOST,
        Case::LostRemoteHost,
    ];
    let row = |name, cases: &[Case], figure: fn(&Figures) -> f64, limit| Row {
        name,
        cases: cases.to_vec(),
        figure,
        is_median: false,
        limit,
    };
    let suspect = |it: &Figures| it.suspect_at_all;
    let dead = |it: &Figures| it.dead_at_all;
    vec![
        row("network-wide outage: victims", &outages, |it| it.victims, 0.0),
        row("network-wide outage: all alive after, s", &outages, |it| it.healed, 10.0),
        row("a third cut off: victims on both sides", &partitions, |it| it.victims, 0.0),
        row("a third cut off: all alive after, s", &partitions, |it| it.healed, 30.0),
        row("one of 3 zones lost: dead at all, s", &[Case::LostZone(3)], dead, 20.0),
        row("one of 20 zones lost: dead at all, s", &[Case::LostZone(20)], dead, 20.0),
        row("processes of a zone killed: dead at all, s", &[Case::KilledZone], dead, 2.0),
        row("90 % of the hosts lost: dead at all, s", &[most_hosts], dead, 60.0),
        row("link between zones cut: suspicions", &[Case::CutLink], |it| it.suspicions, 0.0),
        row("one host lost, 20 zones: handshakes", &[many_zones], |it| it.handshakes, 300.0),
        Row {
            is_median: true,
            ..row("one host lost: suspect at all, median, s", &[LOST_HOST], suspect, 1.2)
        },
        row("one host lost: suspect at all, s", &[LOST_HOST], suspect, 2.0),
        row("one host lost: dead at all, s", &[LOST_HOST], dead, 13.0),
        row(
            "one host lost, mixed delays: suspect at all, s",
            &[Case::LostRemoteHost],
            suspect,
            2.5,
        ),
        row(
            "one host lost, mixed delays: suspicions",
            &[Case::LostRemoteHost],
            |it| it.suspicions,
            1.0,
        ),
        row("hosts or processes lost: victims", &losses, |it| it.victims, 0.0),
        row("split with a common seed: whole after, s", &[Case::Islands], |it| it.healed, 60.0),
        row("one process killed: dead at all, s", &[Case::KilledProcess], dead, 0.6),
        row("idle: bytes above round robin alone, %", &[Case::Idle], |it| it.extra_bytes, 25.0),
    ]
}

/// Measures all rows.
pub fn run(grid: Grid, effort: &mut Effort<'_>) -> Report {
    let rows = rows(grid);
    let mut jobs: Vec<(Case, Features, u64)> = Vec::new();
    for &case in rows.iter().flat_map(|row| &row.cases) {
        if jobs.iter().all(|job| job.0 != case) {
            for seed in (0..grid.runs(case)).map(|run| run_seed(effort.seed, run)) {
                let features =
                    COLUMNS.iter().map(|column| column.1).filter(|it| case.applies_to(*it));
                jobs.extend(features.map(|features| (case, features, seed)));
            }
        }
    }
    let outcomes =
        run_all(&jobs, effort, |&(case, features, seed), stop| measure(case, features, seed, stop));
    let done: Vec<_> =
        jobs.iter().zip(outcomes).filter_map(|(job, figures)| Some((job, figures?))).collect();
    let heads = [&["case"][..], &COLUMNS.map(|(name, _)| name), &["limit"]].concat();
    let mut table = Table::new("Outages", &heads);
    let mut gates = Vec::new();
    let mut results = Vec::new();
    for row in &rows {
        let mut cells = vec![Cell::from(row.name)];
        for (column, features) in COLUMNS {
            if !row.cases[0].applies_to(features) {
                cells.push(Cell::Missing);
                continue;
            }
            let runs =
                done.iter().filter(|(job, _)| job.1 == features && row.cases.contains(&job.0));
            let mut values: Vec<f64> = runs.map(|(_, figures)| (row.figure)(figures)).collect();
            results.push(json!({ "case": row.name, "cluster": column, "runs": values }));
            values.sort_by(f64::total_cmp);
            let value =
                if row.is_median { values.get(values.len() / 2) } else { values.last() }.copied();
            gates.push(Gate::within(
                &format!("{}, {column}", row.name),
                value.unwrap_or(f64::NAN),
                0.0,
                row.limit,
            ));
            cells.push(Cell::number(value, 2));
        }
        cells.push(Cell::Number(row.limit, 1));
        table.row(cells);
    }
    table.note(format!(
        "200 members, LAN settings. Each figure is the worst of {} runs, for one lost host of {LOST_HOST_RUNS}. Outages \
         and cuts last {:?} s. A victim is a running member that a member of its own side lists as dead. \
         Suspicions are counted for each member.",
        grid.runs, grid.lengths
    ));
    Report {
        tables: vec![table],
        gates,
        results: results.into(),
        runs: (done.len(), jobs.len()),
        ..Report::default()
    }
}
