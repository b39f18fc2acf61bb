//! The slices `lan`, `distance`, `regions` and `quic`: the same steps with encrypted clusters.
//!
//! The clusters mostly wait, so all of them run side by side, each in its own process and network
//! namespace.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use memberlist_bench_fleet::protocol::{Answer, CallKind, Calls, Command};
use memberlist_bench_fleet::table::{Spread, quantity};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::join_all;
use crate::cluster::limits::Limits;
use crate::cluster::loss::{heal, in_own_network};
use crate::cluster::network::{self, Network};
use crate::cluster::programs::{Library, Programs};
use crate::cluster::scenario::HANG_PATIENCE;
use crate::cluster::worker::{Program, Usage, Worker};
use crate::page::figure::{Column, Figure};
use crate::page::log;
use crate::page::results::Results;
use crate::page::settings::{RUNS, Settings};

/// The time between the starts of two clusters. It exceeds the usual time of a mass join.
const STAGGER: Duration = Duration::from_secs(4);

/// The limit of a mass join. Go's sometimes needs several push/pulls, which are minutes apart.
const JOIN_LIMIT: Duration = Duration::from_secs(600);

const BROADCAST_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum random delay before each broadcast. The clusters share a host, so without it two of
/// them could broadcast in step and compete for the CPU in every sample.
const BROADCAST_JITTER: Duration = Duration::from_secs(2);
/// The mean length of the broadcasts.
const BROADCAST_BYTES: u64 = 800;
/// Gossip ends within this time, so a broadcast that has missed a node by then never reaches it.
const BROADCAST_LIMIT_MS: u64 = 10_000;

/// The length of the cut. The seed sends one broadcast in each second.
const CUT_SECONDS: usize = 10;
const QUIC_NODES: usize = 30;
const REGIONS: usize = 3;
/// The time between broadcasts across regions. At a lower rate, idle traffic would hide theirs.
const REGION_INTERVAL: Duration = Duration::from_secs(2);

const KEY_ALONE: &str = "--without-certificates";

/// The node that sends messages, and the node that sends requests. They differ, so that no first
/// call finds a stream.
const MESSAGE_SENDER: usize = 1;
const REQUEST_SENDER: usize = 2;
const FIRST_RECEIVER: usize = 3;
/// The number of members that get a single call.
const RECEIVERS: usize = 9;
const CALL_BYTES: usize = 100;
const BURST_CALLS: usize = 1000;
const LARGE_BYTES: usize = 4_000_000;

/// A cluster holds this lock during its bursts, since a burst can use all cores.
static BURST: Mutex<()> = Mutex::new(());

/// A column, and the program that runs its nodes.
struct Contender {
    column: Column,
    library: Library,
    program: Program,
    steps: Steps,
}

#[derive(Clone, Copy)]
enum Steps {
    All,
    /// Only the mass join, which is where the TLS provider matters.
    RingJoin,
    /// Only the traffic of broadcasts between regions.
    Regions,
    /// The steps through the first message, with certificates and without a keyring.
    Quic,
}

impl Contender {
    fn new(column: Column, library: Library, flags: &[&str], steps: Steps) -> Result<Self, String> {
        let mut built = Programs::of_this_workspace().build(library)?;
        built.args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let (path, args) = in_own_network(&built.path, &built.args);
        Ok(Self { column, library, program: Program { path, args }, steps })
    }

    fn all(network: Network) -> Result<Vec<Self>, String> {
        // Columns with Go's probe interval are first, because they need the most time to detect the
        // failures.
        let mut all = vec![
            Self::new(Column::Go, Library::Go, &[], Steps::All),
            Self::new(Column::Quic, Library::Quic, &[KEY_ALONE], Steps::All),
            Self::new(Column::Net, Library::Net, &[], Steps::All),
        ];
        if network == Network::Wan {
            let at_5s = ["--probe-interval-ms=5000"];
            all.insert(1, Self::new(Column::NetAt5s, Library::Net, &at_5s, Steps::All));
            all.push(Self::new(Column::Tls, Library::Tcp, &[], Steps::All));
        } else {
            let flags = [KEY_ALONE, "--ring"];
            all.push(Self::new(Column::Quic, Library::Quic, &flags, Steps::RingJoin));
        }
        all.into_iter().collect()
    }
}

