//! Members that crash and return: at their address, at another one, or under another name. Also
//! members whose host gets another address while they run.

use std::time::Duration;

use memberlist_protocol::{Config, Event, NodeState};
use memberlist_simulator::network::{LinkModel, Network, ProcessId};
use memberlist_simulator::{Process, Time, Watch, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Counts conflicts, which a return must not cause.
#[derive(Default)]
struct Conflicts(u64);

impl Watch for Conflicts {
    fn happened(&mut self, _: Time, _: &Process, event: &Event) {
        self.0 += u64::from(matches!(event, Event::Conflict { .. }));
    }
}

fn cluster(n: usize, config: &Config, seed: u64) -> World<Conflicts> {
    let network = Network::new(LinkModel::perfect(MS));
    let mut world = World::new(seed, network, Conflicts::default());
    world.add_cluster(n, config);
    world.run_for(5 * SECOND);
    world
}

/// Whether a process lists another one as alive at its current address.
fn sees(world: &World<Conflicts>, of: ProcessId, other: ProcessId) -> bool {
    let process = world.process(other);
    let member = world.machine(of).and_then(|machine| machine.member(process.name.as_str()));
    member.is_some_and(|m| m.state == NodeState::Alive && m.addr() == process.addr)
}

/// Whether this process and all others list each other as alive.
fn is_back(world: &World<Conflicts>, id: ProcessId) -> bool {
    let others = world.processes().iter().map(|process| process.id).filter(|other| *other != id);
    others.into_iter().all(|other| sees(world, other, id) && sees(world, id, other))
}

/// Crashes a process and starts it again soon at its address without a join. Returns the time until
/// it is back.
fn restarted_alone(n: usize, config: &Config, down: Duration, seed: u64) -> Option<Duration> {
    let mut world = cluster(n, config, seed);
    let id = (n - 1) as ProcessId;
    world.crash(id);
    world.run_for(down);
    world.restart(id, false);
    let since = world.now();
    let back = world.run_until_holds(600 * SECOND, SECOND / 10, |world| is_back(world, id))?;
    Some(back - since)
}

#[test]
#[ignore = "slow"]
fn a_restarted_member_is_back_within_ten_seconds_without_joining() {
    for (n, seeds) in [(2, 20), (3, 20), (5, 20), (30, 5), (1000, 1)] {
        for seed in 0..seeds {
            for delta_sync in [true, false] {
                let mut config = Config::lan();
                config.delta_sync = delta_sync;
                let down = Duration::from_millis(100 + 1900 * seed / seeds);
                let took = restarted_alone(n, &config, down, seed);
                assert!(
                    took.is_some_and(|took| took <= 10 * SECOND),
                    "{n} members, seed {seed}, delta_sync {delta_sync}: {took:?}"
                );
            }
        }
    }
}

/// Crashes a process, and starts it at another address after all members have its death. It repeats
/// failed joins, as a program does. Returns the time until it is back, and the number of conflicts.
fn returns_elsewhere(n: usize, seed: u64) -> (Option<Duration>, u64) {
    let mut world = cluster(n, &Config::lan(), seed);
    let id = (n - 1) as ProcessId;
    world.crash(id);
    let is_dead = |world: &World<Conflicts>| {
        let mut machines = world.processes().iter().filter_map(Process::machine);
        machines.all(|machine| {
            machine.member(&format!("n{id}")).is_none_or(|member| member.state == NodeState::Dead)
        })
    };
    assert!(world.run_until_holds(120 * SECOND, SECOND / 10, is_dead).is_some(), "seed {seed}");
    world.restart(id, true);
    let since = world.now();
    world.join(id, 0);
    let back = world.run_until_holds(600 * SECOND, SECOND / 10, |world| is_back(world, id));
    (back.map(|back| back - since), world.watch.0)
}

#[test]
#[ignore = "slow"]
fn a_crashed_member_returns_at_another_address_within_fifteen_seconds_of_its_death() {
    for (n, seeds) in [(2, 10), (5, 10), (100, 3), (1000, 1)] {
        for seed in 0..seeds {
            let (took, conflicts) = returns_elsewhere(n, seed);
            let soon = took.is_some_and(|took| took <= 15 * SECOND);
            assert!(
                soon && conflicts == 0,
                "{n} members, seed {seed}: {took:?}, {conflicts} conflicts"
            );
        }
    }
}

/// The process returns before its crash is detected, and its join waits for that.
#[test]
fn a_join_waits_until_the_old_process_is_known_to_be_dead() {
    for (n, seeds) in [(2, 10), (5, 10), (100, 3)] {
        for seed in 0..seeds {
            let mut world = cluster(n, &Config::lan(), seed);
            let id = (n - 1) as ProcessId;
            world.restart(id, true);
            let since = world.now();
            world.join(id, 0);
            let back = world.run_until_holds(60 * SECOND, SECOND / 10, |world| is_back(world, id));
            let took = back.map(|back| back - since);
            let (soon, conflicts) = (took.is_some_and(|took| took <= 30 * SECOND), world.watch.0);
            assert!(
                soon && conflicts == 0,
                "{n} members, seed {seed}: {took:?}, {conflicts} conflicts"
            );
        }
    }
}

/// A process with another name takes the address of a crashed one.
#[test]
fn a_new_name_at_an_old_address_ends_the_old_name() {
    for seed in 0..10 {
        let mut world = cluster(5, &Config::lan(), seed);
        let newcomer = world.add(Config::lan());
        let addr = world.process(2).addr;
        world.crash(2);
        world.restart_at(newcomer, addr);
        world.join(newcomer, 0);
        let since = world.now();
        let is_gone = |world: &World<Conflicts>| {
            let others = [0, 1, 3, 4].map(|id| world.machine(id).and_then(|m| m.member("n2")));
            others.into_iter().flatten().all(|member| member.state == NodeState::Dead)
        };
        let gone = world.run_until_holds(60 * SECOND, SECOND / 100, is_gone);
        let took = gone.map(|gone| gone - since);
        assert!(took.is_some_and(|took| took <= 2 * SECOND), "seed {seed}: {took:?}");
        world.run_for(10 * SECOND);
        assert!([0, 1, 3, 4].into_iter().all(|id| sees(&world, id, newcomer)), "seed {seed}");
    }
}

/// Moves a running member. Returns the time until all list its new address, and the number of
/// conflicts.
fn moves(n: usize, seed: u64, keeps_former: bool) -> (Option<Duration>, u64) {
    let mut world = cluster(n, &Config::lan(), seed);
    let id = (n - 1) as ProcessId;
    let since = world.now();
    world.relocate(id, keeps_former);
    let back = world.run_until_holds(600 * SECOND, SECOND / 10, |world| is_back(world, id));
    world.run_for(30 * SECOND);
    assert!(is_back(&world, id), "{n} members, seed {seed}: it did not stay a member");
    (back.map(|back| back - since), world.watch.0)
}

#[test]
#[ignore = "slow"]
fn all_members_have_a_new_address_within_two_seconds() {
    for (n, seeds) in [(2, 10), (5, 10), (100, 3), (1000, 1)] {
        for seed in 0..seeds {
            let (took, conflicts) = moves(n, seed, seed % 2 == 0);
            let soon = took.is_some_and(|took| took <= 2 * SECOND);
            assert!(
                soon && conflicts == 0,
                "{n} members, seed {seed}: {took:?}, {conflicts} conflicts"
            );
        }
    }
}

/// A process of the second cluster starts at the address of a crashed member of the first one.
#[test]
fn a_reused_address_does_not_merge_two_clusters() {
    for seed in 0..10 {
        let mut world = cluster(4, &Config::lan(), seed);
        for id in 4..8 {
            world.add(Config::lan());
            if id > 4 {
                world.join(id, 4);
            }
            world.run_for(SECOND);
        }
        let addr = world.process(3).addr;
        world.crash(3);
        world.restart_at(7, addr);
        world.join(7, 4);
        world.run_for(120 * SECOND);
        for process in world.processes().iter().filter(|process| process.is_up()) {
            let first = |id: ProcessId| id < 4;
            for other in world.processes() {
                let known = process.machine().and_then(|m| m.member(other.name.as_str()));
                let apart = first(process.id) == first(other.id) || known.is_none();
                assert!(apart, "seed {seed}: {} lists {}", process.name, other.name);
            }
        }
    }
}
