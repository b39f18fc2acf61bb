//! Replaces the key of a cluster several times, while all nodes send messages to each other.
//!
//! Six nodes have the WAN settings, a key, a label and compression. They use real UDP and TCP sockets on loopback. Each
//! node sends numbered reliable messages to each other one, also during the rotations.
//!
//! One node after another calls `rotate()`. This takes one probe interval, because the old key is kept for messages
//! that were encrypted with it. At the end, every message must have arrived exactly once, no node may have been
//! suspected, and each node must have only the last key.
//!
//! The second part runs three regions on the in-memory network, in virtual time. One region is cut off during a rotation.
//! The rotation keeps the old key, the region gets the new key at its return, and a repeat finishes the rotation.
//!
//! ```text
//! cargo run --release --example wan_rotation
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use memberlist::memory::{LinkConfig, MemoryNetwork};
use memberlist::net::NetTransport;
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::{Builder, Config, Encryption, KeysError, Memberlist, Messages, Stats};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Node = Memberlist<NetTransport>;
type Failure = Box<dyn Error + Send + Sync>;
/// How often each message arrived. Its text names the sender, the receiver and the number.
type Arrived = BTreeMap<String, usize>;

const NODES: usize = 6;
const ROTATIONS: usize = 4;
/// The interval between two messages from one node to another.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);
/// Filler that makes messages long enough for compression.
const FILLER: &str = " and so on, and so forth, as in a text that says the same again";
/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(120);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&format!("FAILED: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Failure> {
    let key = SecretKey::generate(KeySize::Bits256)?;
    say(&format!("{NODES} nodes, WAN settings, key {}", key.fingerprint()));
    let (mut nodes, mut receivers) = (Vec::new(), JoinSet::new());
    for i in 0..NODES {
        let (node, messages) = start(&format!("node-{i}"), &key).await?;
        nodes.push(node);
        receivers.spawn(collect(messages));
    }
    let seed = nodes[0].addr().to_string();
    try_join_all(nodes[1..].iter().map(|node| node.join([&seed]))).await?;
    until("all nodes know each other", || nodes.iter().all(|n| n.alive_members().len() == NODES))
        .await?;

    let stop = Arc::new(AtomicBool::new(false));
    let mut senders = JoinSet::new();
    for from in &nodes {
        for to in nodes.iter().filter(|to| to.name() != from.name()) {
            senders.spawn(send(from.clone(), to.name().to_owned(), Arc::clone(&stop)));
        }
    }

    let mut last = key.fingerprint();
    for i in 0..ROTATIONS {
        let node = &nodes[i % NODES];
        let began = Instant::now();
        let keys = node.keys().ok_or("the nodes have no keys")?;
        let (new, report) = keys.rotate().await?;
        let (members, took) = (report.answers.len(), began.elapsed().as_secs_f64());
        say(&format!("{} replaced {last} by {new} on {members} nodes, {took:.3} s", node.name()));
        last = new;
    }
    try_join_all(nodes.iter().map(probes_others)).await?;

    stop.store(true, Ordering::Relaxed);
    let mut sent = 0;
    while let Some(done) = senders.join_next().await {
        sent += done??;
    }
    for node in &nodes {
        let held = node.keys().map(|keys| keys.local()).unwrap_or_default();
        if held.len() != 1 || held[0].fingerprint != last {
            return Err(format!("{} has other keys than the last one", node.name()).into());
        }
        let suspicions = node.stats().await?.suspicions;
        if suspicions > 0 {
            return Err(format!("{} suspected others {suspicions} times", node.name()).into());
        }
    }
    // Acknowledged messages are in the queue of the receiver, which `collect` reads until its end.
    join_all(nodes.iter().map(Node::shutdown)).await;
    let mut arrived = Arrived::new();
    while let Some(of_one) = receivers.join_next().await {
        arrived.extend(of_one?);
    }
    if arrived.len() != sent || arrived.values().any(|times| *times != 1) {
        let times: usize = arrived.values().sum();
        return Err(format!("{sent} sent, {} arrived, {times} times", arrived.len()).into());
    }
    say(&format!("all {sent} messages arrived exactly once; no node was suspected"));
    tokio::time::pause();
    rotate_during_a_cut(&key).await
}