/// The settings that all clusters of a slice share.
struct Plan {
    network: Network,
    nodes: usize,
    simultaneous_joins: usize,
    idle_window: Duration,
    /// The program of the WAN's relay.
    relay: Option<PathBuf>,
    settings: Settings,
}

impl Plan {
    fn new(network: Network, settings: Settings) -> Result<Self, String> {
        Ok(match network {
            Network::Lan => Self {
                network,
                nodes: settings.nodes,
                simultaneous_joins: 16,
                idle_window: Duration::from_secs(settings.steady_window_s),
                relay: None,
                settings,
            },
            Network::Wan => Self {
                network,
                nodes: settings.wan_nodes,
                simultaneous_joins: settings.wan_nodes,
                idle_window: Duration::from_secs(settings.wan_window_s),
                relay: Some(Programs::of_this_workspace().relay()?),
                settings,
            },
        })
    }

    fn region_size(&self) -> usize {
        self.nodes.div_ceil(REGIONS)
    }

    fn limit_ms(&self) -> u64 {
        self.settings.limit_s * 1000
    }
}

pub(super) fn measure(network: Network, results: &mut Results) -> Result<(), String> {
    let plan = Plan::new(network, results.settings.clone())?;
    run_side_by_side(&plan, &Contender::all(network)?, results)
}

/// Measures the traffic of broadcasts between regions.
pub(super) fn regions(results: &mut Results) -> Result<(), String> {
    let plan = Plan::new(Network::Wan, results.settings.clone())?;
    let zones = format!("--zone-size={}", plan.region_size());
    let contenders = [
        Contender::new(Column::Go, Library::Go, &[], Steps::Regions)?,
        Contender::new(Column::Quic, Library::Quic, &[KEY_ALONE, &zones], Steps::Regions)?,
        Contender::new(Column::Net, Library::Net, &[&zones], Steps::Regions)?,
    ];
    run_side_by_side(&plan, &contenders, results)
}

/// Compares our QUIC transport with that of the `memberlist` crate.
pub(super) fn quic(results: &mut Results) -> Result<(), String> {
    let mut plan = Plan::new(Network::Lan, results.settings.clone())?;
    plan.nodes = plan.nodes.min(QUIC_NODES);
    let contenders = [
        Contender::new(Column::Quic, Library::Quic, &[], Steps::Quic)?,
        Contender::new(Column::Al8n, Library::Al8n, &["--quic"], Steps::Quic)?,
    ];
    run_side_by_side(&plan, &contenders, results)
}

fn run_side_by_side(
    plan: &Plan,
    contenders: &[Contender],
    results: &mut Results,
) -> Result<(), String> {
    for contender in contenders {
        Limits::of_this_process()?.check(plan.nodes, contender.library.files_a_node())?;
    }
    let clusters = scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..RUNS {
            for contender in contenders {
                let cluster = Cluster::start(contender, plan)?;
                let name = contender.column.name();
                let steps = match contender.steps {
                    Steps::All => Cluster::run,
                    Steps::RingJoin => Cluster::run_with_ring,
                    Steps::Regions => Cluster::run_in_regions,
                    Steps::Quic => Cluster::run_quic,
                };
                let run = move || steps(cluster).map_err(|error| format!("{name}: {error}"));
                threads.push(scope.spawn(run));
                sleep(STAGGER);
            }
        }
        join_all(threads)
    })?;

    for Outcome { column, version, values } in clusters {
        if column.is_peer() {
            results.versions.insert(column, version);
        }
        results.add(column, Some(plan.nodes), values);
    }
    Ok(())
}

/// The figures of one cluster.
struct Outcome {
    column: Column,
    version: String,
    values: Vec<(Figure, Option<f64>)>,
}

