//! The experiments of the papers, repeated with this implementation, and measurements of its own
//! features.

pub mod convergence;
pub mod dissemination;
pub mod gray;
pub mod lifeguard;
mod limits;
pub mod outages;
pub mod scale;
pub mod swim;
pub mod zones;

use std::time::Duration;

use memberlist_protocol::Config;

use crate::network::{Delay, LinkModel, PacketModel, StreamModel};
use crate::parallel::{Stop, map};

/// The parameters of a run of an experiment.
pub struct Effort<'a> {
    /// The number of parallel runs.
    pub jobs: usize,
    /// The random seed. The seed of each run is derived from it and from the number of the run.
    pub seed: u64,
    /// Stops the experiment early.
    pub stop: Stop,
    /// Called after each run with the number of finished runs, and of all runs.
    pub progress: &'a mut dyn FnMut(usize, usize),
}

/// Returns a link of a data centre, with about half a millisecond of delay.
pub fn lan_link(loss: f64) -> LinkModel {
    let delay = Delay::Exponential(Duration::from_micros(300), Duration::from_micros(200));
    LinkModel {
        packets: PacketModel { delay, loss, duplicate: 0.0 },
        // TCP repeats lost packets, so loss delays a stream and does not end it.
        streams: StreamModel { delay, loss: 0.0 },
    }
}

/// Returns the same settings without eager gossip, view digests, delta sync, crash detection and
/// ring probes. Updates then spread by gossip ticks, members exchange whole states, and probes find
/// all failures, as in Go.
pub fn ticks_only(mut config: Config) -> Config {
    config.eager_gossip_spacing = Duration::ZERO;
    config.delta_sync = false;
    config.crash_detection = false;
    config.ring_probes = false;
    config
}

/// Returns the same settings with the failure detector of the papers: no ring probes, verification
/// or isolation.
pub fn as_published(mut config: Config) -> Config {
    config.ring_probes = false;
    config.verify_deaths = false;
    config.isolation_timeout = Duration::ZERO;
    config
}

/// Derives the seed of one run.
fn run_seed(seed: u64, run: usize) -> u64 {
    (seed ^ 0x9e37_79b9_7f4a_7c15).wrapping_add((run as u64).wrapping_mul(0xd134_2543_de82_ef95))
}

/// Runs all jobs. The result of a stopped job is `None`.
fn run_all<J: Sync, R: Send>(
    jobs: &[J],
    effort: &mut Effort<'_>,
    run: impl Fn(&J, &Stop) -> R + Sync,
) -> Vec<Option<R>> {
    let (total, mut done) = (jobs.len(), 0);
    let (stop, progress) = (effort.stop.clone(), &mut effort.progress);
    let finish = |job: &J| {
        let result = run(job, &stop);
        (!stop.is_requested()).then_some(result)
    };
    let results = map(effort.jobs, jobs, &stop, finish, |_| {
        done += 1;
        progress(done, total);
    });
    results.into_iter().map(Option::flatten).collect()
}
