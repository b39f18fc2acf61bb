//! The allocations for each packet of an idle cluster, whose nodes reuse their memory.
//!
//! This test has its own process, because it counts all allocations of the process.

#![allow(clippy::print_stderr)]

use std::alloc::System;
use std::time::Duration;

use memberlist::net::NetTransport;
use memberlist::protocol::{PacketKind, Stats};
use memberlist::security::{Keyring, SecretKey};
use memberlist::{Config, Encryption, Memberlist};
use memberlist_tests::{agree, within};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The limit for each packet that a node sends or receives.
const MOST_ALLOCATIONS: f64 = 0.5;
const NODES: usize = 4;
const PACKETS: u64 = 2000;
const SAMPLE_TIME: Duration = Duration::from_millis(100);

type Node = Memberlist<NetTransport>;

async fn start(number: usize, encrypted: bool) -> Node {
    let mut config = Config::lan(format!("node-{number}"));
    config.protocol.probe_interval = Duration::from_millis(10);
    config.protocol.probe_timeout = Duration::from_millis(9);
    // Exchanges of states and crash detection use streams, not packets.
    config.protocol.crash_detection = false;
    config.protocol.push_pull_interval = Duration::ZERO;
    // An update of the metrics allocates, and is not a part of any packet.
    config.metrics.interval = Duration::MAX;
    if encrypted {
        let key = SecretKey::from_bytes(&[7; 16]).unwrap();
        config.encryption = Some(Encryption::new(Keyring::new(key)));
    }
    let transport = NetTransport::bind_addr("127.0.0.1:0".parse().unwrap()).unwrap();
    Memberlist::start(transport, config).await.unwrap()
}

async fn packets(nodes: &[Node], count: impl Fn(&Stats) -> u64) -> u64 {
    let mut packets = 0;
    for node in nodes {
        packets += count(&node.stats().await.unwrap());
    }
    packets
}

fn all(stats: &Stats) -> u64 {
    stats.packets_sent + stats.packets_received
}

/// Counts work that an idle cluster does not have. On a busy machine, a late answer causes such work at any time.
fn other_work(stats: &Stats) -> u64 {
    stats.probes_unanswered_direct + stats.syncs + stats.packets_sent_of(PacketKind::Gossip).packets
}

/// Returns the allocations and the packets of a short time, if the cluster was idle in it.
async fn idle_sample(nodes: &[Node]) -> Option<(usize, u64)> {
    let work_before = packets(nodes, other_work).await;
    let packets_before = packets(nodes, all).await;
    // Reading the counters allocates too, so it happens outside the region.
    let region = Region::new(ALLOCATOR);
    tokio::time::sleep(SAMPLE_TIME).await;
    let change = region.change();
    let counted = packets(nodes, all).await - packets_before;
    let was_idle = packets(nodes, other_work).await == work_before;
    was_idle.then_some((change.allocations + change.reallocations, counted))
}

/// Returns the allocations for each packet of an idle cluster.
async fn allocations_per_packet(encrypted: bool) -> f64 {
    let mut nodes = Vec::new();
    for number in 0..NODES {
        nodes.push(start(number, encrypted).await);
    }
    let seed = nodes[0].addr().to_string();
    for node in &nodes[1..] {
        node.join([&seed]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    let mut allocations = 0;
    let mut counted = 0;
    let counting = async {
        while counted < PACKETS {
            let sample = idle_sample(&nodes).await.unwrap_or_default();
            allocations += sample.0;
            counted += sample.1;
        }
    };
    within("enough packets of an idle cluster", counting).await;
    for node in &nodes {
        node.shutdown().await;
    }
    allocations as f64 / counted as f64
}

#[test]
fn packets_need_few_allocations() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for encrypted in [false, true] {
        let allocations = runtime.block_on(allocations_per_packet(encrypted));
        let shown = format!("encrypted: {encrypted}, allocations a packet: {allocations:.2}");
        eprintln!("{shown}");
        assert!(allocations <= MOST_ALLOCATIONS, "{shown}");
    }
}
