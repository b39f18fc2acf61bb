//! Compares member state with the crate `chitchat` on real sockets, and prints a Markdown table.
//!
//! Each cluster runs in a child process, which has a network namespace of its own.

mod chitchat_node;
mod cluster;
mod network;
mod node;
mod our_node;
mod report;
mod run;
mod scenario;

use std::alloc::System;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use report::Report;
use run::{Library, Part, Run, Timing};

#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The keys of a member. Each has 100 bytes with its value.
const KEYS: usize = 200;
/// The factor by which the part `scale` enlarges the state.
const SCALE_FACTOR: usize = 10;
/// The largest cluster for the part `scale`. 200 members would store 8 GB.
const SCALE_MAX_MEMBERS: usize = 20;
/// The clusters of this library for each size of state in the part `scale`. chitchat gets one,
/// since no target uses it.
const SCALE_RUNS: usize = 3;

/// Compares member state with the crate chitchat. Needs Linux, root, `ip` and `nft`.
#[derive(Debug, Parser)]
struct Arguments {
    /// The sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "20,200")]
    #[arg(value_parser = value_parser!(u16).range(2..=400))]
    members: Vec<u16>,
    /// The libraries to measure. Default: all.
    #[arg(long, value_delimiter = ',', hide_default_value = true)]
    #[arg(default_values_t = Library::value_variants().to_vec())]
    libraries: Vec<Library>,
    /// The parts to measure. Default: all.
    #[arg(long, value_delimiter = ',', hide_default_value = true)]
    #[arg(default_values_t = Part::value_variants().to_vec())]
    parts: Vec<Part>,
    #[command(flatten)]
    timing: Timing,
    /// Exit with status 1 if this library misses a target.
    #[arg(long)]
    check: bool,
    /// The run of a child process, as JSON. `bench/src/page/measure/state.rs` passes it too, and
    /// reads the outcome.
    #[arg(long, hide = true)]
    run: Option<String>,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(run) = &arguments.run {
        let outcome = scenario::measure(serde_json::from_str(run)?)?;
        println!("{}", serde_json::to_string(&outcome)?);
        return Ok(ExitCode::SUCCESS);
    }
    let mut all_met = true;
    for &members in &arguments.members {
        let report = compare(&arguments, members.into())?;
        println!("{report}");
        all_met &= report.meets_targets();
    }
    Ok(if arguments.check && !all_met { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Measures all libraries at one size of the cluster.
fn compare(arguments: &Arguments, members: usize) -> Result<Report> {
    let mut parts = arguments.parts.clone();
    parts.retain(|&part| part != Part::Scale || members <= SCALE_MAX_MEMBERS);
    let mut report = Report::new(members, &arguments.libraries, &parts);
    let has_scale = parts.contains(&Part::Scale);
    parts.retain(|&part| part != Part::Scale);

    for &library in &arguments.libraries {
        let run = |keys, parts| Run { library, members, keys, parts, timing: arguments.timing };
        if !parts.is_empty() {
            report.add(library, run(KEYS, parts.clone()).start()?.finish()?);
        }
        if has_scale {
            let runs = if library == Library::Net { SCALE_RUNS } else { 1 };
            for keys in [KEYS, KEYS * SCALE_FACTOR].repeat(runs) {
                report.add(library, run(keys, vec![Part::Scale]).start()?.finish()?);
            }
        }
    }
    Ok(report)
}
