//! The experiments of the Lifeguard paper (Dadgar, Phillips, Currey 2018, §V). They measure how
//! often healthy members are declared dead, and how fast crashed ones are.
//!
//! **Interval**: `C` of 128 members have anomalies of length `D` at the same time, separated by
//! healthy intervals `I`, for two minutes. During an anomaly, a member neither sends nor receives.
//! Packets that arrive meanwhile are delivered at its end. A false positive is the death of a
//! member without anomalies, in any member's view. Members with anomalies do not count, since
//! declaring them dead can be right.
//!
//! **Threshold**: `C` members stop for good at the same time.

mod detection;
mod intervals;
mod report;

use std::time::Duration;

use memberlist_protocol::{Config, Lifeguard};
use serde::Serialize;

pub use detection::Detection;
pub use intervals::Intervals;
pub use report::report;

use super::Effort;

/// The size of the paper's cluster.
pub const MEMBERS: usize = 128;

/// The parts of Lifeguard that are switched on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub enum Variant {
    /// No part.
    Swim,
    /// LHA-Probe, with one addition to the paper: a node whose timers are late gives its running
    /// probes more time.
    ///
    /// One setting enables both. In the interval experiment, the addition prevents most false
    /// positives.
    LhaProbe,
    /// LHA-Suspicion.
    LhaSuspicion,
    /// The buddy system only.
    Buddy,
    /// All parts, and this library's additions to the failure detector: its default settings.
    Lifeguard,
}

impl Variant {
    /// All variants in the order of the paper.
    pub const ALL: [Self; 5] =
        [Self::Swim, Self::LhaProbe, Self::LhaSuspicion, Self::Buddy, Self::Lifeguard];

    /// Returns the name that the paper uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Swim => "SWIM",
            Self::LhaProbe => "LHA-Probe",
            Self::LhaSuspicion => "LHA-Suspicion",
            Self::Buddy => "Buddy System",
            Self::Lifeguard => "Lifeguard",
        }
    }

    fn parts(self) -> Lifeguard {
        let mut parts = Lifeguard::OFF;
        match self {
            Self::Swim => {}
            Self::LhaProbe => parts.health_aware_probe = true,
            Self::LhaSuspicion => parts.dynamic_suspicion = true,
            Self::Buddy => parts.buddy_system = true,
            Self::Lifeguard => parts = Lifeguard::ON,
        }
        parts
    }
}

/// The suspicion timeouts: alpha and beta of the paper.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Tuning {
    /// `suspicion_mult`.
    pub alpha: u32,
    /// `suspicion_max_timeout_mult`.
    pub beta: u32,
    /// Whether eager gossip, view digests, delta sync, crash detection and ring probes are
    /// disabled.
    pub ticks_only: bool,
    /// Whether closed streams show crashes. The paper measures how soon probes find a failure.
    pub crash_detection: bool,
}

impl Tuning {
    /// The values of the paper.
    pub const PAPER: Self = Self { alpha: 5, beta: 6, ticks_only: false, crash_detection: false };
    /// The defaults of Go memberlist and of this library.
    pub const GO: Self = Self { alpha: 4, beta: 6, ticks_only: false, crash_detection: false };

    /// Returns the settings of a member.
    pub fn config(self, variant: Variant) -> Config {
        let mut config = match variant {
            Variant::Lifeguard => Config::lan(),
            _ => super::as_published(Config::lan()),
        };
        config.suspicion_mult = self.alpha;
        config.suspicion_max_timeout_mult = self.beta;
        config.lifeguard = variant.parts();
        config.crash_detection = self.crash_detection;
        if self.ticks_only { super::ticks_only(config) } else { config }
    }
}

/// The extent of the experiments.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Grid {
    /// The numbers of members with anomalies (C).
    pub concurrent: Vec<usize>,
    /// The lengths of an anomaly in milliseconds (D).
    pub durations_ms: Vec<u64>,
    /// The healthy times between two anomalies in milliseconds (I).
    pub intervals_ms: Vec<u64>,
    /// The time in microseconds that a slow member needs for each packet that arrived during an
    /// anomaly. With 0, it handles all of them at once.
    pub service_time_us: u64,
    /// The number of runs of each combination.
    pub repetitions: usize,
    /// The number of members that stop one by one, for each variant.
    pub victims: usize,
    /// The number of members that stop together, for each variant and each other C.
    pub victims_together: usize,
}

