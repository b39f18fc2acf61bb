//! The results, as tables, as a plot and as JSON.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::process::Command as Process;

use memberlist_bench_fleet::table::Unit::{
    self, Bytes, BytesPerSecond, Count, PerSecond, PercentOfCore, Seconds,
};
use memberlist_bench_fleet::table::{Spread, Table, quantity, with_range};
use serde::{Deserialize, Serialize};

use super::Plan;
use super::programs::Library;
use super::scenario::{Detection, Idle, Part, Run, Step};
use super::worker::Traffic;
use crate::plot::{self, Plot};

/// All results of a comparison.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The requested comparison.
    pub plan: Plan,
    /// The machine.
    pub machine: Machine,
    /// The versions of the libraries.
    pub versions: BTreeMap<Library, String>,
    /// The libraries that could not be built, and the reasons.
    pub absent: BTreeMap<Library, String>,
    /// The traffic of other programs on the loopback device before the first run.
    pub others: Traffic,
    /// The results by size and library.
    pub cases: Vec<Case>,
}

/// All runs of a library at one size.
#[derive(Debug, Serialize)]
pub struct Case {
    /// The library.
    pub library: Library,
    /// The number of nodes, which share one process.
    pub nodes: usize,
    /// Whether the nodes encrypt.
    pub encrypted: bool,
    /// The runs in order.
    pub runs: Vec<Run>,
}

/// The machine of a comparison. Unknown fields are empty.
#[derive(Debug, Serialize, Deserialize)]
pub struct Machine {
    /// The name of the CPU.
    pub processor: String,
    /// Cores that this process may use.
    pub cores: usize,
    /// The kernel.
    pub kernel: String,
    /// The congestion control of the kernel's TCP.
    #[serde(default)]
    pub congestion_control: String,
    /// The commit of this workspace, with a mark if it was changed.
    pub commit: String,
    /// The compiler.
    pub rustc: String,
    /// The compiler of Go.
    pub go: String,
}

