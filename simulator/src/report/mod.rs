//! The results of an experiment: tables, files and plots.

mod files;
pub mod plot;
mod table;

use plot::Chart;

pub use files::{Files, OutputError};
pub use table::{Cell, Table};

/// A condition that a result must meet.
#[derive(Clone, PartialEq, Debug)]
pub struct Gate {
    /// The condition, with the measured figure.
    pub what: String,
    /// Whether the condition holds.
    pub holds: bool,
}

impl Gate {
    /// Creates a condition for a figure with limits.
    pub fn within(what: &str, measured: f64, least: f64, most: f64) -> Self {
        let holds = (least..=most).contains(&measured);
        let figure =
            if measured.is_nan() { "no data".to_owned() } else { format!("{measured:.2}") };
        Self { what: format!("{what}: {figure}, expected {least} to {most}"), holds }
    }
}

/// The result of an experiment.
#[derive(Debug, Default)]
pub struct Report {
    /// Tables for the terminal and documents.
    pub tables: Vec<Table>,
    /// Tables that are too long to print. Only the CSV file has them.
    pub data: Vec<Table>,
    /// Charts, drawn one below the other.
    pub charts: Vec<Chart>,
    /// All results for the JSON file.
    pub results: serde_json::Value,
    /// The conditions that must hold.
    pub gates: Vec<Gate>,
    /// The number of finished runs, and of all runs. They differ if the experiment was interrupted.
    pub runs: (usize, usize),
}
