//! The slices that run the scenario of the command `cluster`.
//!
//! Each run has its own process and network namespace, so its CPU time and traffic are counted
//! separately, and the sockets of earlier runs take none of its ports.

use std::thread::{scope, sleep};
use std::time::Duration;

use memberlist_bench_fleet::table::Spread;

use super::join_all;
use crate::cluster::limits::Limits;
use crate::cluster::loss::in_own_network;
use crate::cluster::programs::Library::{self, Al8n, Bare, Go, Kinship, Net, Quic, Tcp};
use crate::cluster::programs::Programs;
use crate::cluster::report::{failures, line};
use crate::cluster::scenario::{Detection, Idle, Part, Run, Scenario, Step};
use crate::cluster::worker::{Program, Usage, Worker};
use crate::page::figure::Figure;
use crate::page::log;
use crate::page::results::Results;
use crate::page::settings::{RUNS, Settings};

type Values = Vec<(Figure, Option<f64>)>;

/// Go repairs application state only by its periodic push/pull, which runs every 60 s with 50 nodes
/// and needs several rounds.
const STATE_REPAIR_LIMIT_S: u64 = 420;

/// A library and the program that runs its nodes.
struct Contender {
    library: Library,
    program: Program,
}

impl Contender {
    /// Builds the programs, checks that they start, and stores the versions of the other libraries.
    fn prepare(
        libraries: &[Library],
        nodes: usize,
        results: &mut Results,
    ) -> Result<Vec<Self>, String> {
        let mut all = Vec::new();
        for &library in libraries {
            if results.settings.is_trial && library.is_peer() {
                continue;
            }
            Limits::of_this_process()?.check(nodes, library.files_a_node())?;
            let built = Programs::of_this_workspace().build(library)?;
            let (path, args) = in_own_network(&built.path, &built.args);
            let contender = Self { library, program: Program { path, args } };
            let version = contender.start()?.hello.version.clone();
            if library.is_peer() {
                results.versions.insert(library.into(), version);
            }
            all.push(contender);
        }
        Ok(all)
    }

    fn start(&self) -> Result<Worker, String> {
        Worker::start(&self.program).map_err(|error| {
            format!(
                "cannot start {} in a network namespace, which needs root: {error}",
                self.library
            )
        })
    }

    fn run(&self, scenario: &Scenario, nodes: usize, seed: u64) -> Result<Run, String> {
        let run = scenario.run(&mut self.start()?, nodes, false, seed, |_| {});
        log(&line(self.library, nodes, false, &run));
        Ok(run)
    }
}

fn scenario(settings: &Settings, parts: &[Part]) -> Scenario {
    Scenario {
        parts: parts.to_vec(),
        in_flight: 16,
        join_pause_ms: 0,
        limit_s: settings.limit_s,
        settle_s: settings.settle_s,
        idle_s: settings.first_window_s,
        broadcast_bytes: 1024,
        killed: None,
        loss_percent: 0,
        processes: 1,
    }
}

fn took(step: Option<Step>) -> Option<f64> {
    step?.took_s
}

fn join_values(run: &Run) -> Values {
    let if_joined = |value: Option<f64>| took(run.join).and(value);
    vec![
        (Figure::Join, took(run.join)),
        (Figure::JoinCpu, if_joined(run.join_processor_s)),
        (Figure::JoinMemory, if_joined(run.node_bytes_joined)),
        (Figure::Failures, Some(failures(run) as f64)),
        (Figure::FalseDeaths, Some(run.false_deaths as f64)),
    ]
}

pub(super) fn life_cycle(results: &mut Results) -> Result<(), String> {
    let nodes = results.settings.nodes;
    let contenders = Contender::prepare(&[Net, Tcp, Quic, Go, Al8n, Kinship], nodes, results)?;
    let parts = [Part::Broadcast, Part::Kill, Part::Leave, Part::Restart];
    let scenario = scenario(&results.settings, &parts);
    for seed in 1..=RUNS {
        for contender in &contenders {
            let run = contender.run(&scenario, nodes, seed)?;
            let detection = |times: fn(&Detection) -> &[Option<f64>]| {
                Spread::of(times(run.kill.as_ref()?)).finite_median()
            };
            let mut values = join_values(&run);
            values.extend([
                (Figure::Broadcast, took(run.broadcast)),
                (Figure::FirstDetection, detection(|kill| &kill.first_s)),
                (Figure::LastDetection, detection(|kill| &kill.last_s)),
                (Figure::Leave, took(run.leave)),
                (Figure::Restart, took(run.restart)),
            ]);
            results.add(contender.library.into(), Some(nodes), values);
        }
    }
    Ok(())
}

/// Returns whether a library needs more than a minute on two cores for a join of this size.
fn join_times_out(library: Library, nodes: usize) -> bool {
    match library {
        Go => nodes >= 500,
        Al8n | Kinship => nodes >= 1000,
        _ => false,
    }
}

