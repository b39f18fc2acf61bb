//! Compares membership libraries in the same scenario, on the same machine, in one run.
//!
//! ```text
//! cargo run --profile bench -p memberlist-bench -- cluster --nodes 50,200 --runs 3
//! cargo run --profile bench -p memberlist-bench -- cluster --nodes 50 --runs 50 --parts none
//! ```

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use memberlist::TransportKind;
use memberlist_bench::bare::Bare;
use memberlist_bench::cluster::Plan;
use memberlist_bench::cluster::programs::Library;
use memberlist_bench::cluster::report::Report;
use memberlist_bench::cluster::scenario::{Part, Scenario};
use memberlist_bench::ours::{Options, Ours, use_ca};
use memberlist_bench::page::{self, Page, Slice};
use memberlist_bench_fleet::serve;

/// Compares membership libraries
#[derive(Parser, Debug)]
struct Flags {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run clusters of each library through the same scenario, and print a table of the results
    Cluster(ClusterFlags),
    /// Measure how long it takes to write and read an encrypted gossip packet, compared with the
    /// crate `memberlist`
    Packets {
        /// Measurements of each library. They alternate
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
        rounds: u16,
    },
    /// Write docs/PERFORMANCE.md and its plot from the stored results, after measuring the slices
    /// that have none
    Page(PageFlags),
    /// Measure slices of docs/PERFORMANCE.md, and replace their results in bench/results. Needs
    /// root
    Measure {
        /// The slices
        #[arg(required = true)]
        slices: Vec<Slice>,
        #[command(flatten)]
        flags: PageFlags,
    },
    /// Build all programs that `measure` starts, so that no compiler runs between the slices
    Build,
    /// Simulate one cluster, and print the cost as JSON. `measure` starts this
    #[command(hide = true)]
    Simulate { members: usize, seconds: u64, seed: u64 },
    /// Run nodes of this library that read commands from standard input. `cluster` starts this
    #[command(hide = true)]
    Fleet {
        /// The transport
        library: Library,
        #[command(flatten)]
        options: Options,
        /// The certificate and the key of the CA, as PEM. Default: a new one
        #[arg(long, num_args = 2, allow_hyphen_values = true)]
        ca: Vec<String>,
    },
}

#[derive(Args, Debug)]
struct PageFlags {
    /// Try the measurements with tiny clusters. Only `lan`, `distance` and `calls` then run Go, and
    /// no slice runs al8n or kinship. All files go to target/performance-trial
    #[arg(long)]
    trial: bool,
}

impl PageFlags {
    fn page(&self) -> Page {
        if self.trial { Page::trial() } else { Page::published() }
    }
}

#[derive(Args, Debug)]
struct ClusterFlags {
    /// The libraries, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "net,quic,go,al8n,kinship")]
    only: Vec<Library>,
    /// The cluster sizes, separated by commas: 2 to 4000 nodes
    #[arg(long, value_delimiter = ',', default_value = "50,100,200,500,1000", value_parser = parse_nodes)]
    nodes: Vec<usize>,
    /// Runs of each library at each size
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    runs: u64,
    /// Whether nodes encrypt. They use AES-128-GCM, and kinship uses XChaCha20-Poly1305
    #[arg(long, value_enum, default_value_t = Secured::Plain)]
    secured: Secured,
    /// The parts after the mass join, separated by commas
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "idle,broadcast,kill,leave,restart"
    )]
    parts: Vec<PartFlag>,
    /// Seconds for the measurement of idle nodes
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    idle_s: u64,
    /// Seconds between the mass join and the next part
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(..=86_400))]
    settle_s: u64,
    /// Seconds after which a part counts as not completed
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    limit_s: u64,
    /// Simultaneous joins
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Milliseconds between the end of a join and the start of the next one, if the mass join would
    /// overload the host
    #[arg(long, default_value_t = 0)]
    join_pause_ms: u64,
    /// Bytes of the broadcast
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u16).range(1..=1024))]
    broadcast_bytes: u16,
    /// The seed of the first run, which selects the nodes that are killed and those that leave.
    /// Each further run uses the next one
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Nodes that are killed together. Default: one in a hundred, and at least one
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    killed: Option<u16>,
    /// Percent of all IP packets that are lost from the first kill on. Each program then runs in a
    /// network namespace of its own, which needs root, unshare, nsenter, ip and nft
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=90))]
    loss: u8,
    /// Processes over which the nodes of this library are spread, if one process may not open
    /// enough files. Needs `--parts none`
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    processes: u16,
    /// The setting `crash_window` of this library, in milliseconds. Default: the library's own
    #[arg(long)]
    crash_window_ms: Option<u64>,
    /// Write every figure of every run to this file
    #[arg(long)]
    json: Option<PathBuf>,
    /// Draw the medians to this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Secured {
    Plain,
    Encrypted,
    Both,
}