/// One run of one column.
struct Cluster<'a> {
    plan: &'a Plan,
    worker: Worker,
    relay: Option<Worker>,
    outcome: Outcome,
}

impl<'a> Cluster<'a> {
    fn start(contender: &Contender, plan: &'a Plan) -> Result<Self, String> {
        let worker = Worker::start(&contender.program).map_err(|error| {
            format!("cannot start a program in a network namespace, which needs root: {error}")
        })?;
        let relay = plan.relay.as_ref().map(|relay| network::start_wan(worker.process(), relay));
        let version = worker.hello.version.clone();
        let outcome = Outcome { column: contender.column, version, values: Vec::new() };
        Ok(Self { plan, worker, relay: relay.transpose()?, outcome })
    }

    fn run(mut self) -> Result<Outcome, String> {
        let empty = self.worker.usage()?;
        self.join(Figure::Join, true)?;
        let idle_rate = self.idle(&empty)?;
        self.broadcasts(&empty, idle_rate)?;
        self.single_calls()?;
        self.bursts()?;
        if self.plan.network == Network::Wan {
            let large = self.call(CallKind::Message, vec![FIRST_RECEIVER], LARGE_BYTES)?;
            self.add(Figure::LargeMessage, seconds(large.median));
        }
        self.failures()?;
        // This comes last, because a cut slows the detection of failures for a while.
        if self.plan.network == Network::Wan {
            self.broadcasts_during_cut()?;
        }

        // If the relay has exited, the figures describe an outage.
        if let Some(relay) = &self.relay {
            relay.usage().map_err(|error| format!("the relay has failed: {error}"))?;
        }
        Ok(self.outcome)
    }

    fn run_with_ring(mut self) -> Result<Outcome, String> {
        self.join(Figure::RingJoin, true)?;
        Ok(self.outcome)
    }

    fn run_in_regions(mut self) -> Result<Outcome, String> {
        self.join_unrecorded(true)?;
        sleep(Duration::from_secs(self.plan.settings.steady_from_s));
        let process = self.worker.process();
        network::count_between_regions(process, self.plan.nodes, self.plan.region_size())?;
        sleep(self.plan.idle_window);
        let idle = network::bytes_between_regions(process)?;

        // Equally long windows contain equally many periodic exchanges.
        let count = self.plan.idle_window.div_duration_f64(REGION_INTERVAL) as u64;
        let mut next_at = Instant::now();
        for number in 0..count {
            let bytes = (BROADCAST_BYTES - count / 2 + number) as usize;
            self.ask(&Command::Broadcast { bytes, limit_ms: 0 })?;
            next_at += REGION_INTERVAL;
            sleep(next_at.saturating_duration_since(Instant::now()));
        }
        let busy = network::bytes_between_regions(process)? - idle;
        self.add(Figure::RegionCost, Some((busy - idle) / count as f64));
        Ok(self.outcome)
    }

    fn run_quic(mut self) -> Result<Outcome, String> {
        let empty = self.worker.usage()?;
        self.join(Figure::Join, false)?;
        let idle_rate = self.idle(&empty)?;
        self.broadcasts(&empty, idle_rate)?;
        self.first_message()?;

        let answer = self.ask(&Command::CountReceipts { nodes: Vec::new() })?;
        self.add(Figure::FalseDeaths, Some(answer.false_deaths as f64));
        Ok(self.outcome)
    }

    fn ask(&mut self, command: &Command) -> Result<Answer, String> {
        self.worker.ask(command, Duration::from_secs(self.plan.settings.limit_s) + HANG_PATIENCE)
    }

    fn add(&mut self, figure: Figure, value: Option<f64>) {
        let shown = quantity(figure.unit(), value.unwrap_or(f64::INFINITY));
        log(&format!("{:<13} {}: {shown}", self.outcome.column.name(), figure.title()));
        self.outcome.values.push((figure, value));
    }

