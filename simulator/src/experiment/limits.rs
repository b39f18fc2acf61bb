//! A table of figures with limits, measured with and without mesh and zones.

use serde_json::json;

use super::{Effort, run_all, run_seed};
use crate::parallel::Stop;
use crate::report::{Cell, Gate, Report, Table};

const COLUMNS: [(&str, Features); 4] = [
    ("plain", Features { has_mesh: false, names_zones: false }),
    ("mesh", Features { has_mesh: true, names_zones: false }),
    ("zones", Features { has_mesh: false, names_zones: true }),
    ("mesh and zones", Features { has_mesh: true, names_zones: true }),
];

/// The features of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Features {
    pub(super) has_mesh: bool,
    pub(super) names_zones: bool,
}

/// A fault whose effects a run measures.
pub(super) trait Case: Copy + PartialEq + Sync {
    type Figures: Send;

    fn applies_to(self, features: Features) -> bool;
    fn measure(self, features: Features, seed: u64, stop: &Stop) -> Self::Figures;
}

/// A figure over all runs of some cases.
pub(super) struct Row<C: Case> {
    name: &'static str,
    cases: Vec<C>,
    figure: fn(&C::Figures) -> f64,
    /// Whether the row has the median instead of the maximum.
    is_median: bool,
    limit: f64,
}

impl<C: Case> Row<C> {
    pub(super) fn worst(
        name: &'static str,
        cases: &[C],
        figure: fn(&C::Figures) -> f64,
        limit: f64,
    ) -> Self {
        Self { name, cases: cases.to_vec(), figure, is_median: false, limit }
    }

    pub(super) fn median(
        name: &'static str,
        cases: &[C],
        figure: fn(&C::Figures) -> f64,
        limit: f64,
    ) -> Self {
        Self { is_median: true, ..Self::worst(name, cases, figure, limit) }
    }
}

/// Measures all rows. `runs` returns the number of runs of a case.
pub(super) fn report<C: Case>(
    title: &str,
    rows: &[Row<C>],
    runs: impl Fn(C) -> usize,
    note: String,
    effort: &mut Effort<'_>,
) -> Report {
    let mut jobs: Vec<(C, Features, u64)> = Vec::new();
    for &case in rows.iter().flat_map(|row| &row.cases) {
        if jobs.iter().all(|job| job.0 != case) {
            for seed in (0..runs(case)).map(|run| run_seed(effort.seed, run)) {
                let features =
                    COLUMNS.iter().map(|column| column.1).filter(|it| case.applies_to(*it));
                jobs.extend(features.map(|features| (case, features, seed)));
            }
        }
    }
    let outcomes =
        run_all(&jobs, effort, |&(case, features, seed), stop| case.measure(features, seed, stop));
    let done: Vec<_> =
        jobs.iter().zip(outcomes).filter_map(|(job, figures)| Some((job, figures?))).collect();
    let heads = [&["case"][..], &COLUMNS.map(|(name, _)| name), &["limit"]].concat();
    let mut table = Table::new(title, &heads);
    let mut gates = Vec::new();
    let mut results = Vec::new();
    for row in rows {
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
            let what = format!("{}, {column}", row.name);
            gates.push(Gate::within(&what, value.unwrap_or(f64::NAN), 0.0, row.limit));
            cells.push(Cell::number(value, 2));
        }
        cells.push(Cell::Number(row.limit, 1));
        table.row(cells);
    }
    table.note(note);
    Report {
        tables: vec![table],
        gates,
        results: results.into(),
        runs: (done.len(), jobs.len()),
        ..Report::default()
    }
}