impl Secured {
    fn encrypted(self) -> Vec<bool> {
        match self {
            Self::Plain => vec![false],
            Self::Encrypted => vec![true],
            Self::Both => vec![false, true],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PartFlag {
    /// Only the mass join
    None,
    /// The CPU time, traffic and memory of idle nodes
    Idle,
    /// A broadcast to all nodes
    Broadcast,
    /// One in a hundred nodes, and at least one, ends without a leave message
    Kill,
    /// One in ten nodes leaves
    Leave,
    /// All nodes that are gone return
    Restart,
    /// A third of the nodes is cut off for 15 s. Needs root and the programs of `--loss`
    Partition,
}

impl PartFlag {
    fn part(self) -> Option<Part> {
        match self {
            Self::None => None,
            Self::Idle => Some(Part::Idle),
            Self::Broadcast => Some(Part::Broadcast),
            Self::Kill => Some(Part::Kill),
            Self::Leave => Some(Part::Leave),
            Self::Restart => Some(Part::Restart),
            Self::Partition => Some(Part::Partition),
        }
    }
}

fn parse_nodes(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(nodes @ 2..=4000) => Ok(nodes),
        _ => Err("between 2 and 4000 nodes".into()),
    }
}

fn main() -> ExitCode {
    match Flags::parse().command {
        Command::Cluster(flags) => ended(cluster(&flags)),
        Command::Packets { rounds } => ended(packets(rounds)),
        Command::Page(flags) => ended(flags.page().write()),
        Command::Measure { slices, flags } => ended(flags.page().measure(&slices)),
        Command::Build => ended(page::build_programs()),
        Command::Simulate { members, seconds, seed } => {
            ended(page::print_simulation(members, seconds, seed))
        }
        Command::Fleet { library, options, ca } => {
            if let [cert, key] = &ca[..]
                && let Err(error) = use_ca(cert, key)
            {
                return ended(Err(error));
            }
            match library {
                Library::Quic => serve(Ours::new(TransportKind::Quic, options)),
                Library::Tcp => serve(Ours::new(TransportKind::Tcp, options)),
                Library::Bare => serve(Bare::default()),
                _ => serve(Ours::new(TransportKind::Net, options)),
            }
        }
    }
}

fn ended(outcome: Result<(), String>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, the error cannot be reported.
            let _ = writeln!(std::io::stderr(), "error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn packets(rounds: u16) -> Result<(), String> {
    let table = memberlist_bench::packets::compare(rounds)?;
    write!(std::io::stdout(), "{table}").map_err(|error| error.to_string())
}

fn write_file(path: &Path, content: String) -> Result<(), String> {
    std::fs::write(path, content).map_err(|error| format!("{}: {error}", path.display()))
}

fn cluster(flags: &ClusterFlags) -> Result<(), String> {
    if flags.parts.len() > 1 && flags.parts.contains(&PartFlag::None) {
        return Err("--parts: none cannot be combined with other parts".into());
    }
    let parts = sorted(flags.parts.iter().filter_map(|part| part.part()));
    if parts.contains(&Part::Restart) && !parts.iter().any(|part| part.ends_nodes()) {
        return Err("--parts: restart needs kill or leave before it".into());
    }
    if flags.processes > 1 {
        let is_own = |library: &Library| !library.is_peer() && *library != Library::Bare;
        if !parts.is_empty() || !flags.only.iter().all(is_own) {
            return Err("--processes: needs --parts none, and --only with net, tcp or quic".into());
        }
        if flags.nodes.iter().any(|nodes| nodes / usize::from(flags.processes) < 2) {
            return Err("--processes: each process needs at least two nodes".into());
        }
    }
    let plan = Plan {
        libraries: sorted(flags.only.iter().copied()),
        nodes: sorted(flags.nodes.iter().copied()),
        encrypted: flags.secured.encrypted(),
        runs: flags.runs,
        seed: flags.seed,
        crash_window_ms: flags.crash_window_ms,
        scenario: Scenario {
            parts,
            in_flight: flags.in_flight.into(),
            join_pause_ms: flags.join_pause_ms,
            limit_s: flags.limit_s,
            settle_s: flags.settle_s,
            idle_s: flags.idle_s,
            broadcast_bytes: flags.broadcast_bytes.into(),
            killed: flags.killed.map(usize::from),
            loss_percent: flags.loss,
            processes: flags.processes.into(),
        },
    };
    let outputs = Outputs { json: flags.json.clone(), plot: flags.plot.clone() };
    outputs.check()?;
    let report = plan.run(|report| outputs.save(report))?;
    let saved = outputs.save(&report);
    // The tables are printed even if the report could not be saved, and the other way round.
    write!(std::io::stdout(), "{}", report.tables()).map_err(|error| error.to_string())?;
    saved
}

/// Returns the items in order, without duplicates.
fn sorted<T: Ord>(all: impl Iterator<Item = T>) -> Vec<T> {
    all.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// The files for a report.
struct Outputs {
    json: Option<PathBuf>,
    plot: Option<PathBuf>,
}

impl Outputs {
    /// Checks before the runs that the files can be written. Existing files keep their content
    /// until there are results.
    fn check(&self) -> Result<(), String> {
        if self.json.is_some() && self.json == self.plot {
            return Err("--json and --plot: the same file".into());
        }
        for path in self.json.iter().chain(&self.plot) {
            let opened = std::fs::OpenOptions::new().append(true).create(true).open(path);
            opened.map_err(|error| format!("{}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// Writes all results so far.
    fn save(&self, report: &Report) -> Result<(), String> {
        let json = self.json.as_ref().map_or(Ok(()), |path| {
            let json = serde_json::to_string_pretty(report).map_err(|error| error.to_string())?;
            write_file(path, json)
        });
        let plot = self.plot.as_ref().map_or(Ok(()), |path| write_file(path, report.plot()?));
        json.and(plot)
    }
}
