//! Clusters of several zones: the traffic between them, the spread of updates, and cut links.

mod cluster;
mod cuts;
mod load;
mod wan;

use super::{Effort, run_all};
use crate::report::Report;

/// A part of the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// Updates and broadcasts under load, and idle clusters.
    Load,
    /// A zone that is cut off, and two zones that cannot reach each other.
    Cuts,
    /// Settings for clusters across regions.
    Wan,
}

impl Part {
    /// All parts.
    pub const ALL: [Self; 3] = [Self::Load, Self::Cuts, Self::Wan];
}

/// Measures these parts in sequence, with this number of runs for each case.
pub fn run(parts: &[Part], runs: usize, effort: &mut Effort<'_>) -> Report {
    let mut report = Report::default();
    let mut results = serde_json::Map::new();
    for part in parts {
        let (name, mut of_part) = match part {
            Part::Load => ("load", load::run(runs, effort)),
            Part::Cuts => ("cuts", cuts::run(runs, effort)),
            Part::Wan => ("wan", wan::run(runs, effort)),
        };
        report.tables.append(&mut of_part.tables);
        report.gates.append(&mut of_part.gates);
        report.runs.0 += of_part.runs.0;
        report.runs.1 += of_part.runs.1;
        results.insert(name.to_owned(), of_part.results);
    }
    report.results = results.into();
    report
}