pub(super) fn joins(results: &mut Results) -> Result<(), String> {
    let sizes = results.settings.join_nodes.clone();
    let largest = sizes.iter().copied().max().unwrap_or_default();
    let contenders = Contender::prepare(&[Net, Go, Al8n, Kinship], largest, results)?;
    let scenario = scenario(&results.settings, &[]);
    for seed in 1..=RUNS {
        for &nodes in &sizes {
            for contender in contenders.iter().filter(|it| !join_times_out(it.library, nodes)) {
                let run = contender.run(&scenario, nodes, seed)?;
                results.add(contender.library.into(), Some(nodes), join_values(&run));
            }
        }
    }
    Ok(())
}

/// Runs all clusters at the same time, since they mostly wait.
pub(super) fn partition(results: &mut Results) -> Result<(), String> {
    let settings = &results.settings.clone();
    let contenders = Contender::prepare(&[Net, Go], settings.partition_nodes, results)?;
    let runs = scope(|scope| {
        let mut threads = Vec::new();
        for measure in [state_repair, membership_recovery] {
            for seed in 1..=RUNS {
                for contender @ Contender { library, .. } in &contenders {
                    threads.push(scope.spawn(move || match measure(contender, settings, seed) {
                        Ok(values) => Ok((*library, values)),
                        Err(error) => Err(format!("{library}: {error}")),
                    }));
                    // No two clusters join or heal at the same moment.
                    sleep(Duration::from_secs(2));
                }
            }
        }
        join_all(threads)
    })?;
    for (library, values) in runs {
        results.add(library.into(), Some(settings.partition_nodes), values);
    }
    Ok(())
}

fn membership_recovery(
    contender: &Contender,
    settings: &Settings,
    seed: u64,
) -> Result<Values, String> {
    let scenario = scenario(settings, &[Part::Partition]);
    let run = contender.run(&scenario, settings.partition_nodes, seed)?;
    // A heal that reaches the limit is no error, so an error means that the partition was not
    // measured.
    if let Some(error) = run.error {
        return Err(error);
    }
    Ok(vec![
        (Figure::Heal, took(run.partition)),
        (Figure::Victims, run.victims.map(|victims| victims as f64)),
    ])
}

fn state_repair(contender: &Contender, settings: &Settings, seed: u64) -> Result<Values, String> {
    let mut program = contender.program.clone();
    if contender.library == Net {
        // A delegate costs memory and CPU time, so the other clusters run without one.
        program.args.push("--shares-state".into());
    }
    let mut worker = Worker::start(&program)?;
    let nodes = settings.partition_nodes;
    let join = scenario(settings, &[]);
    if let Some(error) = join.run(&mut worker, nodes, false, seed, |_| {}).error {
        return Err(error);
    }
    sleep(Duration::from_secs(settings.settle_s));

    let scenario = Scenario { limit_s: STATE_REPAIR_LIMIT_S, ..join };
    let repair = scenario.state_repair(&mut worker, nodes)?;
    log(&format!("{:<8} state repair {repair:.3?}", contender.library));
    Ok(vec![(Figure::StateRepair, repair.took_s)])
}

/// Lets the libraries join one after the other, and then idle at the same time.
pub(super) fn idle(results: &mut Results) -> Result<(), String> {
    let settings = &results.settings.clone();
    let nodes = settings.nodes;
    // The joins that need the most CPU time come first, so that they overlap with few windows.
    let libraries = [Go, Quic, Kinship, Al8n, Tcp, Net, Bare];
    let contenders = Contender::prepare(&libraries, nodes, results)?;
    for seed in 1..=RUNS {
        let windows = scope(|scope| {
            let mut threads = Vec::new();
            for contender in &contenders {
                let mut worker = contender.start()?;
                let empty = worker.usage()?;
                let run = scenario(settings, &[]).run(&mut worker, nodes, false, seed, |_| {});
                if let Some(error) = run.error {
                    return Err(format!("{}: {error}", contender.library));
                }
                threads.push(scope.spawn(move || idle_windows(&worker, &empty, settings)));
            }
            join_all(threads)
        })?;
        for (Contender { library, .. }, [first, steady]) in contenders.iter().zip(windows) {
            log(&format!("{library:<8} first {first:.3?}, steady {steady:.3?}"));
            let mut values = vec![
                (Figure::FirstTraffic, Some(first.bytes_per_s)),
                (Figure::FirstMemory, Some(first.node_bytes)),
                (Figure::SteadyTraffic, Some(steady.bytes_per_s)),
                (Figure::SteadyCpu, Some(steady.processor_percent)),
                (Figure::SteadyMemory, Some(steady.node_bytes)),
            ];
            if *library != Tcp {
                values.push((Figure::SteadyDatagrams, Some(steady.datagrams_per_s)));
            }
            results.add((*library).into(), Some(nodes), values);
        }
    }
    Ok(())
}

/// Measures the first minute after the join, and the steady state.
fn idle_windows(worker: &Worker, empty: &Usage, settings: &Settings) -> Result<[Idle; 2], String> {
    let window =
        |idle_s| Scenario { idle_s, ..scenario(settings, &[]) }.idle(worker, empty, settings.nodes);
    let first = window(settings.first_window_s)?;
    sleep(Duration::from_secs(settings.steady_from_s - settings.first_window_s));
    Ok([first, window(settings.steady_window_s)?])
}
