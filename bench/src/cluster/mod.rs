//! Runs several membership libraries through the same scenario.

pub mod limits;
pub mod loss;
pub mod network;
pub mod programs;
pub mod report;
pub mod scenario;
mod spread;
pub mod worker;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use memberlist::quic::TlsConfig;
use serde::Serialize;

use self::limits::Limits;
use self::programs::{Library, Programs};
use self::report::{Case, Machine, Report};
use self::scenario::{Part, Scenario};
use self::worker::{Program, Traffic, Worker};

/// The comparison that was requested.
#[derive(Clone, Debug, Serialize)]
pub struct Plan {
    /// The libraries, in the order of the table.
    pub libraries: Vec<Library>,
    /// Cluster sizes.
    pub nodes: Vec<usize>,
    /// Whether the nodes encrypt: no, yes, or both one after the other.
    pub encrypted: Vec<bool>,
    /// The number of runs of each library at each size.
    pub runs: u64,
    /// The seed of the first run. Each further run uses the next one.
    pub seed: u64,
    /// The setting `crash_window` of this library, in milliseconds. `None` for its default.
    pub crash_window_ms: Option<u64>,
    /// The parts of each run.
    pub scenario: Scenario,
}

impl Plan {
    /// Runs the comparison, and returns the results. Libraries that cannot be built are reported
    /// and skipped.
    ///
    /// The libraries alternate, run by run, so that changes on the machine affect all of them.
    ///
    /// After each size, `keep` receives the results so far. If it fails, the error is printed, and
    /// the comparison continues.
    ///
    /// # Errors
    /// Fails if the machine's limits are too low, or no library can be measured.
    pub fn run(
        self,
        mut keep: impl FnMut(&Report) -> Result<(), String>,
    ) -> Result<Report, String> {
        let largest = self.nodes.iter().copied().max().unwrap_or_default();
        let files = self.libraries.iter().map(|library| library.files_a_node()).max();
        let limits = Limits::of_this_process()?;
        limits.check(largest.div_ceil(self.scenario.processes), files.unwrap_or_default())?;
        let (programs, absent) = self.programs();
        let why = |(library, why): (&Library, &String)| format!("{library}: NOT MEASURED, {why}");
        let missing: Vec<_> = absent.iter().map(why).collect();
        if programs.is_empty() {
            return Err(format!("no library is left to measure\n{}", missing.join("\n")));
        }
        // Missing libraries are reported before hours of work. If standard error is closed, they
        // cannot be.
        for line in missing.iter() {
            drop(writeln!(std::io::stderr(), "{line}"));
        }
        let others = Traffic::of_others()?;
        let libraries: Vec<_> = programs.keys().copied().collect();
        let (sizes, runs) = (self.sizes(), self.runs);
        let bar = bar(runs * (sizes.len() * libraries.len()) as u64);
        let print = |line: String| bar.suspend(|| drop(writeln!(std::io::stderr(), "{line}")));
        let mut report = Report {
            plan: self,
            machine: Machine::here(),
            versions: BTreeMap::new(),
            absent,
            others,
            cases: Vec::new(),
        };
        for (nodes, encrypted) in sizes {
            let mut of_size = vec![Vec::new(); libraries.len()];
            for number in 0..runs {
                for (runs, library) in of_size.iter_mut().zip(&libraries) {
                    let seed = report.plan.seed.wrapping_add(number);
                    let show_part = |part: &str| {
                        bar.set_message(format!("{library}, {nodes} nodes: {part}"));
                    };
                    let scenario = report.plan.scenario.of(*library);
                    let run = match Worker::start(&programs[library]) {
                        Ok(worker) if scenario.processes > 1 => {
                            report.versions.insert(*library, worker.hello.version.clone());
                            drop(worker);
                            show_part("join");
                            scenario.run_spread(&programs[library], nodes, encrypted, seed)
                        }
                        Ok(mut worker) => {
                            report.versions.insert(*library, worker.hello.version.clone());
                            scenario.run(&mut worker, nodes, encrypted, seed, show_part)
                        }
                        Err(error) => scenario.not_run(seed, error),
                    };
                    print(report::line(*library, nodes, encrypted, &run));
                    runs.push(run);
                    bar.inc(1);
                }
            }
            let cases = libraries.iter().copied().zip(of_size);
            let case = |(library, runs)| Case { library, nodes, encrypted, runs };
            report.cases.extend(cases.map(case));
            if let Err(error) = keep(&report) {
                print(format!("not saved: {error}"));
            }
        }
        bar.finish_and_clear();
        Ok(report)
    }

    fn sizes(&self) -> Vec<(usize, bool)> {
        let with = |encrypted: bool| self.nodes.iter().map(move |nodes| (*nodes, encrypted));
        self.encrypted.iter().copied().flat_map(with).collect()
    }

    fn programs(&self) -> (BTreeMap<Library, Program>, BTreeMap<Library, String>) {
        let (makers, mut programs, mut absent) =
            (Programs::of_this_workspace(), BTreeMap::new(), BTreeMap::new());
        let ca = TlsConfig::cluster_ca().expect("a CA");
        let ca = [ca.cert_pem().to_owned(), ca.key_pem().to_owned()];
        for library in &self.libraries {
            match makers.build(*library) {
                Ok(mut program) => {
                    if let (Some(window), false) = (self.crash_window_ms, library.is_peer()) {
                        program.args.extend(["--crash-window-ms".into(), window.to_string()]);
                    }
                    if self.scenario.processes > 1 {
                        program.args.push("--ca".into());
                        program.args.extend(ca.clone());
                    }
                    if self.scenario.loss_percent > 0
                        || self.scenario.parts.contains(&Part::Partition)
                    {
                        let (path, args) = loss::in_own_network(&program.path, &program.args);
                        program = Program { path, args };
                    }
                    drop(programs.insert(*library, program));
                }
                Err(error) => drop(absent.insert(*library, error)),
            }
        }
        (programs, absent)
    }
}

fn bar(runs: u64) -> ProgressBar {
    // Standard output is for the report.
    let hidden = !std::io::stderr().is_terminal();
    let target = if hidden { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
    let style = ProgressStyle::with_template("{bar:30} {pos} of {len} runs, {elapsed}  {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::with_draw_target(Some(runs), target).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
