//! The states of applications spread through the whole cluster, and only when they have changed.

use std::time::Duration;

use memberlist_protocol::Config;
use memberlist_simulator::World;
use memberlist_simulator::network::{LinkModel, Network, ProcessId};

const MEMBERS: ProcessId = 16;

fn cluster() -> World {
    let mut world = World::new(7, Network::new(LinkModel::perfect(Duration::from_millis(1))), ());
    world.add_cluster(MEMBERS as usize, &Config::lan());
    world
}

fn agree(world: &World) -> bool {
    let mut states = world.processes().iter().map(|process| process.application_state());
    let first = states.next().unwrap();
    states.all(|state| state == first)
}

#[test]
fn each_update_reaches_all_applications() {
    let mut world = cluster();
    let interval = Config::lan().push_pull_interval;
    for round in 0..5 {
        (0..MEMBERS).step_by(5).for_each(|id| world.update_application(id));
        assert!(!agree(&world), "round {round}");
        // Each exchange informs both sides, so the number of informed members nearly doubles in
        // each interval.
        let agreed = world.run_until_holds(interval * 12, interval, agree);
        assert!(agreed.is_some(), "round {round}");
    }
    // A restarted application has lost its state, and receives it again.
    world.restart(3, false);
    assert!(!agree(&world));
    assert!(world.run_until_holds(interval * 12, interval, agree).is_some());
}

#[test]
#[ignore = "slow"]
fn unchanged_states_are_not_sent_again() {
    let mut world = cluster();
    let interval = Config::lan().push_pull_interval;
    let measure = |world: &mut World| {
        let before = world.stream_bytes();
        world.run_for(interval * 20);
        world.stream_bytes() - before
    };
    let without = measure(&mut world);
    (0..MEMBERS).for_each(|id| world.update_application(id));
    let first = measure(&mut world);
    let later = measure(&mut world);
    assert!(agree(&world));
    assert!(without < later && later < first, "{without}, then {first}, then {later} bytes");
}