impl Machine {
    /// Describes this machine.
    pub fn here() -> Self {
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let name = cpuinfo.lines().find(|line| line.starts_with("model name"));
        let name = name.and_then(|line| line.split(": ").nth(1)).unwrap_or_default();
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let congestion_control =
            std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control");
        Self {
            processor: name.into(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            kernel: kernel.trim().into(),
            congestion_control: congestion_control.unwrap_or_default().trim().into(),
            commit: commit(),
            rustc: output_of(Process::new("rustc").arg("--version")),
            go: output_of(Process::new("go").arg("version")),
        }
    }
}

/// Returns the checkout's commit, with a mark if files have changed. The results and pages of
/// benchmarks do not count.
fn commit() -> String {
    let git = |args: &[&str]| output_of(Process::new("git").args(args));
    let changed = git(&["diff", "--name-only", "HEAD", "--", ":/", ":!/bench/results", ":!/docs"]);
    git(&["describe", "--always"]) + if changed.is_empty() { "" } else { "-dirty" }
}

fn output_of(program: &mut Process) -> String {
    let output = program.current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_default()
}

/// Returns the figures of a run. `None` marks a figure that was requested and not reached.
type Figures = fn(&Run) -> Vec<Option<f64>>;

/// A row of the table. It shows the median of a figure of all runs. Less is better.
struct Row {
    what: &'static str,
    unit: Unit,
    of: Figures,
    is_plotted: bool,
}

const ROWS: &[Row] = &[
    plotted("mass join", Seconds, |run| joined(run, run.join.and_then(|step| step.took_s))),
    row("mass join: CPU time", Seconds, |run| joined(run, run.join_processor_s)),
    plotted("mass join: memory of a node", Bytes, |run| joined(run, run.node_bytes_joined)),
    plotted("idle: CPU time of a node", PercentOfCore, |run| idle(run, |it| it.processor_percent)),
    row("idle: datagrams of a node", PerSecond, |run| idle(run, |it| it.datagrams_per_s)),
    row("idle: bytes of a node", BytesPerSecond, |run| idle(run, |it| it.bytes_per_s)),
    plotted("idle: memory of a node", Bytes, |run| idle(run, |it| it.node_bytes)),
    plotted("broadcast to all", Seconds, |run| step(run, Part::Broadcast, run.broadcast)),
    row("killed: first detection", Seconds, |run| killed(run, |kill| &kill.first_s)),
    plotted("killed: last detection", Seconds, |run| killed(run, |kill| &kill.last_s)),
    row("10 % leave", Seconds, |run| step(run, Part::Leave, run.leave)),
    row("all that are gone return", Seconds, |run| step(run, Part::Restart, run.restart)),
    row("partition: victims", Count, |run| {
        of_part(run, Part::Partition, run.victims.map(|victims| vec![Some(victims as f64)]))
    }),
    row("partition: views agree", Seconds, |run| step(run, Part::Partition, run.partition)),
];

const fn row(what: &'static str, unit: Unit, of: Figures) -> Row {
    Row { what, unit, of, is_plotted: false }
}

const fn plotted(what: &'static str, unit: Unit, of: Figures) -> Row {
    Row { what, unit, of, is_plotted: true }
}

impl Row {
    /// Summarises the runs of a case. Returns `None` if the figure was not requested.
    fn spread(&self, case: &Case) -> Option<Spread> {
        let figures: Vec<_> = case.runs.iter().flat_map(self.of).collect();
        if figures.is_empty() { None } else { Some(Spread::of(&figures)) }
    }
}

/// Returns a figure of the mass join, which every run has. It is `None` if the views were never
/// complete.
fn joined(run: &Run, figure: Option<f64>) -> Vec<Option<f64>> {
    let is_complete = run.join.is_some_and(|step| step.took_s.is_some());
    vec![figure.filter(|_| is_complete)]
}

/// Returns the figures of a part. They are `None` if the part was not reached, and missing if it
/// was not requested.
fn of_part(run: &Run, part: Part, found: Option<Vec<Option<f64>>>) -> Vec<Option<f64>> {
    match found {
        Some(figures) => figures,
        None if run.not_reached.contains(&part) => vec![None],
        None => Vec::new(),
    }
}

fn idle(run: &Run, of: fn(&Idle) -> f64) -> Vec<Option<f64>> {
    of_part(run, Part::Idle, run.idle.map(|idle| vec![Some(of(&idle))]))
}

fn step(run: &Run, part: Part, found: Option<Step>) -> Vec<Option<f64>> {
    of_part(run, part, found.map(|step| vec![step.took_s]))
}

fn killed(run: &Run, of: fn(&Detection) -> &Vec<Option<f64>>) -> Vec<Option<f64>> {
    of_part(run, Part::Kill, run.kill.as_ref().map(|kill| of(kill).clone()))
}

impl Report {
    /// Returns the tables in Markdown: one for each size, with a column for each library. The
    /// versions follow.
    pub fn tables(&self) -> String {
        let mut text = self.figures();
        for (library, version) in &self.versions {
            let _ = writeln!(text, "{library}: {version}");
        }
        text
    }

    /// Returns the tables without the versions.
    pub fn figures(&self) -> String {
        let mut text = String::new();
        for (library, why) in &self.absent {
            let _ = writeln!(text, "{library}: NOT MEASURED, {why}");
        }
        if self.others.datagrams_per_s >= 1.0 {
            let Traffic { datagrams_per_s, bytes_per_s } = self.others;
            let _ = writeln!(
                text,
                "other programs sent {datagrams_per_s:.0} datagrams and {bytes_per_s:.0} bytes a second before \
                 the first run; the traffic in the tables is too high by about that"
            );
        }
        let same_size = |a: &Case, b: &Case| (a.nodes, a.encrypted) == (b.nodes, b.encrypted);
        for of_size in self.cases.chunk_by(same_size) {
            if let Some(case) = of_size.first() {
                let _ = writeln!(text, "\n{} nodes, {}\n", case.nodes, secured(case.encrypted));
                let _ = writeln!(text, "{:#}\n", table(of_size));
            }
        }
        text
    }