    fn join(&mut self, figure: Figure, has_key: bool) -> Result<(), String> {
        let answer = self.join_unrecorded(has_key)?;
        self.add(figure, answer.took_ms.and_then(seconds));
        self.add(Figure::Failures, Some(answer.failed as f64));
        Ok(())
    }

    fn join_unrecorded(&mut self, has_key: bool) -> Result<Answer, String> {
        let Plan { network, nodes, simultaneous_joins, .. } = *self.plan;
        let hosts = (0..nodes).map(|node| network.host(node)).collect();
        let wan = network == Network::Wan;
        self.ask(&Command::Create { nodes, encrypted: has_key, first: 0, hosts, wan })?;

        let join = Command::Join {
            in_flight: simultaneous_joins,
            limit_ms: JOIN_LIMIT.as_millis() as u64,
            pause_ms: 0,
            seed: None,
            total: None,
        };
        let answer = self.worker.ask(&join, JOIN_LIMIT + HANG_PATIENCE)?;
        answer.took_ms.ok_or("the views were not complete within the limit")?;
        Ok(answer)
    }

    /// Measures the steady state, and returns a node's bytes per second. `empty` is the usage of
    /// the process before it had nodes.
    fn idle(&mut self, empty: &Usage) -> Result<f64, String> {
        sleep(Duration::from_secs(self.plan.settings.steady_from_s));
        let before = self.worker.usage()?;
        let began = Instant::now();
        sleep(self.plan.idle_window);
        let after = self.worker.usage()?;

        let node_seconds = began.elapsed().as_secs_f64() * self.plan.nodes as f64;
        let rate = (after.bytes - before.bytes) as f64 / node_seconds;
        self.add(Figure::SteadyTraffic, Some(rate));
        self.add_memory(Figure::SteadyMemory, empty)?;
        Ok(rate)
    }

    fn add_memory(&mut self, figure: Figure, empty: &Usage) -> Result<(), String> {
        let memory = self.worker.usage()?.anonymous.saturating_sub(empty.anonymous);
        self.add(figure, Some(memory as f64 / self.plan.nodes as f64));
        Ok(())
    }

    /// Broadcasts at a steady rate, and measures the latency, traffic and memory that this takes.
    fn broadcasts(&mut self, empty: &Usage, idle_rate: f64) -> Result<(), String> {
        let count = self.plan.settings.busy_s / BROADCAST_INTERVAL.as_secs();
        let mut times_ms = Vec::new();
        let mut rng = StdRng::seed_from_u64(self.worker.process().into());
        let before = self.worker.usage()?;
        let began = Instant::now();
        let mut next_at = began;
        for number in 0..count {
            sleep(rng.random_range(Duration::ZERO..BROADCAST_JITTER));
            // The programs recognise a broadcast by its length.
            let bytes = (BROADCAST_BYTES - count / 2 + number) as usize;
            let answer = self.ask(&Command::Broadcast { bytes, limit_ms: BROADCAST_LIMIT_MS })?;
            times_ms.push(answer.took_ms);
            next_at += BROADCAST_INTERVAL;
            sleep(next_at.saturating_duration_since(Instant::now()));
        }

        let sent = (self.worker.usage()?.bytes - before.bytes) as f64 / self.plan.nodes as f64;
        let added = sent - idle_rate * began.elapsed().as_secs_f64();
        self.add(Figure::Broadcast, seconds(Spread::of(&times_ms).median));
        self.add(Figure::BroadcastCost, Some(added / count as f64));
        self.add_memory(Figure::BusyMemory, empty)
    }

    /// Cuts off a third of the nodes while the seed broadcasts, and counts what they get later.
    fn broadcasts_during_cut(&mut self) -> Result<(), String> {
        let cut_off = 1..1 + self.plan.nodes / 3;
        let count = Command::CountReceipts { nodes: cut_off.clone().collect() };
        let before = self.ask(&count)?.receipts;

        network::cut_off(self.worker.process(), cut_off.clone())?;
        for _ in 0..CUT_SECONDS {
            self.ask(&Command::Broadcast { bytes: CALL_BYTES, limit_ms: 0 })?;
            sleep(Duration::from_secs(1));
        }
        heal(self.worker.process())?;
        sleep(Duration::from_secs(self.plan.settings.pause_s));

        let arrived = self.ask(&count)?.receipts - before;
        let share = arrived as f64 / (CUT_SECONDS * cut_off.len()) as f64;
        self.add(Figure::BroadcastsAfterCut, Some(100.0 * share));
        Ok(())
    }

