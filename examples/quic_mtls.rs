//! Replaces all certificates of a cluster over QUIC, and then the CA, while the nodes send messages.
//!
//! Five nodes on loopback use mutual TLS. Each has a certificate for its name. Each node sends numbered reliable
//! messages to each other one, and broadcasts, also while the certificates change:
//!
//! 1. Each node gets a new certificate of the same CA.
//! 2. All nodes trust both CAs.
//! 3. Each node gets a certificate of the new CA.
//! 4. All nodes trust only the new CA.
//!
//! At the end, every reliable message must have arrived exactly once. No node may have been suspected or declared dead.
//! A node with a certificate of the old CA must be rejected.
//!
//! ```text
//! cargo run --release --example quic_mtls
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use memberlist::quic::{ClusterCa, QuicConfig, QuicTransport, TlsConfig};
use memberlist::{Builder, Config, Event, Memberlist, Messages, NodeState, Subscription};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

type Node = Memberlist<QuicTransport>;
type Failure = Box<dyn Error + Send + Sync>;

const NODES: usize = 5;
/// The interval between two messages from one node to another.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between two broadcasts of one node.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(200);
/// The messages that each node must receive from each other one between two steps.
const MESSAGES_BETWEEN: usize = 50;
/// The longest time to wait. It is sufficient on a busy machine.
const BOUND: Duration = Duration::from_secs(120);

/// The messages that one node has received.
#[derive(Default)]
struct Arrived {
    /// How often each reliable message arrived. Its text names the sender, the receiver and the number.
    reliable: BTreeMap<String, usize>,
    broadcasts: usize,
}

/// The state that all senders and receivers share.
#[derive(Default)]
struct Traffic {
    stop: AtomicBool,
    /// The reliable messages that have arrived.
    arrived: AtomicUsize,
    /// The first error of a sender.
    failed: OnceLock<String>,
}

/// The nodes, and the tasks that send and receive.
struct Cluster {
    nodes: Vec<Node>,
    traffic: Arc<Traffic>,
    senders: JoinSet<Result<usize, Failure>>,
    broadcasters: JoinSet<Result<usize, Failure>>,
    receivers: JoinSet<Arrived>,
    watchers: Vec<JoinHandle<Vec<String>>>,
}

#[tokio::main]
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
    let (old, new) = (TlsConfig::cluster_ca()?, TlsConfig::cluster_ca()?);
    let cluster = Cluster::start(&old).await?;
    say(&format!("{NODES} nodes with certificates of the old CA exchange messages"));

    let both = [&old, &new];
    let steps: [(&str, &ClusterCa, &[&ClusterCa]); 4] = [
        ("has a new certificate of the old CA", &old, &[&old]),
        ("trusts both CAs", &old, &both),
        ("has a certificate of the new CA", &new, &both),
        ("trusts only the new CA", &new, &[&new]),
    ];
    for (what, issuer, trusted) in steps {
        cluster.reload(what, issuer, trusted).await?;
    }
    cluster.until_replaced().await?;
    say("all old connections are closed");

    reject_old_certificate(&cluster, &old, &both).await?;
    say("a node with a certificate of the old CA was rejected");
    cluster.end().await
}

impl Cluster {
    /// Starts nodes that know each other and exchange messages.
    async fn start(ca: &ClusterCa) -> Result<Self, Failure> {
        let traffic = Arc::new(Traffic::default());
        let (mut nodes, mut watchers, mut receivers) = (Vec::new(), Vec::new(), JoinSet::new());
        for i in 0..NODES {
            let name = format!("node-{i}");
            let (node, messages) = start(&name, tls(&name, ca, &[ca])?).await?;
            watchers.push(tokio::spawn(watch(node.subscribe())));
            receivers.spawn(collect(messages, Arc::clone(&traffic)));
            nodes.push(node);
        }
        let seed = nodes[0].addr().to_string();
        try_join_all(nodes[1..].iter().map(|node| node.join([&seed]))).await?;
        let known = || nodes.iter().all(|node| node.alive_members().len() == NODES);
        until("all nodes know each other", known).await?;

        let (mut senders, mut broadcasters) = (JoinSet::new(), JoinSet::new());
        for from in &nodes {
            broadcasters.spawn(broadcast(from.clone(), Arc::clone(&traffic)));
            for to in nodes.iter().filter(|to| to.name() != from.name()) {
                senders.spawn(send(from.clone(), to.name().to_owned(), Arc::clone(&traffic)));
            }
        }
        let cluster = Self { nodes, traffic, senders, broadcasters, receivers, watchers };
        cluster.await_messages().await?;
        Ok(cluster)
    }

