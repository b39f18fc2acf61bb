//! The arguments of the command line.

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand, ValueEnum};
use memberlist_protocol::WireFormat;
use memberlist_simulator::experiment::{
    convergence, dissemination, gray, lifeguard, outages, swim, zones,
};
use memberlist_simulator::explore::Scenario;
use memberlist_simulator::parallel::default_jobs;
use memberlist_simulator::report::Files;

use crate::show::complain;

/// The exit status for invalid arguments, which is also that of clap.
pub(crate) const BAD_ARGUMENTS: u8 = 2;

/// The maximum size of a simulated cluster. Memory holds the table of every member.
const MAX_NODES: i64 = 20_000;

/// Simulates clusters of thousands of members in virtual time: fault search, and experiments of
/// papers
#[derive(Parser, Debug)]
#[command(name = "simulator", version)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Search for faults with random scenarios, one for each seed
    Explore(ExploreArgs),
    /// Measure false positives, load and latency with the parts of Lifeguard on and off
    Lifeguard {
        /// The extent of the experiment
        #[arg(long, value_enum, default_value_t = Grid::Full)]
        grid: Grid,
        /// The suspicion timeouts: alpha 5 and beta 6 (paper), or 4 and 6 (Go)
        #[arg(long, value_enum, default_value_t = TuningArg::Both)]
        tuning: TuningArg,
        /// The time that a slow member needs for each packet of its backlog
        #[arg(long, value_name = "MICROSECONDS", default_value_t = 0)]
        service_time: u64,
        /// The number of runs of each combination, instead of that of the grid
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
        runs: Option<u16>,
        /// Disable eager gossip, view digests, delta sync, crash detection and ring probes
        #[arg(long)]
        ticks_only: bool,
        /// Detect crashes by closed streams, too. The paper measures how soon probes find them
        #[arg(long, conflicts_with_all = ["ticks_only", "check"])]
        crash_detection: bool,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure the time to the first probe of a crashed member, load, and the spread of an update
    Swim {
        /// The extent of the experiment
        #[arg(long, value_enum, default_value_t = Grid::Full)]
        grid: Grid,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure the time until all members have one update, and until a mass join is complete
    Convergence {
        /// The extent of the experiment
        #[arg(long, value_enum, default_value_t = Grid::Full)]
        grid: Grid,
        /// A cluster size, instead of those of the grid; repeatable
        #[arg(long, value_parser = nodes)]
        nodes: Vec<usize>,
        /// A share of lost packets from 0 to 1, instead of those of the grid; repeatable
        #[arg(long, value_parser = loss, allow_negative_numbers = true)]
        loss: Vec<f64>,
        /// The number of runs for each size, with --nodes
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
        runs: u16,
        /// Disable eager gossip, view digests, delta sync, crash detection and ring probes
        #[arg(long)]
        ticks_only: bool,
        /// Use a network whose packets need connections
        #[arg(long)]
        connections: bool,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure the effect and cost of eager gossip, view digests and delta sync
    Dissemination {
        /// The parts to run; all by default
        #[arg(value_enum)]
        parts: Vec<PartArg>,
        /// The extent of the experiment
        #[arg(long, value_enum, default_value_t = Grid::Full)]
        grid: Grid,
        /// Run only the mass joins of this size from the grid; repeatable
        #[arg(long, value_name = "N", value_parser = nodes, allow_negative_numbers = true)]
        nodes: Vec<usize>,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure the traffic between zones, and the effect of cut links between them
    Zones {
        /// The parts to run; all by default
        #[arg(value_enum)]
        parts: Vec<ZonePart>,
        /// The number of runs of each case
        #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
        runs: u16,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure wrong deaths and detection times in outages, partitions and losses of hosts
    Outages {
        /// The extent of the experiment
        #[arg(long, value_enum, default_value_t = Grid::Full)]
        grid: Grid,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure wrong suspicions and detection times on slow, lossy, flapping and half-blocked
    /// networks
    Gray {
        /// The parts to run; all by default
        #[arg(value_enum)]
        parts: Vec<GrayPart>,
        /// The number of runs of each case
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
        runs: u16,
        #[command(flatten)]
        shared: Shared,
    },
    /// Measure the wall time and memory of a simulated cluster
    Scale {
        /// The number of members
        #[arg(long, default_value_t = 1000, value_parser = nodes, allow_negative_numbers = true)]
        nodes: usize,
        /// The virtual seconds to simulate, in a cluster whose members already agree
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
        seconds: u64,
        /// Simulate a mass join through one seed instead, until all members list each other
        #[arg(long, conflicts_with = "seconds")]
        mass_join: bool,
        #[command(flatten)]
        shared: Shared,
    },
}

impl Command {
    fn has_plots(&self) -> bool {
        !matches!(
            self,
            Self::Explore(_)
                | Self::Scale { .. }
                | Self::Dissemination { .. }
                | Self::Zones { .. }
                | Self::Outages { .. }
                | Self::Gray { .. }
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(crate) enum GrayPart {
    /// A crash on a slow network, and during churn
    Crashes,
    /// Members without UDP
    Blocked,
    /// Packet loss at all members, and at one
    Loss,
    /// Members that are marked as not steady
    Steady,
    /// Packet loss and a join among 1,000 members
    Large,
}

impl GrayPart {
    pub(crate) fn part(self) -> gray::Part {
        match self {
            Self::Crashes => gray::Part::Crashes,
            Self::Blocked => gray::Part::Blocked,
            Self::Loss => gray::Part::Loss,
            Self::Steady => gray::Part::Steady,
            Self::Large => gray::Part::Large,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(crate) enum Wire {
    Native,
    Hashicorp,
    Mixed,
}

impl Wire {
    pub(crate) fn format(self) -> WireFormat {
        match self {
            Self::Native => WireFormat::Native,
            Self::Hashicorp => WireFormat::Hashicorp,
            Self::Mixed => WireFormat::Mixed,
        }
    }

    /// Returns the flag for this format with a leading space.
    pub(crate) fn flag(self) -> &'static str {
        match self {
            Self::Native => " --wire native",
            Self::Hashicorp => " --wire hashicorp",
            Self::Mixed => " --wire mixed",
        }
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct ExploreArgs {
    /// The range of seeds without its end, such as 0..1000
    #[arg(long, value_name = "A..B", value_parser = seeds)]
    pub(crate) seeds: Range<u64>,
    /// Use this wire format in every run; in a mixed cluster, half of the processes read Go's
    /// format only
    #[arg(long, value_enum)]
    pub(crate) wire: Option<Wire>,
    /// Disable eager gossip, view digests, delta sync, crash detection and ring probes
    #[arg(long)]
    pub(crate) ticks_only: bool,
    /// Use a network whose packets need connections in every run
    #[arg(long)]
    pub(crate) connections: bool,
    /// Let the processes name their zones in every run
    #[arg(long)]
    pub(crate) zones: bool,
    /// Let the processes write member state in every run
    #[arg(long)]
    pub(crate) member_state: bool,
    /// Print all events of each seed; writes no files
    #[arg(long, conflicts_with_all = ["json", "csv", "markdown", "svg"])]
    pub(crate) trace: bool,
    #[command(flatten)]
    pub(crate) shared: Shared,
}

impl ExploreArgs {
    /// Returns the scenario of a seed, with these flags.
    pub(crate) fn scenario(&self, seed: u64) -> Scenario {
        let mut scenario = Scenario::new(seed).ticking(self.ticks_only);
        scenario.wire = self.wire.map_or(scenario.wire, Wire::format);
        scenario.connections |= self.connections;
        scenario.zones |= self.zones;
        scenario.member_state |= self.member_state;
        if self.member_state && self.wire.is_none() && scenario.wire == WireFormat::Hashicorp {
            // Go's format has no member state.
            scenario.wire = WireFormat::Native;
        }
        scenario
    }

    /// Returns the flags that reproduce these scenarios, each with a leading space.
    pub(crate) fn flags(&self) -> String {
        let ticks_only = if self.ticks_only { " --ticks-only" } else { "" };
        let connections = if self.connections { " --connections" } else { "" };
        let zones = if self.zones { " --zones" } else { "" };
        let state = if self.member_state { " --member-state" } else { "" };
        format!("{}{ticks_only}{connections}{zones}{state}", self.wire.map_or("", Wire::flag))
    }
}

/// The arguments of all commands.
#[derive(clap::Args, Debug)]
pub(crate) struct Shared {
    /// The number of parallel runs; one for each core by default
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// The random seed (`explore` uses --seeds instead)
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Fail if a figure is outside its limits
    #[arg(long)]
    check: bool,
    /// Write all results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the cells of all tables to this file as CSV, one on each line
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
    /// Write the tables to this file as Markdown
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// Draw the plots to this file; only for lifeguard, swim and convergence
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

impl Shared {
    pub(crate) fn jobs(&self) -> usize {
        self.jobs.map_or_else(default_jobs, usize::from)
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn check(&self) -> bool {
        self.check
    }

    pub(crate) fn files(&self) -> Files {
        Files {
            json: self.json.clone(),
            csv: self.csv.clone(),
            markdown: self.markdown.clone(),
            svg: self.svg.clone(),
        }
    }
}

#[derive(Clone, Copy, ValueEnum, Debug)]
pub(crate) enum Grid {
    /// All sizes and runs: minutes to hours
    Full,
    /// A quick check: a minute or a few
    Small,
}

impl Grid {
    pub(crate) fn lifeguard(self) -> lifeguard::Grid {
        match self {
            Self::Full => lifeguard::Grid::full(),
            Self::Small => lifeguard::Grid::small(),
        }
    }

    pub(crate) fn outages(self) -> outages::Grid {
        match self {
            Self::Full => outages::Grid::FULL,
            Self::Small => outages::Grid::SMALL,
        }
    }

    pub(crate) fn swim(self) -> swim::Sizes {
        match self {
            Self::Full => swim::Sizes::full(),
            Self::Small => swim::Sizes::small(),
        }
    }

    pub(crate) fn dissemination(self) -> dissemination::Grid {
        match self {
            Self::Full => dissemination::Grid::Full,
            Self::Small => dissemination::Grid::Small,
        }
    }

    pub(crate) fn convergence(
        self,
        nodes: &[usize],
        losses: &[f64],
        runs: u16,
    ) -> convergence::Sizes {
        let mut sizes = match self {
            Self::Full => convergence::Sizes::full(),
            Self::Small => convergence::Sizes::small(),
        };
        if !nodes.is_empty() {
            sizes.updates = nodes.iter().map(|&nodes| (nodes, usize::from(runs))).collect();
            sizes.joins = sizes.updates.clone();
        }
        if !losses.is_empty() {
            sizes.losses = losses.to_vec();
        }
        sizes
    }
}

#[derive(Clone, Copy, ValueEnum, Debug)]
pub(crate) enum PartArg {
    /// The spread of one update
    Update,
    /// A hundred updates a second
    Load,
    /// A mass join through one seed
    Joins,
    /// Two halves that have declared each other dead, and one isolated member
    Partition,
    /// The traffic of an idle cluster
    Steady,
    /// The traffic of one sync
    Sync,
}

impl PartArg {
    pub(crate) fn part(self) -> dissemination::Part {
        match self {
            Self::Update => dissemination::Part::Update,
            Self::Load => dissemination::Part::Load,
            Self::Joins => dissemination::Part::Joins,
            Self::Partition => dissemination::Part::Partition,
            Self::Steady => dissemination::Part::Steady,
            Self::Sync => dissemination::Part::Sync,
        }
    }
}

#[derive(Clone, Copy, ValueEnum, Debug)]
pub(crate) enum ZonePart {
    /// Traffic between zones, and the spread of updates and broadcasts
    Load,
    /// Zones that cannot reach each other for a while
    Cuts,
    /// Settings for clusters across regions
    Wan,
}

impl ZonePart {
    pub(crate) fn part(self) -> zones::Part {
        match self {
            Self::Load => zones::Part::Load,
            Self::Cuts => zones::Part::Cuts,
            Self::Wan => zones::Part::Wan,
        }
    }
}

#[derive(Clone, Copy, ValueEnum, Debug)]
pub(crate) enum TuningArg {
    Paper,
    Go,
    Both,
}

impl Args {
    /// Parses the command line. An error is printed in one line.
    pub(crate) fn from_command_line() -> Result<Self, ExitCode> {
        let args = Self::try_parse().map_err(|error| {
            if !error.use_stderr() {
                // Help and version. A closed standard output is no error.
                let _ = error.print();
                return ExitCode::SUCCESS;
            }
            if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
                complain("no command given; --help lists them");
                return ExitCode::from(BAD_ARGUMENTS);
            }
            let text = error.to_string();
            let lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
            let line = lines.collect::<Vec<_>>().join(" ");
            complain(line.trim_start_matches("error: "));
            ExitCode::from(BAD_ARGUMENTS)
        })?;
        if args.shared().svg.is_some() && !args.command.has_plots() {
            complain("this command has nothing to plot; omit --svg");
            return Err(ExitCode::from(BAD_ARGUMENTS));
        }
        Ok(args)
    }

    pub(crate) fn shared(&self) -> &Shared {
        match &self.command {
            Command::Explore(ExploreArgs { shared, .. })
            | Command::Lifeguard { shared, .. }
            | Command::Swim { shared, .. }
            | Command::Convergence { shared, .. }
            | Command::Dissemination { shared, .. }
            | Command::Outages { shared, .. }
            | Command::Gray { shared, .. }
            | Command::Zones { shared, .. }
            | Command::Scale { shared, .. } => shared,
        }
    }
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("must have the form A..B, such as 0..1000")?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number"));
    let (from, to) = (number(from)?, number(to)?);
    if from >= to {
        return Err("the first seed must be less than the second".to_owned());
    }
    if to - from > 100_000_000 {
        return Err("the range exceeds 100,000,000 seeds".to_owned());
    }
    Ok(from..to)
}

fn loss(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(loss) if (0.0..=1.0).contains(&loss) => Ok(loss),
        _ => Err("must be from 0 to 1".to_owned()),
    }
}

fn nodes(text: &str) -> Result<usize, String> {
    match text.parse::<i64>() {
        Ok(nodes @ 1..=MAX_NODES) => Ok(nodes as usize),
        _ => Err(format!("must be from 1 to {MAX_NODES}")),
    }
}