    /// Draws the medians by the number of nodes, in SVG.
    ///
    /// # Errors
    /// Fails if the image cannot be drawn.
    pub fn plot(&self) -> Result<String, String> {
        let mut plots = Vec::new();
        for &encrypted in &self.plan.encrypted {
            let rows = ROWS.iter().filter(|row| row.is_plotted);
            plots.extend(rows.map(|row| self.plot_of(row, encrypted)));
        }
        plot::draw(&plots)
    }

    fn plot_of(&self, row: &Row, encrypted: bool) -> Plot {
        let line = |library: &Library| {
            let is_own = |case: &&Case| case.library == *library && case.encrypted == encrypted;
            let point = |case: &Case| Some((case.nodes, row.spread(case)?));
            (library.to_string(), self.cases.iter().filter(is_own).filter_map(point).collect())
        };
        let (unit, divisor) = match row.unit {
            Bytes => ("kB", 1e3),
            PercentOfCore => ("% of a core", 1.0),
            _ => ("seconds", 1.0),
        };
        let measured = self.plan.libraries.iter().filter(|it| !self.absent.contains_key(it));
        let title = format!("{}, {}", row.what, secured(encrypted));
        Plot { title, unit, divisor, lines: measured.map(line).collect() }
    }
}

fn secured(encrypted: bool) -> &'static str {
    if encrypted { "encrypted" } else { "plain" }
}

/// Returns the table of one size. A cell has the median and the range of the runs.
fn table(cases: &[Case]) -> Table {
    let mut columns: Vec<_> = cases.iter().map(|case| case.library.to_string()).collect();
    let has_peers = cases.iter().any(|case| case.library.is_peer());
    let has_ratio = has_peers && cases.iter().any(|case| case.library == Library::Net);
    if has_ratio {
        columns.push("net : best peer".into());
    }
    let mut table = Table::new(columns);

    for row in ROWS {
        if cases.iter().all(|case| row.spread(case).is_none()) {
            continue;
        }
        let cell = |case| row.spread(case).map_or("-".into(), |it| with_range(row.unit, it));
        let mut cells: Vec<_> = cases.iter().map(cell).collect();
        if has_ratio {
            cells.push(ratio(row, cases).map_or("-".into(), |ratio| format!("{ratio:.2}")));
        }
        table.add_row(row.what, cells);
    }

    let mut add_count = |what: &str, of: fn(&Run) -> usize| {
        table.add_row(what, cases.iter().map(|case| case.runs.iter().map(of).sum::<usize>()));
    };
    add_count("failed joins and leave messages", failures);
    add_count("running nodes declared dead", |run| run.false_deaths);
    add_count("runs that ended with an error", |run| usize::from(run.error.is_some()));
    table
}

/// Returns the number of joins and leave messages that the library reported as failed.
pub(crate) fn failures(run: &Run) -> usize {
    [run.join, run.leave, run.restart].into_iter().flatten().map(|step| step.failed).sum()
}

/// Returns the median of this library over UDP and TCP, divided by the best median of the other
/// libraries.
fn ratio(row: &Row, cases: &[Case]) -> Option<f64> {
    let median = |case: &Case| row.spread(case)?.finite_median();
    let ours = median(cases.iter().find(|case| case.library == Library::Net)?)?;
    let peers = cases.iter().filter(|case| case.library.is_peer());
    let best = peers.filter_map(median).min_by(f64::total_cmp)?;
    // A figure of zero is below the resolution of its measurement.
    if ours > 0.0 && best > 0.0 { Some(ours / best) } else { None }
}

