//! The simulator's experiment `scale`. Each run has its own process, because the experiment reads
//! the process's memory.

use std::process::Command;

use memberlist_simulator::experiment::Effort;
use memberlist_simulator::experiment::scale::{self, Task};
use memberlist_simulator::parallel::Stop;
use serde::Deserialize;

use super::output_of;
use crate::page::figure::{Column, Figure};
use crate::page::log;
use crate::page::results::Results;
use crate::page::settings::RUNS;

/// The fields of [`scale::Cost`] that the page uses.
#[derive(Debug, Deserialize)]
struct Cost {
    setup_seconds: f64,
    run_seconds: f64,
    node_seconds_per_second: f64,
    peak_mib: f64,
}

/// Simulates a cluster whose members already agree, and prints the cost as JSON.
///
/// # Errors
/// Fails if standard output is closed.
pub fn print_simulation(members: usize, seconds: u64, seed: u64) -> Result<(), String> {
    let mut effort = Effort { jobs: 1, seed, stop: Stop::default(), progress: &mut |_, _| {} };
    let cost = scale::run(Task::Steady { seconds }, members, &mut effort);
    serde_json::to_writer(std::io::stdout(), &cost).map_err(|error| error.to_string())
}

pub(super) fn measure(results: &mut Results) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    for members in results.settings.simulated_members.clone() {
        for seed in 1..=RUNS {
            let args =
                [members as u64, results.settings.simulated_s, seed].map(|it| it.to_string());
            let output = output_of(Command::new(&program).arg("simulate").args(args))?;
            let cost: Cost =
                serde_json::from_str(&output).map_err(|error| format!("{error}: {output}"))?;
            log(&format!("{members} members: {cost:.1?}"));
            let peak_bytes = cost.peak_mib * 1024.0 * 1024.0;
            let values = [
                (Figure::SimulatedCpu, Some(100.0 / cost.node_seconds_per_second)),
                (Figure::SimulatedMemory, Some(peak_bytes / members as f64)),
                (Figure::SimulationTime, Some(cost.setup_seconds + cost.run_seconds)),
                (Figure::SimulationMemory, Some(peak_bytes)),
            ];
            results.add(Column::Ours, Some(members), values);
        }
    }
    Ok(())
}
