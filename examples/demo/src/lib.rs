//! The life of a cluster in one process, with real nodes over loopback sockets.
//!
//! The nodes form a cluster, and spread a message and a change of meta. One node fails and returns,
//! another one leaves, and all shut down. Each step waits for its result and prints the time. If
//! the result does not come, the run fails. It also fails if a healthy node was declared dead.
//!
//! | flag | effect |
//! |---|---|
//! | `--encrypt` | The nodes encrypt, and replace the key while they exchange messages. |
//! | `--wire hashicorp` | The nodes use the format of HashiCorp's Go memberlist. |
//! | `--wire mixed` | The nodes accept both formats. |
//! | `--transport quic` | The nodes use QUIC. Each has a certificate for its name, from a new CA. With `--encrypt`, the key replaces the certificates. |
//! | `--transport tcp` | The nodes use TCP with TLS, with such certificates. |
//!
//! During a rotation of the key, no message may be lost, and no node suspected. Go's format has no
//! messages to change keys, so with `--wire` the key is replaced on each node separately.
//!
//! ```text
//! cargo run -p memberlist-demo
//! cargo run -p memberlist-demo -- --encrypt --label blue
//! cargo run --release -p memberlist-demo -- --nodes 100 --preset lan
//! cargo run -p memberlist-demo --features quic -- --transport quic
//! cargo run -p memberlist-demo --features tcp -- --transport tcp
//! ```

mod cluster;
mod display;
mod network;
mod rotate;
mod steps;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use memberlist::TransportKind;
use serde::Serialize;

/// Runs a cluster in one process: joins, messages, a failure, a return and a leave.
#[derive(Parser, Debug)]
struct Flags {
    /// The number of nodes, at least 3.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=1000))]
    nodes: u16,
    /// The timing of the protocol.
    #[arg(long, value_enum, default_value_t = Preset::Local)]
    preset: Preset,
    /// The transport: net (UDP and TCP), quic, or tcp (with TLS). The last two need the cargo
    /// feature of their name.
    #[arg(long, default_value_t)]
    transport: TransportKind,
    /// The format on the wire.
    #[arg(long, value_enum, default_value_t = Wire::Native)]
    wire: Wire,
    /// Encrypt with a key of the cluster, and replace the key while the nodes exchange messages.
    #[arg(long)]
    encrypt: bool,
    /// The name of the cluster.
    #[arg(long, value_name = "TEXT", default_value = "")]
    label: String,
    /// Do not compress.
    #[arg(long)]
    no_compress: bool,
    /// Print one JSON object instead of a report.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
enum Wire {
    /// This library's own.
    #[default]
    Native,
    /// HashiCorp memberlist's.
    Hashicorp,
    /// Both. Each peer gets the format that it uses.
    Mixed,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Preset {
    /// For nodes on one machine.
    Local,
    /// For one data centre.
    Lan,
    /// For several regions.
    Wan,
}

/// The results of the demo. Times are in seconds, and missing if the step was not reached.
#[derive(Debug, Default, Serialize)]
struct Summary {
    nodes: u16,
    transport: &'static str,
    wire: Wire,
    /// From the first join until all nodes know each other.
    converge_s: Option<f64>,
    /// From a broadcast until every other node has it.
    broadcast_s: Option<f64>,
    /// From a change of meta until every node knows it.
    meta_s: Option<f64>,
    /// The replacement of the key, with `--encrypt`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rotation: Option<rotate::Rotation>,
    /// From the end of a node until another node suspects it or declares it dead.
    suspect_s: Option<f64>,
    /// From the end of that node until another one declares it dead.
    detect_first_s: Option<f64>,
    /// From the end of that node until all others know that it is dead.
    detect_all_s: Option<f64>,
    /// From the restart of that node until all others know that it is alive.
    rejoin_s: Option<f64>,
    /// From the leave message of a node until all others know that it has left.
    leave_s: Option<f64>,
    /// The shutdown of all nodes.
    shutdown_s: Option<f64>,
    /// How often a healthy node was declared dead.
    false_deaths: usize,
    ok: bool,
}

/// Runs the demo: reads the command line, and returns the exit status.
#[tokio::main]
pub async fn main() -> ExitCode {
    let flags = Flags::parse();
    let display = display::Display::new(flags.json);
    // All nodes share one process, so they soon need more file descriptors than the usual soft
    // limit allows.
    if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
        display.note(&format!("could not raise the file descriptor limit: {error}"));
    }
    let Flags { nodes, transport, wire, .. } = flags;
    let mut summary = Summary { nodes, transport: transport.as_str(), wire, ..Summary::default() };
    let outcome = steps::run(&flags, &display, &mut summary).await;
    summary.ok = outcome.is_ok() && summary.false_deaths == 0;
    if let Err(error) = outcome {
        display.failed(&error.to_string());
    }
    display.finish(&summary);
    if summary.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
