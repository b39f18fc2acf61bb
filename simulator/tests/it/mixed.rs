//! Clusters with two wire formats. Nodes that read Go's format only stand for Go nodes.

use std::time::Duration;

use memberlist_protocol::{Config, DropReason, Event, NodeState, StateBatch, WireFormat};
use memberlist_simulator::network::{LinkModel, Network, ProcessId};
use memberlist_simulator::{Process, Time, Watch, World};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Suspicions and deaths, which must not happen to members that were never down for long.
#[derive(Default)]
struct Alarms {
    suspected: Vec<String>,
    dead: Vec<String>,
}

impl Watch for Alarms {
    fn happened(&mut self, _: Time, process: &Process, event: &Event) {
        let (list, member) = match event {
            Event::Suspected(member) => (&mut self.suspected, member),
            Event::Gone(member) if member.state == NodeState::Dead => (&mut self.dead, member),
            _ => return,
        };
        list.push(format!("{} by {}", member.id(), process.id));
    }
}

fn speaking(format: WireFormat) -> Config {
    let mut config = Config::lan();
    config.wire_format = format;
    config
}

fn cluster(formats: &[WireFormat]) -> World<Alarms> {
    cluster_on(Network::new(LinkModel::perfect(MS)), formats)
}

fn connected_cluster(formats: &[WireFormat]) -> World<Alarms> {
    cluster_on(Network::new(LinkModel::perfect(MS)).with_connections(), formats)
}

fn cluster_on(network: Network, formats: &[WireFormat]) -> World<Alarms> {
    let mut world = World::new(5, network, Alarms::default());
    for (id, format) in formats.iter().enumerate() {
        world.add(speaking(*format));
        if id > 0 {
            world.join(id as ProcessId, 0);
            world.run_for(SECOND);
        }
    }
    world.run_for(5 * SECOND);
    world
}

/// Whether every member lists all members as alive.
fn agree(world: &World<Alarms>) -> bool {
    let machines = world.processes().iter().filter_map(Process::machine);
    let all = world.processes().len();
    machines.into_iter().all(|machine| {
        let alive = machine.members().filter(|member| member.state == NodeState::Alive);
        alive.count() == all
    })
}

fn assert_quiet(world: &World<Alarms>) {
    let none = Vec::<String>::new();
    assert_eq!((&world.watch.suspected, &world.watch.dead), (&none, &none));
}

/// Stops a process, with or without a leave message, and starts one with another format in its
/// place.
fn replace(world: &mut World<Alarms>, id: ProcessId, format: WireFormat, leaves: bool) {
    if leaves {
        world.leave(id);
        world.run_for(5 * SECOND);
    }
    world.set_config(id, speaking(format));
    world.restart(id, false);
    let seed = (id + 1) % world.processes().len() as ProcessId;
    assert!(world.join(id, seed).is_some());
    world.run_for(30 * SECOND);
    assert!(agree(world), "after n{id} has changed to {format:?}");
}

/// Returns the number of all packets sent, and of those in Go's format.
fn sent(world: &World<Alarms>) -> (u64, u64) {
    let stats = world.processes().iter().filter_map(Process::machine).map(|m| *m.stats());
    stats.fold((0, 0), |(all, hashicorp), stats| {
        (all + stats.packets_sent, hashicorp + stats.packets_sent_hashicorp)
    })
}

/// Go nodes are replaced one by one. Then Go's format is switched off.
#[test]
fn a_rolling_replacement_ends_in_the_native_format() {
    use WireFormat::{Hashicorp, Mixed, Native};
    for leaves in [true, false] {
        let mut world = cluster(&[Hashicorp; 5]);
        assert!(agree(&world));
        for id in 0..5 {
            replace(&mut world, id, Mixed, leaves);
        }
        assert_quiet(&world);
        let before = sent(&world);
        world.run_for(30 * SECOND);
        let after = sent(&world);
        assert!(after.0 > before.0 + 200, "{before:?} {after:?}");
        assert_eq!(after.1, before.1, "no member uses Go's format any more");
        for id in 0..5 {
            replace(&mut world, id, Native, leaves);
        }
        assert_quiet(&world);
    }
}

/// The other members of a mixed cluster use the native format among themselves.
#[test]
fn each_peer_gets_packets_in_its_own_format() {
    use WireFormat::{Hashicorp, Mixed};
    let mut world = cluster(&[Mixed, Mixed, Hashicorp, Mixed]);
    world.run_for(20 * SECOND);
    assert!(agree(&world));
    let before = sent(&world);
    world.run_for(60 * SECOND);
    let after = sent(&world);
    let (all, hashicorp) = (after.0 - before.0, after.1 - before.1);
    // In each interval, each of four members pings one of three others and gets an ack. Six of the
    // twelve pairs contain the member that reads Go's format only.
    assert!((all * 4 / 10..all * 6 / 10).contains(&hashicorp), "{hashicorp} of {all}");
    assert_quiet(&world);
}

