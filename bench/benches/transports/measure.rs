//! The measurements.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use memberlist::protocol::message::{Alive, Message};
use memberlist::protocol::wire::{PacketWriter, Room};
use memberlist::protocol::{Dialect, Versions};
use memberlist::transport::Destination;
use memberlist::{AnyTransport, Config, Transport};

use crate::node::{Column, corpus, pair, quiet, start};

pub(crate) const BULK_BYTES: usize = 50_000_000;
/// The largest reliable message is 20 MiB.
const BULK_PIECE_BYTES: usize = BULK_BYTES / 3;
const PINGS: usize = 3000;
const PACKET_BYTES: usize = 1100;
const MEASURED: Duration = Duration::from_secs(3);
const CLUSTER: usize = 50;
const MEMBERS: usize = 1000;
const META_BYTES: usize = 21;
const JOINS: usize = 15;

pub(crate) struct Times {
    pub(crate) median: Duration,
    pub(crate) p99: Duration,
    pub(crate) count: usize,
}

impl Times {
    fn of(mut times: Vec<Duration>) -> Self {
        times.sort();
        let at = |share: usize| times[(times.len() - 1) * share / 100];
        Self { median: at(50), p99: at(99), count: times.len() }
    }
}

/// Sends pings one after the other. With `bulk`, that many bytes are sent to the same node
/// meanwhile.
pub(crate) async fn ping(column: Column, bulk: Option<usize>) -> Times {
    let corpus = corpus();
    let [a, b] = pair(column).await;
    for _ in 0..100 {
        a.ping("b").await.expect("a warm-up ping");
    }
    let sent = Arc::new(AtomicBool::new(bulk.is_none()));
    if bulk.is_some() {
        let (a, sent) = (a.clone(), Arc::clone(&sent));
        tokio::spawn(async move {
            for _ in 0..3 {
                a.send_reliable("b", corpus.payload(BULK_PIECE_BYTES)).await.expect("the bulk");
            }
            sent.store(true, Ordering::Relaxed);
        });
    }
    let mut times = Vec::new();
    while match bulk {
        Some(_) => !sent.load(Ordering::Relaxed),
        None => times.len() < PINGS,
    } {
        times.push(a.ping("b").await.expect("a ping"));
    }
    a.shutdown().await;
    b.shutdown().await;
    Times::of(times)
}

/// Returns the packets a second that arrive if one sender is as fast as possible.
pub(crate) async fn packets(column: Column) -> f64 {
    let corpus = corpus();
    let (from, to) = (column.bind(), column.bind());
    let (from, addr) = (Arc::new(from), Destination::from(to.advertise_addr()));
    let (over, sender) = (Arc::new(AtomicBool::new(false)), Arc::clone(&from));
    let sending = {
        let over = Arc::clone(&over);
        tokio::spawn(async move {
            let mut sent = 0_u32;
            while !over.load(Ordering::Relaxed) {
                // A packet that the transport rejects counts as lost.
                let _ = sender.send_packet(&addr, corpus.payload(PACKET_BYTES)).await;
                sent += 1;
                if sent.is_multiple_of(16) {
                    tokio::task::yield_now().await;
                }
            }
        })
    };
    let mut buf = vec![0; 65_536];
    let mut receive = async || {
        std::future::poll_fn(|cx| to.poll_recv_packet(cx, &mut buf)).await.expect("a packet");
    };
    receive().await;
    let (began, mut received) = (Instant::now(), 0_u32);
    while began.elapsed() < MEASURED {
        receive().await;
        received += 1;
    }
    let rate = f64::from(received) / began.elapsed().as_secs_f64();
    over.store(true, Ordering::Relaxed);
    let _ = sending.await;
    from.close().await;
    to.close().await;
    rate
}

/// Returns the megabytes a second in large reliable messages.
pub(crate) async fn throughput(column: Column) -> f64 {
    const PIECES: usize = 8;
    const PIECE_BYTES: usize = 16_000_000;
    let corpus = corpus();
    let [a, b] = pair(column).await;
    a.send_reliable("b", corpus.payload(PIECE_BYTES)).await.expect("a warm-up");
    let began = Instant::now();
    for _ in 0..PIECES {
        a.send_reliable("b", corpus.payload(PIECE_BYTES)).await.expect("a message");
    }
    let rate = (PIECES * PIECE_BYTES) as f64 / 1e6 / began.elapsed().as_secs_f64();
    a.shutdown().await;
    b.shutdown().await;
    rate
}

