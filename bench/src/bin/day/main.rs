//! An ordinary day of six nodes on sockets, in the benchmark's emulated WAN. `.ci/full day` runs
//! this program.
//!
//! The nodes call each other, restart, rotate keys, and replace their certificates. Neither the
//! applications nor the log may notice any of that. Each setup has its own process and network
//! namespace, so all setups run at the same time.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line program")]

mod application;
mod certificates;
mod incidents;
mod operator;
mod setup;

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use clap::{Parser, ValueEnum};
use memberlist_bench::cluster::loss::in_own_network;
use memberlist_bench::cluster::network::start_wan;
use memberlist_bench::cluster::programs::Programs;
use memberlist_bench::cluster::worker::Worker;

use self::setup::Setup;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Runs an ordinary day in an emulated WAN, and fails after any incident. Needs root and `ip`.
#[derive(Parser)]
struct Arguments {
    /// Default: all
    setups: Vec<Setup>,
    /// Runs the nodes of this setup, in the network that the parent process prepares
    #[arg(long, hide = true)]
    nodes: Option<Setup>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.nodes {
        Some(setup) => run_nodes(setup),
        None if arguments.setups.is_empty() => run_setups(Setup::value_variants()),
        None => run_setups(&arguments.setups),
    };

    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_setups(setups: &[Setup]) -> Result<(), Failure> {
    let relay = Programs::of_this_workspace().relay()?;
    let mut running = Vec::new();
    for setup in setups {
        running.push(start_in_wan(*setup, &relay)?);
    }

    let mut failed = 0;
    for (mut nodes, _relay) in running {
        if !nodes.wait()?.success() {
            failed += 1;
        }
    }
    if failed > 0 {
        return Err(format!("{failed} of {} setups have failed", setups.len()).into());
    }
    Ok(())
}

/// Returns the process of the nodes, and the relay of their WAN.
fn start_in_wan(setup: Setup, relay: &Path) -> Result<(Child, Worker), Failure> {
    let (program, arguments) =
        in_own_network(&std::env::current_exe()?, &[format!("--nodes={setup}")]);
    let mut command = Command::new(program);
    let mut nodes = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;

    // The first line shows that the namespace exists. The end of the input then starts the day.
    let output = nodes.stdout.take().ok_or("the process has no output")?;
    BufReader::new(output).read_line(&mut String::new())?;
    let relay = start_wan(nodes.id(), relay)?;
    drop(nodes.stdin.take());
    Ok((nodes, relay))
}

#[tokio::main(worker_threads = 2)]
async fn run_nodes(setup: Setup) -> Result<(), Failure> {
    println!("waiting for the WAN");
    io::read_to_string(io::stdin())?;

    let incidents = incidents::Incidents::of_this_process(setup);
    let calls = operator::run_day(setup, &incidents).await?;

    let summary = format!("{setup}: {calls} calls, {} incidents", incidents.count());
    if calls == 0 || incidents.count() > 0 {
        return Err(summary.into());
    }
    eprintln!("{summary}");
    Ok(())
}