/// Describes one run in one line.
pub fn line(library: Library, nodes: usize, encrypted: bool, run: &Run) -> String {
    let mut text =
        format!("{library:<8} {nodes:>5} {:<9} seed {:<3}", secured(encrypted), run.seed);
    for row in ROWS {
        let figures = (row.of)(run);
        if !figures.is_empty() {
            let _ =
                write!(text, "  {} {}", row.what, quantity(row.unit, Spread::of(&figures).most));
        }
    }
    let (failed, dead) = (failures(run), run.false_deaths);
    if failed + dead > 0 {
        let _ = write!(text, "  FAILED joins and leave messages {failed}, FALSE deaths {dead}");
    }
    if let Some(error) = &run.error {
        let _ = write!(text, "  NOT FINISHED: {error}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::scenario::Scenario;

    fn step(took_s: Option<f64>) -> Step {
        Step { took_s, failed: 0, missing: 0 }
    }

    fn case(library: Library, joins: &[Option<f64>]) -> Case {
        let run = |took: &Option<f64>| Run {
            join: Some(step(*took)),
            kill: Some(Detection { first_s: vec![Some(1.0), None], last_s: vec![Some(2.0), None] }),
            ..Run::default()
        };
        Case { library, nodes: 50, encrypted: false, runs: joins.iter().map(run).collect() }
    }

    fn report(cases: Vec<Case>) -> Report {
        let scenario = Scenario {
            parts: Vec::new(),
            in_flight: 16,
            join_pause_ms: 0,
            limit_s: 1,
            settle_s: 0,
            idle_s: 1,
            broadcast_bytes: 1,
            killed: None,
            loss_percent: 0,
            processes: 1,
        };
        let plan = Plan {
            libraries: cases.iter().map(|case| case.library).collect(),
            nodes: vec![50],
            encrypted: vec![false],
            runs: 3,
            seed: 1,
            crash_window_ms: None,
            scenario,
        };
        let absent = [(Library::Go, "go is not installed".to_owned())].into();
        let (versions, others) = (BTreeMap::new(), Traffic::default());
        Report { plan, machine: Machine::here(), versions, absent, others, cases }
    }

    #[test]
    fn a_run_that_did_not_converge_counts_as_the_longest() {
        let report = report(vec![
            case(Library::Net, &[Some(1.0), Some(0.5), Some(2.0)]),
            case(Library::Al8n, &[Some(4.0), None, Some(3.0)]),
            case(Library::Kinship, &[None, None, Some(3.0)]),
        ]);
        let tables = report.tables();
        let join = tables.lines().find(|line| line.contains("mass join ")).expect("a row");
        assert!(join.contains("1.00 s (0.500 to 2.00)"), "{join}");
        assert!(join.contains("4.00 s (3.00 to not finished)"), "{join}");
        assert!(join.contains("not finished (at best 3.00 s)"), "{join}");
        assert!(join.ends_with("0.25 |"), "{join}");
        assert!(tables.starts_with("go: NOT MEASURED, go is not installed"), "{tables}");
        assert!(!tables.contains("broadcast"), "a part that was not requested has no row");
        let mut broken = case(Library::Net, &[Some(1.0)]);
        broken.runs.push(Run { not_reached: vec![Part::Idle], ..Run::default() });
        for what in ["mass join", "mass join: CPU time", "idle: bytes of a node"] {
            let row = ROWS.iter().find(|row| row.what == what).expect("a row");
            assert!(
                row.spread(&broken).is_some_and(|it| it.most.is_infinite()),
                "{what} was not reached"
            );
        }
        assert!(serde_json::to_string(&report).is_ok_and(|json| json.contains("\"took_s\":null")));
    }

    #[test]
    fn a_line_contains_the_errors_of_a_run() {
        let run = Run { error: Some("out of time".into()), false_deaths: 3, ..Run::default() };
        let line = line(Library::Go, 50, true, &run);
        assert!(
            line.contains("NOT FINISHED: out of time") && line.contains("FALSE deaths 3"),
            "{line}"
        );
    }
}