async fn rotate_during_a_cut(key: &SecretKey) -> Result<(), Failure> {
    let network = MemoryNetwork::new(1);
    network
        .set_default_link(LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() });
    let addrs: Vec<_> = (1..=6).map(|host| SocketAddr::from(([10, 0, 0, host], 7946))).collect();
    let mut nodes = Vec::new();
    for (name, addr) in ["eu1", "eu2", "us1", "us2", "ap1", "ap2"].into_iter().zip(&addrs) {
        let mut config = Config::wan(name);
        config.protocol.zone = name[..2].to_owned();
        config.seeds = vec![addrs[0].to_string()];
        config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
        nodes.push(Memberlist::start(network.bind(*addr)?, config).await?);
    }
    let is_whole = || nodes.iter().all(|node| node.alive_members().len() == nodes.len());
    until("the regions form a cluster", is_whole).await?;

    network.partition(&addrs[..4], &addrs[4..]);
    until("the cut is detected", || nodes.iter().all(|node| node.member_count() <= 4)).await?;
    say("three regions in virtual time; ap is cut off");
    let keys = nodes[0].keys().ok_or("the nodes have no keys")?;
    match keys.rotate().await {
        Err(KeysError::WouldLockOut { key, report, .. }) => {
            let failed: Vec<&str> = report.failed.iter().map(|name| name.as_str()).collect();
            say(&format!("eu1 activated a new key, and kept {key} for {}", failed.join(" and ")));
        }
        other => return Err(format!("the rotation did not wait for ap: {other:?}").into()),
    }

    network.heal();
    let healed = tokio::time::Instant::now();
    let have_both_keys =
        || nodes.iter().all(|node| node.keys().is_some_and(|keys| keys.local().len() == 2));
    until("ap returns", || is_whole() && have_both_keys()).await?;
    say(&format!("ap is back with the new key, {:.1?} after the repair", healed.elapsed()));
    let (new, report) = keys.rotate().await?;
    say(&format!("the repeated rotation left only {new} on {} nodes", report.answers.len()));
    Ok(())
}

async fn start(name: &str, key: &SecretKey) -> Result<(Node, Messages), Failure> {
    let mut config = Config::wan(name);
    config.label = "wan-rotation".to_owned();
    config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
    // This is the default.
    config.protocol.compression = true;
    let (builder, messages) = Builder::new(config).messages();
    let transport = NetTransport::bind_addr(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    Ok((builder.start(transport).await?, messages))
}

/// Sends numbered messages to another node until `stop` is set. Returns their number.
async fn send(from: Node, to: String, stop: Arc<AtomicBool>) -> Result<usize, Failure> {
    let mut sent = 0;
    while !stop.load(Ordering::Relaxed) {
        let text = format!("{} to {to}: {sent}{}", from.name(), FILLER.repeat(10));
        let outcome = from.send_reliable(&to, text).await;
        outcome.map_err(|error| format!("{} to {to}: {error}", from.name()))?;
        sent += 1;
        sleep(MESSAGE_INTERVAL).await;
    }
    Ok(sent)
}

/// Counts the messages of one node until it is shut down.
async fn collect(mut messages: Messages) -> Arrived {
    let mut arrived = Arrived::new();
    while let Some(message) = messages.next().await {
        let text = String::from_utf8_lossy(&message.payload).into_owned();
        *arrived.entry(text).or_default() += 1;
    }
    arrived
}

/// Waits until a node has started and completed another probe.
async fn probes_others(node: &Node) -> Result<(), Failure> {
    let begun = node.stats().await?.probes;
    let waiting = async {
        while ended_probes(&node.stats().await?) <= begun {
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    timeout(BOUND, waiting).await.map_err(|_| format!("{} does not probe", node.name()))?
}

fn ended_probes(stats: &Stats) -> u64 {
    let by_packet = stats.probes_acked_direct + stats.probes_acked_indirect;
    by_packet + stats.probes_acked_stream + stats.probes_failed
}

async fn until(what: &str, holds: impl Fn() -> bool) -> Result<(), Failure> {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    Ok(timeout(BOUND, waiting).await.map_err(|_| format!("{what}: not within {BOUND:?}"))?)
}

fn say(line: &str) {
    // An error means that standard output is closed.
    let _ = writeln!(std::io::stdout(), "{line}");
}