/// Returns the median time in which a new node joins a seed with 1,000 members.
pub(crate) async fn push_pull(column: Column) -> Duration {
    // The listed members do not exist, so nothing may be sent to them.
    let silent = |name: &str| {
        let mut config = quiet(name);
        config.protocol.gossip_interval = Duration::ZERO;
        config.protocol.crash_detection = false;
        config
    };
    let (seed, _) = start(column, silent("seed")).await;
    // The seed accepts updates only from a member.
    let (sender, _) = start(column, silent("sender")).await;
    sender.join([seed.addr().to_string()]).await.expect("the join");
    let to = Destination::from(seed.addr());
    for first in (0..MEMBERS).step_by(10) {
        sender.transport().send_packet(&to, &ten_members(first)).await.expect("the updates");
        let deadline = Instant::now() + Duration::from_secs(10);
        while seed.member_count() < first + 10 {
            assert!(Instant::now() < deadline, "the seed has not accepted the updates");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let mut times = Vec::new();
    for i in 0..JOINS {
        let (joiner, _) = start(column, silent(&format!("joiner{i}"))).await;
        let began = Instant::now();
        joiner.join([seed.addr().to_string()]).await.expect("the join");
        times.push(began.elapsed());
        assert!(joiner.member_count() >= MEMBERS);
        joiner.shutdown().await;
    }
    seed.shutdown().await;
    sender.shutdown().await;
    Times::of(times).median
}

/// Returns a packet with ten members, whose addresses are not in use.
fn ten_members(first: usize) -> Vec<u8> {
    let names: Vec<String> = (first..first + 10).map(|i| format!("member-{i:04}")).collect();
    let room = Room { head: 0, tail: 0, max_packet_bytes: 1150 };
    let mut buf = Vec::new();
    let mut writer = PacketWriter::new(&mut buf, Dialect::Native, true, room);
    for (i, node) in (first..).zip(&names) {
        let addr = ([127, 9, (i >> 8) as u8, i as u8], 7946).into();
        let meta = corpus().payload(META_BYTES);
        let versions = Versions::default();
        let alive = Alive { incarnation: 1, node, addr, wide_ipv4: false, meta, versions };
        assert!(writer.push(&Message::Alive(alive)));
    }
    writer.finish();
    buf
}

/// Returns the CPU time of each node in an idle cluster, in milliseconds a second.
pub(crate) async fn idle(column: Column) -> f64 {
    const WATCHED: Duration = Duration::from_secs(20);
    let mut nodes = Vec::new();
    for i in 0..CLUSTER {
        nodes.push(start(column, Config::lan(format!("n{i}"))).await);
    }
    let seed = nodes[0].0.addr().to_string();
    for (node, _) in &nodes[1..] {
        node.join([seed.as_str()]).await.expect("the join");
    }
    while nodes.iter().any(|(node, _)| node.member_count() < CLUSTER) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // Wait until the updates have been sent and the connections are open.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let before = cpu_time();
    tokio::time::sleep(WATCHED).await;
    let spent = cpu_time() - before;
    for (node, _) in nodes {
        node.shutdown().await;
    }
    spent.as_secs_f64() * 1e3 / WATCHED.as_secs_f64() / CLUSTER as f64
}

/// Returns the memory of each end of a connection, in bytes. It compares the same transports before
/// and after they open connections between all pairs.
pub(crate) async fn memory_per_connection(column: Column) -> f64 {
    const TRANSPORTS: usize = 40;
    let transports: Vec<_> = (0..TRANSPORTS).map(|_| column.bind()).collect();
    // The first connection of a transport also allocates memory that all its connections share.
    for pair in transports.chunks(2) {
        exchange_packets(&pair[0], &pair[1]).await;
    }
    let before = resident_bytes();
    for (i, from) in transports.iter().enumerate() {
        for to in &transports[i + 1..] {
            exchange_packets(from, to).await;
        }
    }
    let after = resident_bytes();
    for transport in &transports {
        transport.close().await;
    }
    (after - before) / (TRANSPORTS * (TRANSPORTS - 1) - TRANSPORTS) as f64
}

/// Sends a packet in each direction.
async fn exchange_packets(a: &AnyTransport, b: &AnyTransport) {
    for (from, to) in [(a, b), (b, a)] {
        let sent = from.send_packet(&to.advertise_addr().into(), b"hello").await;
        sent.expect("a packet");
        let mut buf = [0; 65_536];
        let received = std::future::poll_fn(|cx| to.poll_recv_packet(cx, &mut buf)).await;
        to.confirm_packet(&received.expect("it arrives").1);
    }
}

fn resident_bytes() -> f64 {
    field("/proc/self/status", "VmRSS:").map_or(f64::NAN, |kib| kib * 1024.0)
}

fn field(file: &str, name: &str) -> Option<f64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// User and system time of this process so far, in the hundredths of a second that Linux counts in.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name in brackets may hold spaces; the times are fields 14 and 15 of the line.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}
