//! QUIC's rate on paths that lose, reorder or queue packets, in virtual time.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use memberlist::memory::{LinkConfig, MemoryNetwork};
use memberlist::quic::{CongestionControl, QuicStream};
use memberlist::transport::lock;
use memberlist_tests::transport::{Fate, Hooks};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::quic_links::{
    SECOND, bind, bind_with, bind_with_hooks, cluster, connect, lossy_wan, set_round_trip,
    start_joined,
};
use crate::applications::requests::noise;

const MILLISECOND: Duration = Duration::from_millis(1);
const ROUND_TRIP: Duration = Duration::from_millis(150);

/// Returns the median time of transfers. Each of nine connections carries `count` of them in a row.
async fn median_time(
    algorithm: CongestionControl,
    link: LinkConfig,
    bytes: usize,
    count: usize,
) -> Duration {
    let cluster = cluster();
    let sent = vec![7; bytes];
    let mut received = vec![0; bytes];
    let mut times = Vec::new();

    for pair in 0..9 {
        set_round_trip(&cluster, ROUND_TRIP);
        let [a, b] = [0, 1].map(|side| bind_with(&cluster, 2 * pair + side, algorithm));
        let (mut near, mut far) = connect(&a, &b).await;
        cluster.network().set_default_link(link);

        for _ in 0..count {
            let began = Instant::now();
            tokio::try_join!(near.write_all(&sent), far.read_exact(&mut received)).unwrap();
            far.write_u8(0).await.unwrap();
            near.read_u8().await.unwrap();
            times.push(began.elapsed());
        }
    }

    times.sort();
    times[times.len() / 2]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_default_keeps_its_throughput_despite_random_loss() {
    let time = median_time(CongestionControl::default(), lossy_wan(), 4_000_000, 1).await;
    assert!(time <= 3 * SECOND, "{time:?}");
}

/// Sends a byte each second, as the probes of an idle node do.
async fn idle_for(seconds: u32, (near, far): &mut (QuicStream, QuicStream)) {
    for _ in 0..seconds {
        near.write_u8(0).await.unwrap();
        let (read, ()) = tokio::join!(far.read_u8(), sleep(SECOND));
        read.unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_default_keeps_its_throughput_on_a_longer_route() {
    let cluster = cluster();
    let sent = vec![7; 4_000_000];
    let mut received = vec![0; sent.len()];
    let mut times = Vec::new();

    for (pair, first_round_trip_ms) in [110, 110, 100, 80, 50].into_iter().enumerate() {
        set_round_trip(&cluster, first_round_trip_ms * MILLISECOND);
        let [a, b] = [0, 1].map(|side| bind(&cluster, 2 * pair + side));
        let mut ends = connect(&a, &b).await;
        cluster.network().set_default_link(lossy_wan());
        idle_for(20, &mut ends).await;

        let began = Instant::now();
        tokio::try_join!(ends.0.write_all(&sent), ends.1.read_exact(&mut received)).unwrap();
        times.push(began.elapsed());
    }

    times.sort();
    assert!(times[times.len() / 2] <= 4 * SECOND, "{times:?}");
}

/// quinn's BBR makes random choices that no seed controls, so the limit is wide.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn bbr_is_faster_than_cubic_at_random_loss() {
    let cubic = median_time(CongestionControl::Cubic, lossy_wan(), 4_000_000, 1).await;
    let bbr = median_time(CongestionControl::Bbr, lossy_wan(), 4_000_000, 1).await;
    assert!(cubic > 2 * bbr, "BBR took {bbr:?}, and CUBIC {cubic:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reordered_packets_slow_no_transfer() {
    let time_with = |jitter| {
        let link = LinkConfig { delay: ROUND_TRIP / 2, jitter, ..LinkConfig::default() };
        median_time(CongestionControl::default(), link, 60_000, 10)
    };

    let in_order = time_with(Duration::ZERO).await;
    for jitter in [2 * MILLISECOND, 15 * MILLISECOND] {
        let time = time_with(jitter).await;
        assert!(time <= in_order * 3 / 2, "{time:?} with {jitter:?}, and {in_order:?} without");
    }
}

/// Returns how long the slowest of 240 requests takes after this idle time.
async fn slowest_call_after(idle: Duration) -> Duration {
    let cluster = cluster();
    cluster.network().set_default_link(lossy_wan());
    let nodes = start_joined(&cluster, 2).await;
    sleep(idle).await;

    let call = async |number: usize| {
        let to = nodes[1 - number % 2].name();
        let mut slowest = Duration::ZERO;
        for _ in 0..3 {
            let began = Instant::now();
            nodes[number % 2].request(to, noise(number as u64, 20_000), 15 * SECOND).await.unwrap();
            slowest = slowest.max(began.elapsed());
        }
        slowest
    };
    join_all((0..80).map(call)).await.into_iter().max().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_callers_succeed_after_idle_minutes_with_loss() {
    // About one loss pattern in twelve stalls a request for 7 s, so one run would be a gamble.
    let mut times = Vec::new();
    for seconds in [300, 310, 320, 330, 340] {
        times.push(slowest_call_after(seconds * SECOND).await);
    }
    times.sort();
    assert!(times[2] <= 3 * SECOND, "{times:?}");
}

/// A link of 4 Mbit/s that several senders share.
struct Bottleneck {
    network: MemoryNetwork,
    excess: Excess,
    usage: Mutex<Usage>,
}

/// What a bottleneck does with packets above its rate.
#[derive(Clone, Copy)]
enum Excess {
    /// Packets wait for up to 100 ms.
    Queued,
    /// A burst of 30 kB passes without delay.
    Policed,
}

struct Usage {
    busy_until: Instant,
    packets: usize,
    dropped: usize,
}

impl Bottleneck {
    const TIME_PER_BYTE: Duration = Duration::from_micros(2);

    fn new(network: &MemoryNetwork, excess: Excess) -> Arc<Self> {
        let usage = Mutex::new(Usage { busy_until: Instant::now(), packets: 0, dropped: 0 });
        Arc::new(Self { network: network.clone(), excess, usage })
    }

    fn dropped_percent(&self) -> f64 {
        let usage = lock(&self.usage);
        100.0 * usage.dropped as f64 / usage.packets as f64
    }
}

impl Hooks for Bottleneck {
    fn packet_fate(&self, from: SocketAddr, to: SocketAddr, bytes: usize) -> Fate {
        let now = Instant::now();
        let mut usage = lock(&self.usage);
        let backlog = usage.busy_until.duration_since(now);
        let (max_backlog, wait) = match self.excess {
            Excess::Queued => (100 * MILLISECOND, backlog),
            Excess::Policed => (30_000 * Self::TIME_PER_BYTE, Duration::ZERO),
        };

        usage.packets += 1;
        if backlog > max_backlog {
            usage.dropped += 1;
            return Fate::Lost;
        }

        usage.busy_until = now + backlog + Self::TIME_PER_BYTE * bytes as u32;
        // Without jitter, the same sender would always find the queue full.
        let delay = ROUND_TRIP / 2 + wait;
        let link = LinkConfig { delay, jitter: MILLISECOND, ..LinkConfig::default() };
        self.network.set_link(from, to, link);
        Fate::Sent
    }
}

/// Returns the bytes that a stream carries in a minute.
async fn bytes_in_a_minute((near, far): &mut (QuicStream, QuicStream)) -> usize {
    let mut total = 0;
    let writing = async {
        loop {
            near.write_all(&[7; 16_384]).await.unwrap();
        }
    };
    let reading = async {
        let mut buffer = vec![0; 16_384];
        loop {
            total += far.read(&mut buffer).await.unwrap();
        }
    };
    assert!(timeout(60 * SECOND, async { tokio::join!(writing, reading) }).await.is_err());
    total
}

/// Runs one flow for each algorithm. Returns the share of the first flow and of the dropped
/// packets, in percent.
async fn compete(algorithms: &[CongestionControl], excess: Excess) -> (usize, f64) {
    let cluster = cluster();
    set_round_trip(&cluster, ROUND_TRIP);
    let bottleneck = Bottleneck::new(cluster.network(), excess);

    let mut transports = Vec::new();
    let mut flows = Vec::new();
    for (pair, algorithm) in algorithms.iter().enumerate() {
        let sender = bind_with_hooks(&cluster, 2 * pair, *algorithm, bottleneck.clone());
        let receiver = bind_with(&cluster, 2 * pair + 1, *algorithm);
        let mut ends = connect(&sender, &receiver).await;
        flows.push(async move { bytes_in_a_minute(&mut ends).await });
        transports.extend([sender, receiver]);
    }

    let bytes = join_all(flows).await;
    (100 * bytes[0] / bytes.iter().sum::<usize>(), bottleneck.dropped_percent())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_default_backs_off_at_a_full_queue() {
    let (_, cubic) = compete(&[CongestionControl::Cubic], Excess::Queued).await;
    let (_, own) = compete(&[CongestionControl::default()], Excess::Queued).await;
    assert!(own > 0.0 && own <= cubic * 1.25, "{own} % are dropped, and {cubic} % with CUBIC");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_default_leaves_a_share_to_cubic() {
    let algorithms = [CongestionControl::default(), CongestionControl::Cubic];
    let (queued, _) = compete(&algorithms, Excess::Queued).await;
    let (policed, _) = compete(&algorithms, Excess::Policed).await;
    assert!(queued <= 60 && policed <= 75, "{queued} % at a queue, {policed} % at a policer");
}

/// To an idle connection, the standing queue of other flows can look like a longer route.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_late_starter_takes_little_more_than_an_equal_share() {
    let cluster = cluster();
    set_round_trip(&cluster, ROUND_TRIP);
    let bottleneck = Bottleneck::new(cluster.network(), Excess::Queued);

    let mut transports = Vec::new();
    let mut flows = Vec::new();
    for pair in 0..6 {
        let is_late = pair == 0;
        let algorithm =
            if is_late { CongestionControl::default() } else { CongestionControl::Cubic };
        let sender = bind_with_hooks(&cluster, 2 * pair, algorithm, bottleneck.clone());
        let receiver = bind_with(&cluster, 2 * pair + 1, algorithm);
        let mut ends = connect(&sender, &receiver).await;
        transports.extend([sender, receiver]);

        flows.push(async move {
            if is_late {
                idle_for(60, &mut ends).await;
            } else {
                bytes_in_a_minute(&mut ends).await;
            }
            bytes_in_a_minute(&mut ends).await
        });
    }

    let bytes = join_all(flows).await;
    let equal_share = bytes.iter().sum::<usize>() / bytes.len();
    assert!(bytes[0] <= equal_share * 13 / 10, "{bytes:?}");
}