impl Grid {
    /// The extent of the paper.
    pub fn full() -> Self {
        Self {
            concurrent: vec![1, 4, 8, 12, 16, 20, 24, 28, 32],
            durations_ms: vec![128, 512, 2048, 8192, 32768],
            intervals_ms: vec![1, 16, 256, 4096, 16384],
            service_time_us: 0,
            repetitions: 3,
            victims: 1000,
            victims_together: 200,
        }
    }

    /// A part that shows the differences within a minute.
    pub fn small() -> Self {
        Self {
            concurrent: vec![8, 24],
            durations_ms: vec![2048, 32768],
            intervals_ms: vec![16, 4096],
            service_time_us: 0,
            repetitions: 1,
            victims: 50,
            victims_together: 50,
        }
    }
}

/// The results of both experiments with one tuning.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Results {
    /// The tuning.
    pub tuning: Tuning,
    /// The extent.
    pub grid: Grid,
    /// The random seed.
    pub seed: u64,
    /// The interval experiment, with a row for each combination. Repetitions are added up.
    pub intervals: Vec<Intervals>,
    /// The threshold experiment, with a row for each C and variant.
    pub detection: Vec<Detection>,
    /// The number of finished runs, and of all runs.
    pub runs: (usize, usize),
}

/// Runs both experiments.
pub fn run(tuning: Tuning, grid: &Grid, effort: &mut Effort<'_>) -> Results {
    let (jobs, mut done) = (jobs(grid), 0);
    let total = jobs.len();
    let (seed, stop, progress) = (effort.seed, effort.stop.clone(), &mut effort.progress);
    let outcomes = crate::parallel::map(
        effort.jobs,
        &jobs,
        &stop,
        |job| job.run(tuning, Duration::from_micros(grid.service_time_us), seed, &stop),
        |_| {
            done += 1;
            progress(done, total);
        },
    );
    // Runs that were stopped early do not count.
    let outcomes: Vec<Outcome> = outcomes.into_iter().flatten().flatten().collect();
    let runs = (outcomes.len(), total);
    let (mut intervals, mut detection) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Outcome::Interval(one) => intervals::add(&mut intervals, one),
            Outcome::Threshold(one) => detection::add(&mut detection, one),
        }
    }
    let detection = detection::summarise(detection);
    Results { tuning, grid: grid.clone(), seed, intervals, detection, runs }
}

/// One run.
enum Job {
    Interval { variant: Variant, c: usize, d: Duration, i: Duration, run: usize },
    Threshold { variant: Variant, c: usize, run: usize },
}

enum Outcome {
    Interval(Intervals),
    Threshold(detection::Samples),
}

impl Job {
    fn run(
        &self,
        tuning: Tuning,
        service_time: Duration,
        seed: u64,
        stop: &crate::parallel::Stop,
    ) -> Option<Outcome> {
        match *self {
            Self::Interval { variant, c, d, i, run } => {
                let seed = super::run_seed(seed, run);
                let anomaly =
                    intervals::Anomaly { members: c, length: d, interval: i, service_time };
                intervals::run(tuning, variant, anomaly, seed, stop).map(Outcome::Interval)
            }
            Self::Threshold { variant, c, run } => {
                let seed = super::run_seed(seed, run);
                detection::run(tuning, variant, c, seed, stop).map(Outcome::Threshold)
            }
        }
    }
}

/// Lists the runs. All variants of a combination have the same run number, so the same members have
/// anomalies.
fn jobs(grid: &Grid) -> Vec<Job> {
    let mut jobs = Vec::new();
    let mut run = 0;
    for &c in &grid.concurrent {
        for &d in &grid.durations_ms {
            for &i in &grid.intervals_ms {
                for _ in 0..grid.repetitions {
                    run += 1;
                    let (d, i) = (Duration::from_millis(d), Duration::from_millis(i));
                    jobs.extend(Variant::ALL.map(|variant| Job::Interval {
                        variant,
                        c,
                        d,
                        i,
                        run,
                    }));
                }
            }
        }
        let victims = if c == 1 { grid.victims } else { grid.victims_together };
        for _ in 0..victims.div_ceil(c) {
            run += 1;
            jobs.extend(Variant::ALL.map(|variant| Job::Threshold { variant, c, run }));
        }
    }
    jobs
}
