//! How soon a crash is known to all members, through closed streams.

use std::collections::BTreeSet;
use std::time::Duration;

use memberlist_protocol::{Config, Event, NodeState, StreamEnd};
use memberlist_simulator::network::{LinkModel, Network, ProcessId};
use memberlist_simulator::{Process, Time, Watch, World};

const MS: Duration = Duration::from_millis(1);

/// Collects reported deaths: the time, the reporting process, and the name of the dead member.
#[derive(Default)]
struct Deaths(Vec<(Time, ProcessId, String)>);

impl Watch for Deaths {
    fn happened(&mut self, at: Time, process: &Process, event: &Event) {
        if let Event::Gone(member) = event {
            self.0.push((at, process.id, member.id().to_string()));
        }
    }
}

/// Creates a cluster whose members watch each other.
fn cluster(seed: u64, size: usize, window: Duration, loss: f64) -> World<Deaths> {
    let network = Network::new(LinkModel::perfect(MS).with_loss(loss));
    let mut world = World::new(seed, network, Deaths::default());
    let mut config = Config::lan();
    config.crash_window = window;
    world.add_cluster(size, &config);
    world.run_for(Duration::from_secs(10));
    assert!(world.watch.0.is_empty());
    world
}

/// Crashes these processes. Returns the time until all others have reported all of the deaths.
fn time_to_all(world: &mut World<Deaths>, crashed: &[ProcessId]) -> Duration {
    let began = world.now();
    for id in crashed.iter() {
        world.crash(*id);
    }
    let others = world.processes().iter().filter(|process| process.is_up()).count();
    let known = |world: &World<Deaths>| world.watch.0.len() >= others * crashed.len();
    let at =
        world.run_until_holds(Duration::from_secs(60), MS, known).expect("all deaths are known");
    let names: BTreeSet<String> = crashed.iter().map(|id| format!("n{id}")).collect();
    assert!(world.watch.0.iter().all(|(_, _, name)| names.contains(name)), "a false death");
    at.since_start() - began.since_start()
}

#[test]
fn one_crash_is_known_to_all_members_after_the_window() {
    assert_known_after_the_window(&[2, 3, 4, 10, 100]);
}

#[test]
#[ignore = "a long run; `.ci/full simulate` includes it"]
fn long_runs_with_a_thousand_members_find_a_crash_as_soon() {
    assert_known_after_the_window(&[1000]);
}

fn assert_known_after_the_window(sizes: &[usize]) {
    for &size in sizes {
        for window in [200 * MS, 400 * MS] {
            let mut world = cluster(1, size, window, 0.0);
            let took = time_to_all(&mut world, &[1]);
            assert!(
                took >= window && took < window + 100 * MS,
                "{size} members, {window:?}: {took:?}"
            );
        }
    }
}

#[test]
fn a_fifth_of_the_members_can_crash_together() {
    let mut world = cluster(1, 200, 200 * MS, 0.0);
    let crashed: Vec<ProcessId> = (0..200).step_by(5).collect();
    let took = time_to_all(&mut world, &crashed);
    assert!(took < 600 * MS, "{took:?}");
}

/// A crashed member is no witness for another one.
#[test]
fn members_of_a_small_cluster_can_crash_together() {
    for (size, crashed) in [(4, 2), (5, 3), (8, 6)] {
        let mut world = cluster(1, size, 400 * MS, 0.0);
        let took = time_to_all(&mut world, &(1..=crashed).collect::<Vec<_>>());
        assert!(took < 600 * MS, "{crashed} of {size}: {took:?}");
    }
}

#[test]
#[ignore = "slow"]
fn packet_loss_delays_the_death_only_a_little() {
    for size in [3, 4, 200] {
        for seed in 0..10 {
            let mut world = cluster(seed, size, 200 * MS, 0.2);
            let took = time_to_all(&mut world, &[2]);
            assert!(took < 700 * MS, "{size} members, seed {seed}: {took:?}");
        }
    }
}

#[test]
fn a_restart_within_the_window_causes_no_event() {
    for size in [2, 3, 50] {
        let mut world = cluster(1, size, 400 * MS, 0.0);
        world.crash(1);
        world.run_for(300 * MS);
        world.restart(1, false);
        world.run_for(Duration::from_secs(20));
        assert_eq!(world.watch.0, [], "{size} members");
        let lists_all = |process: &Process| process.machine().unwrap().live_members() == size;
        assert!(world.processes().iter().all(lists_all));
    }
}

/// A proxy ends through which all streams went. Packets go directly, and a fifth of them is lost.
#[test]
#[ignore = "slow"]
fn running_members_stay_alive_when_their_proxy_ends() {
    for size in [2, 3, 50] {
        for seed in 0..20 {
            let mut world = cluster(seed, size, 400 * MS, 0.2);
            world.refuses_streams = true;
            for id in 0..size as ProcessId {
                world.cut_idle_streams(id, StreamEnd::Closed);
            }
            world.run_for(Duration::from_secs(3));
            assert_eq!(world.watch.0, [], "{size} members");
        }
    }
}

#[test]
fn a_running_member_whose_streams_are_cut_stays_alive() {
    for end in [StreamEnd::Closed, StreamEnd::Failed, StreamEnd::Goodbye] {
        let mut world = cluster(1, 50, 200 * MS, 0.2);
        for id in 0..50 {
            world.cut_idle_streams(id, end);
        }
        world.run_for(Duration::from_secs(30));
        assert_eq!(world.watch.0, [], "{end:?}");
        let deaths = |id| world.machine(id).unwrap().stats().crashes_declared;
        assert_eq!((0..50).map(deaths).sum::<u64>(), 0);
    }
}

#[test]
fn members_without_crash_detection_receive_an_ordinary_death() {
    let network = Network::new(LinkModel::perfect(MS));
    let mut world = World::new(1, network, Deaths::default());
    let mut old = Config::lan();
    old.crash_detection = false;
    for i in 0..30 {
        world.add(if i % 2 == 0 { old.clone() } else { Config::lan() });
    }
    for id in 1..30 {
        world.join(id, 0);
    }
    world.run_for(Duration::from_secs(20));
    let took = time_to_all(&mut world, &[7]);
    assert!(took < 600 * MS, "{took:?}");
    world.watch.0.clear();
    let took = time_to_all(&mut world, &[8]);
    assert!(took > Duration::from_secs(3), "{took:?}");
    let state = |id: ProcessId| world.machine(id).unwrap().member("n8").map(|member| member.state);
    assert!([0, 1].into_iter().all(|id| state(id) == Some(NodeState::Dead)));
}
