//! User broadcasts under load: each application receives each broadcast once and soon.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use memberlist_protocol::{Config, Event};
use memberlist_simulator::network::{LinkModel, Network, ProcessId};
use memberlist_simulator::{Process, Time, Watch, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// The broadcasts that applications received.
#[derive(Default)]
struct Deliveries {
    /// For each broadcast, the members that have it, and when the last one received it.
    received: BTreeMap<u32, (BTreeSet<ProcessId>, Time)>,
    repeated: u32,
}

impl Watch for Deliveries {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        let Event::UserMessage { payload, .. } = event else { return };
        let number = u32::from_be_bytes(payload[..4].try_into().unwrap());
        let (members, last) = self.received.entry(number).or_default();
        *last = at;
        self.repeated += u32::from(!members.insert(process.id));
    }
}

/// A load of broadcasts that some members send in turn.
struct Load {
    members: ProcessId,
    senders: ProcessId,
    per_second: u32,
    bytes: usize,
    time: Duration,
}

/// The result of a load.
#[derive(Debug)]
struct Outcome {
    accepted: usize,
    /// The number of accepted broadcasts that some member did not receive.
    incomplete: usize,
    /// The number of repeated deliveries.
    repeated: u32,
    /// The longest time until all members had a broadcast.
    slowest: Duration,
}

impl Load {
    /// Runs with the LAN preset and links of a millisecond.
    fn run(&self) -> Outcome {
        let network = Network::new(LinkModel::perfect(MS));
        let mut world = World::new(1, network, Deliveries::default());
        world.add_cluster(self.members as usize, &Config::lan());
        world.run_for(SECOND);
        let mut payload = vec![7; self.bytes];
        let mut accepted = BTreeMap::new();
        for number in 0..self.per_second * self.time.as_secs() as u32 {
            payload[..4].copy_from_slice(&number.to_be_bytes());
            if world.broadcast(number % self.senders, &payload) {
                accepted.insert(number, world.now());
            }
            world.run_for(SECOND / self.per_second);
        }
        world.run_for(10 * SECOND);
        let received = &world.watch.received;
        let is_complete = |number: &u32| {
            received
                .get(number)
                .is_some_and(|(members, _)| members.len() as u32 + 1 == self.members)
        };
        let took = received.iter().map(|(number, (_, last))| *last - accepted[number]);
        Outcome {
            accepted: accepted.len(),
            incomplete: accepted.keys().filter(|number| !is_complete(number)).count(),
            repeated: world.watch.repeated,
            slowest: took.max().unwrap_or_default(),
        }
    }
}

/// The load has more broadcasts than a member remembers individually.
#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_loads_deliver_each_broadcast_once() {
    let time = 45 * SECOND;
    let load = Load { members: 20, senders: 1, per_second: 200, bytes: 100, time };
    let outcome = load.run();
    assert_eq!((outcome.repeated, outcome.incomplete), (0, 0), "{outcome:?}");
}

#[test]
#[ignore = "slow"]
fn a_hundred_broadcasts_a_second_reach_all_members_within_a_second() {
    for senders in [1, 20] {
        let time = 5 * SECOND;
        let load = Load { members: 20, senders, per_second: 100, bytes: 1000, time };
        let outcome = load.run();
        assert_eq!((outcome.accepted, outcome.incomplete), (500, 0), "{outcome:?}");
        assert!(outcome.slowest < SECOND && outcome.repeated == 0, "{outcome:?}");
    }
}

/// The limit follows from `Config::user_broadcast_bytes_per_second`.
#[test]
#[ignore = "slow"]
fn accepted_broadcasts_above_the_limit_are_neither_late_nor_lost() {
    let config = Config::lan();
    let each = (config.gossip_nodes + 2) * (1000 + 64);
    let limit = config.user_broadcast_bytes_per_second / each;
    let (time, per_second) = (5 * SECOND, 400);
    let load = Load { members: 20, senders: 1, per_second, bytes: 1000, time };
    let outcome = load.run();
    let accepted = outcome.accepted / 5;
    assert!((limit..limit * 13 / 10).contains(&accepted), "{accepted} a second, not {limit}");
    assert!(outcome.slowest < SECOND, "{outcome:?}");
    assert_eq!((outcome.incomplete, outcome.repeated), (0, 0), "{outcome:?}");
}
