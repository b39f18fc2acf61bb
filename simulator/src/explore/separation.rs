//! Two clusters that never join must stay apart, even if a process of one starts at the address of
//! a crashed member of the other.
//!
//! Members send updates, pings and states to a crashed member's address for seconds, and try to
//! reconnect for a day. None of this may introduce the process that now uses the address.

use std::time::Duration;

use memberlist_protocol::Event;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::actual_state::{member_of, process_of};
use super::check::Violation;
use super::scenario::Scenario;
use crate::network::ProcessId;
use crate::parallel::Stop;
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World};

const SECOND: Duration = Duration::from_secs(1);
/// The number of reused addresses in a run.
const REUSES: usize = 3;
/// The number of probe intervals between two reuses. In this time, crashed members may or may not
/// be declared dead.
const INTERVALS: std::ops::Range<u32> = 5..40;

/// Reports the first event about a member of the other cluster.
#[derive(Default)]
struct Separation {
    /// The number of processes in the first cluster. They have the lowest numbers.
    first: ProcessId,
    violation: Option<Violation>,
}

impl Watch for Separation {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        let other = member_of(event).and_then(|member| process_of(member.id()));
        let Some(other) = other else { return };
        if (other < self.first) != (process.id < self.first) {
            let what = format!("n{} lists n{other} of another cluster", process.id);
            self.violation.get_or_insert(Violation { check: "separation", at, what });
        }
    }
}

/// Runs two small clusters with the settings of a scenario, and returns the first event across
/// clusters.
pub(super) fn find_merged_clusters(scenario: &Scenario, stop: &Stop) -> Option<Violation> {
    let mut rng = StdRng::seed_from_u64(scenario.seed ^ 0x5e9a_7a7e);
    let (first, second) = (rng.random_range(2..=5), rng.random_range(2..=4));
    let watch = Separation { first, violation: None };
    let mut world = World::new(scenario.seed, scenario.network(), watch);
    world.set_replay_protection(scenario.replay_protection);
    world.set_stop(stop.clone());
    for id in 0..first + second {
        world.add(scenario.config_of(id, 1));
        join_own_cluster(&mut world, id);
    }
    for _ in 0..REUSES {
        pass(&mut world, scenario, &mut rng);
        // A process of one cluster starts at the address of a crashed member of the other.
        let (mut crashed, mut moved) =
            (rng.random_range(0..first), rng.random_range(first..first + second));
        if rng.random() {
            std::mem::swap(&mut crashed, &mut moved);
        }
        let addr = world.process(crashed).addr;
        world.crash(crashed);
        world.run_for(scenario.config.probe_interval.mul_f64(rng.random_range(0.0..10.0)));
        world.restart_at(moved, addr);
        join_own_cluster(&mut world, moved);
        pass(&mut world, scenario, &mut rng);
        world.restart(crashed, true);
        join_own_cluster(&mut world, crashed);
    }
    pass(&mut world, scenario, &mut rng);
    world.watch.violation.take()
}

/// Lets a random time pass, after which crashed members may or may not be declared dead.
fn pass(world: &mut World<Separation>, scenario: &Scenario, rng: &mut StdRng) {
    world.run_for(scenario.config.probe_interval * rng.random_range(INTERVALS));
}

fn join_own_cluster(world: &mut World<Separation>, id: ProcessId) {
    let first = world.watch.first;
    let is_own = |other: &&Process| {
        other.id != id && other.is_member() && (other.id < first) == (id < first)
    };
    let through = world.processes().iter().find(is_own).map(|process| process.id);
    if let Some(through) = through {
        world.join(id, through);
    }
    world.run_for(SECOND);
}

#[cfg(test)]
mod tests {
    use memberlist_protocol::Config;

    use super::*;
    use crate::network::{LinkModel, Network};

    #[test]
    fn a_join_between_two_clusters_is_detected() {
        let watch = Separation { first: 1, violation: None };
        let network = Network::new(LinkModel::perfect(Duration::from_millis(1)));
        let mut world = World::new(1, network, watch);
        world.add(Config::lan());
        world.add(Config::lan());
        world.run_for(SECOND);
        assert_eq!(world.watch.violation, None);
        world.join(0, 1);
        world.run_for(SECOND);
        assert_eq!(world.watch.violation.as_ref().map(|found| found.check), Some("separation"));
    }
}