    /// Gives every node a certificate of this CA, and the CAs to trust. To replace a CA, complete each step on all
    /// nodes before the next one.
    async fn reload(
        &self,
        what: &str,
        issuer: &ClusterCa,
        trusted: &[&ClusterCa],
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let before = self.handshakes();
        for node in &self.nodes {
            node.transport().reload(tls(node.name(), issuer, trusted)?)?;
            // In a real cluster, the nodes also change one after another.
            sleep(MESSAGE_INTERVAL).await;
        }
        let messages = self.await_messages().await?;
        let (handshakes, took) = (self.handshakes() - before, began.elapsed().as_secs_f64());
        say(&format!(
            "every node {what}: {messages} reliable messages arrived meanwhile, {handshakes} \
             new connections, {took:.3} s"
        ));
        Ok(())
    }

    /// Waits until many more messages have arrived. Returns their number.
    async fn await_messages(&self) -> Result<usize, Failure> {
        let (arrived, failed) = (&self.traffic.arrived, &self.traffic.failed);
        let before = arrived.load(Ordering::Relaxed);
        let enough = before + NODES * (NODES - 1) * MESSAGES_BETWEEN;
        let done = || arrived.load(Ordering::Relaxed) >= enough || failed.get().is_some();
        until("messages flow", done).await?;
        match failed.get() {
            Some(error) => Err(error.as_str().into()),
            None => Ok(arrived.load(Ordering::Relaxed) - before),
        }
    }

    /// Returns the number of connections so far.
    fn handshakes(&self) -> u64 {
        self.nodes.iter().map(|node| node.transport().stats().connections_dialled).sum()
    }

    /// Waits until each node has exactly one connection with each other one. Old connections are closed soon after new
    /// ones have replaced them.
    async fn until_replaced(&self) -> Result<(), Failure> {
        let settled = |node: &Node| {
            let connections = node.transport().connections();
            connections.len() == NODES - 1 && connections.iter().all(|of| of.in_use)
        };
        until("old connections are closed", || self.nodes.iter().all(settled)).await
    }

    /// Stops the traffic, and checks the results.
    async fn end(mut self) -> Result<(), Failure> {
        self.traffic.stop.store(true, Ordering::Relaxed);
        let sent = sum(&mut self.senders).await?;
        let broadcasts = sum(&mut self.broadcasters).await?;
        for node in &self.nodes {
            let (alive, suspicions) = (node.alive_members().len(), node.stats().await?.suspicions);
            if alive != NODES || suspicions > 0 {
                let name = node.name();
                return Err(format!(
                    "{name} lists {alive} live members and has {suspicions} suspicions"
                )
                .into());
            }
        }
        // Acknowledged messages are in the queue of the receiver, which `collect` reads until its end.
        join_all(self.nodes.iter().map(Node::shutdown)).await;
        for watcher in self.watchers {
            if let Some(event) = watcher.await?.first() {
                return Err(event.as_str().into());
            }
        }
        let mut arrived = Arrived::default();
        while let Some(of_one) = self.receivers.join_next().await {
            let of_one = of_one?;
            arrived.reliable.extend(of_one.reliable);
            arrived.broadcasts += of_one.broadcasts;
        }
        let (texts, times) = (arrived.reliable.len(), arrived.reliable.values().sum::<usize>());
        if texts != sent || times != sent {
            return Err(format!("{sent} sent, {texts} arrived, {times} times").into());
        }
        say(&format!(
            "all {sent} reliable messages arrived exactly once, and {} of {} copies of broadcasts, \
             which are best effort; no node was suspected",
            arrived.broadcasts,
            broadcasts * (NODES - 1)
        ));
        Ok(())
    }
}