/// A node discards what it has stored about a member's format when its process ends. So a new
/// process with another format is not suspected.
#[test]
fn a_member_that_returns_with_another_format_is_not_suspected() {
    use WireFormat::{Hashicorp, Mixed};
    let mut world = cluster(&[Mixed; 5]);
    world.run_for(20 * SECOND);
    for id in 1..5 {
        replace(&mut world, id, Hashicorp, false);
        replace(&mut world, id, Mixed, false);
    }
    assert_quiet(&world);
}

/// This works without relays, stream pings and pings of the other member.
#[test]
fn an_unanswered_ping_is_repeated_in_the_other_format() {
    use WireFormat::{Hashicorp, Mixed, Native};
    for (first, then) in [(Mixed, Hashicorp), (Hashicorp, Native)] {
        let mut world = World::new(5, Network::new(LinkModel::perfect(MS)), Alarms::default());
        let mut prober = speaking(Mixed);
        prober.stream_ping = false;
        let silent = |format| {
            let mut config = speaking(format);
            config.probe_interval = Duration::ZERO;
            config
        };
        let (prober, other) = (world.add(prober), world.add(silent(first)));
        world.join(other, prober);
        world.run_for(20 * SECOND);
        world.set_config(other, silent(then));
        world.restart(other, false);
        world.join(other, prober);
        world.run_for(20 * SECOND);
        assert!(agree(&world), "{then:?}");
        assert_quiet(&world);
    }
}

#[test]
fn updates_pass_between_the_formats() {
    use WireFormat::{Hashicorp, Mixed};
    let mut world = cluster(&[Mixed, Hashicorp, Mixed]);
    world.run_for(20 * SECOND);
    for id in 0..3 {
        world.update_meta(id, format!("of n{id}").into());
    }
    world.run_for(5 * SECOND);
    for machine in world.processes().iter().filter_map(Process::machine) {
        for id in 0..3 {
            let member = machine.member(&format!("n{id}")).unwrap();
            assert_eq!(member.node.meta, format!("of n{id}"));
        }
    }
    assert_quiet(&world);
}

/// Only a ping or an ack shows a member's format, and all partners of a node may use Go's.
#[test]
#[ignore = "slow"]
fn member_state_passes_between_two_mixed_nodes_that_are_not_partners() {
    const MEMBERS: u32 = 40;
    let owner = MEMBERS - 1;
    for reader in 35..owner {
        let mut formats = [WireFormat::Hashicorp; MEMBERS as usize];
        formats[owner as usize] = WireFormat::Mixed;
        formats[reader as usize] = WireFormat::Mixed;
        let mut world = connected_cluster(&formats);
        world.update_state(owner, &StateBatch::new().set("key", "value"));
        // Each member is probed within two rounds.
        world.run_for(2 * MEMBERS * SECOND);
        let copy = world.machine(reader).unwrap().member_state(&format!("n{owner}"));
        assert_eq!(copy.get_str("key"), Some("value"), "n{reader}");
    }
}

#[test]
#[ignore = "slow"]
fn mixed_nodes_without_go_nodes_probe_only_their_partners() {
    const MEMBERS: u64 = 100;
    let mut world = connected_cluster(&[WireFormat::Mixed; MEMBERS as usize]);
    world.run_for(120 * SECOND);
    let before = world.network.handshakes();
    world.run_for(60 * SECOND);
    let handshakes = world.network.handshakes() - before;
    assert!(handshakes < MEMBERS, "{handshakes} handshakes in a minute");
}

/// They do not form a cluster, and each counts the packets in the other format.
#[test]
fn nodes_without_a_common_format_stay_apart_and_count_the_reason() {
    use WireFormat::{Hashicorp, Native};
    let mut world = cluster(&[Native, Hashicorp]);
    for (id, other) in [(0, 1), (1, 0)] {
        world.join(id, other);
    }
    world.run_for(30 * SECOND);
    for (id, other) in [(0, 1), (1, 0)] {
        let to = world.process(other).addr;
        world.with_machine(id, |machine| machine.send(to.into(), "hello".into())).unwrap().unwrap();
    }
    world.run_for(SECOND);
    for machine in world.processes().iter().filter_map(Process::machine) {
        assert_eq!(machine.live_members(), 1);
        assert_eq!(machine.stats().drops(DropReason::WrongFormat), 1);
    }
}
