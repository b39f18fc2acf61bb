//! A mass join: all processes join through one seed member at the same time, until all list each
//! other.

use std::time::Duration;

use memberlist_protocol::{Config, Event};

use super::Spread;
use super::update::bytes_sent;
use crate::network::{Network, ProcessId};
use crate::parallel::Stop;
use crate::process::Process;
use crate::time::Time;
use crate::world::{Watch, World};

/// The time until a process repeats a rejected join.
const RETRY: Duration = Duration::from_secs(1);

/// Counts the pairs of processes that list each other, and collects rejected joins.
#[derive(Default)]
struct Pairs {
    known: usize,
    wanted: [usize; 3],
    reached: [Option<Time>; 3],
    refused: Vec<ProcessId>,
}

impl Watch for Pairs {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        match event {
            Event::Joined(_) => {
                self.known += 1;
                for (reached, &wanted) in self.reached.iter_mut().zip(&self.wanted) {
                    if reached.is_none() && self.known >= wanted {
                        *reached = Some(at);
                    }
                }
            }
            // A false death removes the pair again.
            Event::Gone(_) => self.known -= 1,
            Event::JoinDone { result: Err(_), .. } => self.refused.push(process.id),
            _ => {}
        }
    }
}

/// Runs one mass join. Returns `None` if it was stopped.
pub fn one(
    config: &Config,
    network: Network,
    members: usize,
    seed: u64,
    limit: Duration,
    stop: &Stop,
) -> Option<Spread> {
    let pairs = members * members;
    let wanted = [pairs.div_ceil(2), (pairs * 99).div_ceil(100), pairs];
    let watch = Pairs { wanted, ..Pairs::default() };
    let mut world = World::new(seed, network, watch);
    world.set_stop(stop.clone());
    for _ in 0..members {
        world.add(config.clone());
    }
    for id in 1..members as ProcessId {
        world.join(id, 0);
    }
    let end = world.now() + limit;
    while world.watch.known < pairs && world.now() < end && !stop.is_requested() {
        let next = (world.now() + RETRY).min(end);
        while world.now() < next && world.watch.known < pairs && !stop.is_requested() {
            world.run_until((world.now() + Duration::from_millis(50)).min(next));
        }
        for id in std::mem::take(&mut world.watch.refused) {
            world.join(id, 0);
        }
    }
    let took = world.now().as_secs_f64().max(f64::MIN_POSITIVE);
    let since_start = |at: Option<Time>| at.map(Time::since_start);
    let [half, most, all] = world.watch.reached.map(since_start);
    let bytes_per_second = bytes_sent(&world) as f64 / members as f64 / took;
    let handshakes = world.network.handshakes() as f64 / members as f64;
    let spread = Spread { half, most, all, bytes_per_second, handshakes };
    (!stop.is_requested()).then_some(spread)
}