    fn has_requests(&self) -> bool {
        self.outcome.column != Column::Go
    }

    /// Makes one call for each entry of `to`, all at the same time. Returns their times in
    /// milliseconds.
    fn call(&mut self, kind: CallKind, to: Vec<usize>, bytes: usize) -> Result<Spread, String> {
        let from = match kind {
            CallKind::Message => MESSAGE_SENDER,
            CallKind::Request => REQUEST_SENDER,
        };
        let calls = Calls { kind, from, to, bytes, limit_ms: self.plan.limit_ms() };
        Ok(Spread::of(&self.ask(&Command::Call(calls))?.calls_ms))
    }

    /// Calls several members, and stores the median. A few of them have a connection already, or
    /// lose a packet.
    fn single_calls(&mut self) -> Result<(), String> {
        if self.has_requests() {
            let first = self.call(CallKind::Request, self.receivers(), CALL_BYTES)?;
            self.add(Figure::FirstRequest, seconds(first.median));
        }
        self.first_message()?;

        sleep(Duration::from_secs(self.plan.settings.pause_s));
        let later = self.call(CallKind::Message, self.receivers(), CALL_BYTES)?;
        self.add(Figure::MessageAfterPause, seconds(later.median));
        Ok(())
    }

    fn receivers(&self) -> Vec<usize> {
        (FIRST_RECEIVER..self.plan.nodes).take(RECEIVERS).collect()
    }

    fn first_message(&mut self) -> Result<(), String> {
        let first = self.call(CallKind::Message, self.receivers(), CALL_BYTES)?;
        self.add(Figure::FirstMessage, seconds(first.median));
        Ok(())
    }

    fn bursts(&mut self) -> Result<(), String> {
        let _turn = BURST.lock().unwrap_or_else(PoisonError::into_inner);
        self.burst(CallKind::Message, Figure::MessageBurst)?;
        if self.has_requests() {
            self.burst(CallKind::Request, Figure::RequestBurst)?;
        }
        Ok(())
    }

    fn burst(&mut self, kind: CallKind, figure: Figure) -> Result<(), String> {
        // After one call, the result does not depend on the time that the cluster has waited for
        // the lock.
        self.call(kind, vec![FIRST_RECEIVER], CALL_BYTES)?;
        let burst = self.call(kind, vec![FIRST_RECEIVER; BURST_CALLS], CALL_BYTES)?;
        self.add(figure, seconds(burst.most));
        Ok(())
    }

    /// Kills the last node, and then disconnects the host of the node before it.
    fn failures(&mut self) -> Result<(), String> {
        self.kill(self.plan.nodes - 1, Figure::LastDetection)?;
        sleep(Duration::from_secs(self.plan.settings.settle_s));

        let lost = self.plan.nodes - 2;
        network::disconnect(&self.worker, self.plan.network.host(lost))?;
        let answer = self.kill(lost, Figure::LostHost)?;
        self.add(Figure::FalseDeaths, Some(answer.false_deaths as f64));
        Ok(())
    }

    fn kill(&mut self, node: usize, figure: Figure) -> Result<Answer, String> {
        let limit_ms = self.plan.limit_ms();
        let answer = self.ask(&Command::Kill { nodes: vec![node], limit_ms })?;
        self.add(figure, seconds(Spread::of(&answer.last_ms).most));
        Ok(answer)
    }
}

/// Converts milliseconds. Returns `None` for a step that did not finish.
fn seconds(millis: f64) -> Option<f64> {
    Some(millis / 1e3).filter(|seconds| seconds.is_finite())
}
