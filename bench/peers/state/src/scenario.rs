//! The measurements of one cluster, in the child process.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{available_parallelism, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike;

use crate::chitchat_node::ChitchatNode;
use crate::cluster::Cluster;
use crate::network::Network;
use crate::node::Node;
use crate::our_node::OurNode;
use crate::run::{Figure, Library, Outcome, Part, Run, Timing};

/// The samples of the part `change`, each from another member.
const CHANGES: usize = 9;
/// The samples of the part `joiner`.
const JOINERS: usize = 3;
/// The pause before a measurement, in which the gossip of the previous one ends.
const PAUSE: Duration = Duration::from_secs(2);
/// The pause before a change. It is no multiple of a gossip interval, so that the changes meet
/// different phases.
const CHANGE_PAUSE: Duration = Duration::from_millis(1370);
/// The share of all cores above which a cluster counts as CPU-bound.
const CPU_BOUND: f64 = 0.75;
/// The largest cluster that chitchat fills by gossip. To fill 200 members is CPU-bound on a small
/// host.
const CHITCHAT_FILL_MAX_MEMBERS: usize = 50;
/// The seconds that a step may take beyond its waits and its time limit.
const STALL_MARGIN_S: u64 = 20;

/// Runs a cluster in a new network namespace. The caller must exit afterwards, which stops the
/// nodes.
///
/// # Errors
/// Fails if the network cannot be set up. Failures of the library are part of the outcome.
pub fn measure(run: Run) -> Result<Outcome> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
    // A runtime that is dropped waits for its tasks, which takes long in an overloaded cluster.
    let network = Box::leak(Box::new(Network::create()?));
    let run = Box::leak(Box::new(run));
    let usage = CpuUsage::start()?;
    let (progress, outcomes) = mpsc::channel();
    let mut scenario = Scenario { run, network, outcome: Outcome::default(), progress };
    let worker = std::thread::spawn(move || match scenario.run.library {
        Library::Net => scenario.run_parts::<OurNode>(),
        Library::Chitchat1s | Library::Chitchat100ms => scenario.run_parts::<ChitchatNode>(),
    });

    // An overloaded node can block a reader for minutes, so the worker's own time limits are not
    // enough.
    let longest_partition = Part::LongPartition.partition().unwrap_or_default().as_secs();
    let Timing { settle_s, idle_s, limit_s } = run.timing;
    let stall_s = limit_s + longest_partition.max(settle_s + idle_s) + STALL_MARGIN_S;
    let mut outcome = Outcome::default();
    let result = loop {
        match outcomes.recv_timeout(Duration::from_secs(stall_s)) {
            Ok(latest) => outcome = latest,
            Err(RecvTimeoutError::Timeout) => break Err(anyhow!("no progress for {stall_s} s")),
            Err(RecvTimeoutError::Disconnected) => {
                break worker.join().unwrap_or_else(|_| Err(anyhow!("the benchmark panicked")));
            }
        }
    };
    if let Err(error) = result {
        let cores = usage.cores()?;
        let note = format!("{run}: {error:#}. The process used {cores:.1} cores on average");
        eprintln!("{note}");
        outcome.notes.push(note);
        outcome.failed = true;
    }
    Ok(outcome)
}

struct Scenario {
    run: &'static Run,
    network: &'static Network,
    outcome: Outcome,
    /// Receives a copy of the outcome after each addition.
    progress: Sender<Outcome>,
}

impl Scenario {
    fn run_parts<N: Node>(&mut self) -> Result<()> {
        let mut cluster = Cluster::<N>::start(self.run, self.network).context("join")?;
        if self.run.keys == 0 {
            return self.idle();
        }
        sleep(PAUSE);
        if self.run.parts.contains(&Part::Scale) {
            return self.scale(&mut cluster).context(Part::Scale);
        }
        self.fill(&mut cluster).context("fill")?;

        // Late joiners stay in the cluster, so they come last.
        let order =
            [Part::Idle, Part::Change, Part::ShortPartition, Part::LongPartition, Part::Joiner];
        for part in order.into_iter().filter(|part| self.run.parts.contains(part)) {
            let usage = CpuUsage::start()?;
            let result = match (part, part.partition()) {
                (_, Some(length)) => self.partition(&mut cluster, part, length),
                (Part::Idle, _) => self.idle_beside_baseline(),
                (Part::Change, _) => self.changes(&mut cluster),
                _ => self.joiners(&mut cluster),
            };
            self.note_if_cpu_bound(&format!("the part `{part}`"), usage.cores()?)?;
            result.context(part)?;
        }
        Ok(())
    }

    fn fill<N: Node>(&mut self, cluster: &mut Cluster<N>) -> Result<()> {
        if self.run.library != Library::Net && self.run.members > CHITCHAT_FILL_MAX_MEMBERS {
            self.note("the maps were preloaded without gossip, so filling has no result");
            cluster.preload()?;
        } else {
            self.record_time(Figure::Fill, cluster.fill()?);
        }
        cluster.compare_contents()
    }

