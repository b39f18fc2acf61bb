//! The allocations for each packet of an idle cluster, and for each reliable message.
//!
//! These tests have their own process, because they count all allocations of the process.

#![allow(clippy::print_stderr)]

use std::alloc::System;
use std::sync::Mutex;
use std::time::Duration;

use memberlist::net::NetTransport;
use memberlist::protocol::{PacketKind, Stats};
use memberlist::security::{Keyring, SecretKey};
use memberlist::transport::lock;
use memberlist::{Config, Encryption, Memberlist};
use memberlist_tests::cluster::builder;
use memberlist_tests::{Cluster, agree, within};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
/// Lets one test count at a time.
static COUNTING: Mutex<()> = Mutex::new(());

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

/// Counts work that an idle cluster does not have. On a busy machine, a late answer causes such
/// work at any time.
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
    let _counting = lock(&COUNTING);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for encrypted in [false, true] {
        let allocations = runtime.block_on(allocations_per_packet(encrypted));
        let shown = format!("encrypted: {encrypted}, allocations a packet: {allocations:.2}");
        eprintln!("{shown}");
        assert!(allocations <= MOST_ALLOCATIONS, "{shown}");
    }
}

/// Returns the allocations for each message that concurrent callers send to a fast reader.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn allocations_per_message(callers: usize) -> f64 {
    const MESSAGES: usize = 20_000;
    let cluster = Cluster::in_memory(1);
    let (receiver, mut messages) = builder(0).messages();
    let _receiver = cluster.start_and_join(0, receiver).await;
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    let sender = cluster.start_and_join(1, builder(1)).await;

    let region = Region::new(ALLOCATOR);
    let mut tasks = tokio::task::JoinSet::new();
    for sender in vec![sender; callers] {
        tasks.spawn(async move {
            for _ in 0..MESSAGES / callers {
                sender.send_reliable("n0", vec![7; 100]).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    region.change().allocations as f64 / MESSAGES as f64
}

/// A message that waits for its sender's turn needs a task, and so several further allocations.
#[test]
fn messages_stop_waiting_for_turns_when_the_inbox_has_room_again() {
    let _counting = lock(&COUNTING);
    let never_full = allocations_per_message(100);
    let once_full = allocations_per_message(2000);
    assert!(once_full < never_full + 2.0, "{once_full} allocations instead of {never_full}");
}

/// The sockets are real, because the in-memory network allocates for each write.
#[test]
fn large_messages_reuse_their_buffers() {
    const MESSAGES: usize = 50;
    const BYTES: usize = 64 * 1024;
    let _counting = lock(&COUNTING);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let allocated = runtime.block_on(async {
        let transport = NetTransport::bind_addr("127.0.0.1:0".parse().unwrap()).unwrap();
        let (receiver, mut messages) = builder(0).messages();
        let receiver = receiver.start(transport).await.unwrap();
        let mut config = Config::lan("sender");
        config.protocol.compression = false;
        let sender = Memberlist::bind("127.0.0.1:0", config).await.unwrap();
        sender.join(receiver.addr()).await.unwrap();
        tokio::spawn(async move { while messages.next().await.is_some() {} });

        let payload = memberlist::Bytes::from(vec![7; BYTES]);
        sender.send_reliable("n0", payload.clone()).await.unwrap();
        let region = Region::new(ALLOCATOR);
        for _ in 0..MESSAGES {
            sender.send_reliable("n0", payload.clone()).await.unwrap();
        }
        region.change().bytes_allocated / MESSAGES
    });
    assert!(allocated < 3 * BYTES, "{allocated} bytes");
}

#[test]
fn an_idle_stream_keeps_no_large_buffers() {
    let _counting = lock(&COUNTING);
    let kept = heap_after_large_requests();
    assert!(kept < 500_000, "{kept} bytes");
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn heap_after_large_requests() -> usize {
    let cluster = Cluster::in_memory(1);
    let (server, mut requests) = builder(0).requests();
    let _server = cluster.start_and_join(0, server).await;
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond(vec![7; 1 << 20]);
        }
    });
    let client = cluster.start_and_join(1, builder(1)).await;

    let region = Region::new(ALLOCATOR);
    for _ in 0..3 {
        client.request("n0", "", Duration::from_secs(10)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(15)).await;
    let change = region.change();
    change.bytes_allocated.saturating_sub(change.bytes_deallocated)
}
