//! A cluster over a network whose packets need connections.

use std::time::Duration;

use memberlist_protocol::Config;
use memberlist_simulator::World;
use memberlist_simulator::network::{LinkModel, Network};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns a cluster that has been idle for a minute.
fn idle_cluster(members: usize) -> World {
    let network = Network::new(LinkModel::perfect(Duration::from_millis(1))).with_connections();
    let mut world = World::new(1, network, ());
    world.add_cluster(members, &Config::lan());
    world.run_for(MINUTE);
    world
}

#[test]
#[ignore = "slow"]
fn an_idle_cluster_makes_few_handshakes() {
    const MEMBERS: usize = 200;
    const MINUTES: u32 = 5;
    let mut world = idle_cluster(MEMBERS);
    // Up to eight partners, whose connections both ends use, and a random member now and then. A
    // member can be a partner on two rings.
    let opened = world.network.handshakes() as f64 / MEMBERS as f64;
    assert!((3.9..5.0).contains(&opened), "{opened} handshakes of a node in the first minute");
    let before = world.network.handshakes();
    world.run_for(MINUTE * MINUTES);
    let handshakes = (world.network.handshakes() - before) as f64;
    let rate = handshakes / MEMBERS as f64 / f64::from(MINUTES);
    // One of 128 probes goes to any member.
    assert!(rate < 0.6, "{rate} handshakes of a node in a minute");
}