    /// Measures this cluster and one without state. Both run at the same time, each in its own
    /// namespace.
    fn idle_beside_baseline(&mut self) -> Result<()> {
        let baseline = Run { keys: 0, ..self.run.clone() }.start()?;
        let result = self.idle();
        let baseline = baseline.finish()?;
        result?;
        self.outcome.notes.extend(baseline.notes.iter().cloned());
        self.publish();
        if let Some(traffic) = baseline.median(Figure::IdleTraffic) {
            self.record(Figure::IdleTrafficWithoutState, traffic);
        }
        let both = |figure| self.outcome.median(figure).zip(baseline.median(figure));
        let cores = both(Figure::IdleCpu).map_or(0.0, |(with, without)| with + without);
        if let Some((with, without)) = both(Figure::Heap) {
            self.record(Figure::StateHeap, with - without);
        }
        self.note_if_cpu_bound("the two idle clusters", cores)
    }

    fn idle(&mut self) -> Result<()> {
        sleep(Duration::from_secs(self.run.timing.settle_s).max(PAUSE));
        let usage = CpuUsage::start()?;
        let bytes_before = self.network.sent_bytes()?;
        sleep(Duration::from_secs(self.run.timing.idle_s));
        let bytes = self.network.sent_bytes()? - bytes_before;
        let rate = bytes as f64 / usage.started.elapsed().as_secs_f64();
        self.record(Figure::IdleTraffic, rate / self.run.members as f64);
        self.record(Figure::IdleCpu, usage.cores()?);
        self.record(Figure::Heap, self.heap_per_node());
        Ok(())
    }

    fn changes<N: Node>(&mut self, cluster: &mut Cluster<N>) -> Result<()> {
        for change in 0..CHANGES {
            sleep(CHANGE_PAUSE);
            self.record_time(Figure::Change, cluster.change((change + 1) % self.run.members)?);
        }
        cluster.compare_contents()
    }

    fn partition<N: Node>(
        &mut self,
        cluster: &mut Cluster<N>,
        part: Part,
        length: Duration,
    ) -> Result<()> {
        sleep(PAUSE);
        cluster.wait_for_views()?;
        let healed = cluster.partition(length)?;
        let agreement = cluster.wait_for_agreement(healed)?;
        cluster.compare_contents()?;
        let lag = agreement.maps.saturating_sub(agreement.views);
        self.record_time(Figure::ViewsAfterHeal(part), agreement.views);
        self.record_time(Figure::MapsAfterHeal(part), agreement.maps);
        self.record_time(Figure::MapsAfterViews(part), lag);
        Ok(())
    }

    fn joiners<N: Node>(&mut self, cluster: &mut Cluster<N>) -> Result<()> {
        for _ in 0..JOINERS {
            sleep(PAUSE);
            self.record_time(Figure::Joiner, cluster.join_late()?);
        }
        Ok(())
    }

    /// Measures one size of state. The baseline of the memory is the same cluster before it is
    /// filled.
    fn scale<N: Node>(&mut self, cluster: &mut Cluster<N>) -> Result<()> {
        let keys = self.run.keys;
        let heap_before = self.heap_per_node();
        self.record_time(Figure::ScaleFill(keys), cluster.fill()?);
        cluster.compare_contents()?;
        sleep(PAUSE);
        self.record(Figure::ScaleHeap(keys), self.heap_per_node() - heap_before);
        self.record_time(Figure::ScaleJoiner(keys), cluster.join_late()?);
        Ok(())
    }

    /// Returns the live heap in bytes, without the allocator's overhead.
    fn heap_per_node(&self) -> f64 {
        // Both counters include reallocations.
        let heap = crate::HEAP.stats();
        (heap.bytes_allocated as f64 - heap.bytes_deallocated as f64) / self.run.members as f64
    }

    fn record_time(&mut self, figure: Figure, time: Duration) {
        self.record(figure, time.as_secs_f64());
    }

    fn record(&mut self, figure: Figure, value: f64) {
        eprintln!("{}: {figure:?} {value:.4}", self.run);
        self.outcome.samples.push((figure, value));
        self.publish();
    }

    fn note_if_cpu_bound(&mut self, user: &str, cores: f64) -> Result<()> {
        if cores > CPU_BOUND * available_parallelism()?.get() as f64 {
            self.note(&format!("CPU-bound, {user} used {cores:.1} cores"));
        }
        Ok(())
    }

    fn note(&mut self, text: &str) {
        let note = format!("{}: {text}", self.run);
        eprintln!("{note}");
        self.outcome.notes.push(note);
        self.publish();
    }

    fn publish(&self) {
        // The receiver is gone only if the process is about to exit.
        let _ = self.progress.send(self.outcome.clone());
    }
}

/// Measures the CPU time of this process.
struct CpuUsage {
    started: Instant,
    cpu_time_before: Duration,
}

impl CpuUsage {
    fn start() -> Result<Self> {
        Ok(Self { started: Instant::now(), cpu_time_before: cpu_time()? })
    }

    /// Returns the average number of busy cores since the start.
    fn cores(&self) -> Result<f64> {
        Ok((cpu_time()? - self.cpu_time_before).div_duration_f64(self.started.elapsed()))
    }
}

fn cpu_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}