/// Creates a certificate of this CA for one name, with the CAs to trust.
fn tls(name: &str, issuer: &ClusterCa, trusted: &[&ClusterCa]) -> Result<TlsConfig, Failure> {
    let node = issuer.issue(name)?;
    let trusted: String = trusted.iter().map(|ca| ca.cert_pem()).collect();
    let (cert, key) = (node.cert_pem.as_bytes(), node.key_pem.as_bytes());
    Ok(TlsConfig::from_pem(cert, key, trusted.as_bytes())?.bind_names(true)?)
}

async fn start(name: &str, tls: TlsConfig) -> Result<(Node, Messages), Failure> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let transport = QuicTransport::bind(QuicConfig::new(any_port, tls))?;
    let (builder, messages) = Builder::new(Config::lan(name)).messages();
    Ok((builder.start(transport).await?, messages))
}

/// Checks that a node with a certificate of the old CA is rejected. It trusts the same CAs as the others.
async fn reject_old_certificate(
    cluster: &Cluster,
    old: &ClusterCa,
    trusted: &[&ClusterCa],
) -> Result<(), Failure> {
    let failed = |node: &Node| node.transport().stats().handshakes_failed;
    let seed = &cluster.nodes[0];
    let before = failed(seed);
    let (late, _) = start("late", tls("late", old, trusted)?).await?;
    let joined = late.join([seed.addr().to_string()]).await;
    match joined {
        Ok(_) => return Err("a node with a certificate of the old CA has joined".into()),
        Err(error) => say(&format!("  its error: {error}")),
    }
    until("the rejected handshake is counted", || failed(seed) > before).await?;
    late.shutdown().await;
    match cluster.nodes.iter().any(|node| node.member("late").is_some()) {
        true => Err("the rejected node is a member".into()),
        false => Ok(()),
    }
}

/// Sends numbered messages to another node until `stop` is set. Returns their number.
async fn send(from: Node, to: String, traffic: Arc<Traffic>) -> Result<usize, Failure> {
    let mut sent = 0;
    while !traffic.stop.load(Ordering::Relaxed) {
        let text = format!("{} to {to}: {sent}", from.name());
        if let Err(error) = from.send_reliable(&to, text).await {
            let error = format!("{} to {to}: {error}", from.name());
            return Err(traffic.failed.get_or_init(|| error).as_str().into());
        }
        sent += 1;
        sleep(MESSAGE_INTERVAL).await;
    }
    Ok(sent)
}

/// Sends numbered broadcasts until `stop` is set. Returns their number.
async fn broadcast(from: Node, traffic: Arc<Traffic>) -> Result<usize, Failure> {
    let mut sent = 0;
    while !traffic.stop.load(Ordering::Relaxed) {
        from.broadcast(format!("{} to all: {sent}", from.name())).await?;
        sent += 1;
        sleep(BROADCAST_INTERVAL).await;
    }
    Ok(sent)
}

async fn sum(counts: &mut JoinSet<Result<usize, Failure>>) -> Result<usize, Failure> {
    let mut sum = 0;
    while let Some(count) = counts.join_next().await {
        sum += count??;
    }
    Ok(sum)
}

/// Counts the messages of one node until it is shut down.
async fn collect(mut messages: Messages, traffic: Arc<Traffic>) -> Arrived {
    let mut arrived = Arrived::default();
    while let Some(message) = messages.next().await {
        if message.reliable {
            let text = String::from_utf8_lossy(&message.payload).into_owned();
            *arrived.reliable.entry(text).or_default() += 1;
            traffic.arrived.fetch_add(1, Ordering::Relaxed);
        } else {
            arrived.broadcasts += 1;
        }
    }
    arrived
}

/// Collects suspicions and deaths until the node is shut down. There should be none.
async fn watch(mut events: Subscription) -> Vec<String> {
    let mut wrong = Vec::new();
    while let Some(event) = events.next().await {
        match event {
            Event::Suspected(member) => wrong.push(format!("{} was suspected", member.id())),
            Event::Left(member) if member.state == NodeState::Dead => {
                wrong.push(format!("{} was declared dead", member.id()));
            }
            _ => {}
        }
    }
    wrong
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
