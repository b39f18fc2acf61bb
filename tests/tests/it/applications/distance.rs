//! Messages and requests between distant members with a key, in virtual time.
//!
//! The streams of the in-memory network open in one round trip, as those of TCP do.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use memberlist::memory::LinkConfig;
use memberlist::quic::{QuicConfig, QuicTransport};
use memberlist::{Builder, Bytes, Config, Encryption, IncomingRequests, Messages, Transport};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{keyring, keys};
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, Setup, TestNode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::applications::requests::noise;

const SECOND: Duration = Duration::from_secs(1);
const ROUND_TRIP: Duration = Duration::from_millis(150);
const LONG_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Over {
    Memory,
    Quic,
}

impl Over {
    /// Binds this transport on the cluster's in-memory network.
    pub(crate) fn bind(self, cluster: &Cluster, number: usize) -> Inner {
        let host = cluster.network().bind(addr(number)).unwrap();
        if self == Self::Memory {
            return Inner::Memory(host);
        }
        let process = host.memory_process().unwrap();
        Inner::Quic(QuicTransport::bind(QuicConfig::in_memory(host, process).unwrap()).unwrap())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Message,
    Request,
}

const CASES: [(Over, Kind); 4] = [
    (Over::Memory, Kind::Message),
    (Over::Memory, Kind::Request),
    (Over::Quic, Kind::Message),
    (Over::Quic, Kind::Request),
];

/// A cluster whose node `n0` answers all requests.
pub(super) struct Distant {
    pub(super) cluster: Cluster,
    pub(super) nodes: Vec<TestNode>,
    /// The queue of `n0`.
    pub(super) messages: Option<Messages>,
}

impl Distant {
    /// Starts two nodes with WAN settings. `n0` reads its messages.
    pub(super) async fn pair(over: Over) -> Self {
        Self::start(over, 2, |name| Config::wan(name)).await.reading()
    }

    pub(super) async fn start(over: Over, size: usize, config: impl Fn(&str) -> Config) -> Self {
        let cluster = Cluster::at(Setup::QuicWithKeys, addr(0).ip());
        let mut distant = Self { cluster, nodes: Vec::new(), messages: None };
        distant.set_loss(0.0);
        for number in 0..size {
            let mut config = config(&format!("n{number}"));
            config.encryption = Some(Encryption::new(keyring(&[1])));
            let (builder, requests) = Builder::new(config).requests();
            let (builder, messages) = builder.messages();
            tokio::spawn(answer_all(requests));
            distant.messages.get_or_insert(messages);

            let node =
                distant.cluster.start_over(over.bind(&distant.cluster, number), builder).await;
            if number > 0 {
                node.join(addr(0)).await.unwrap();
            }
            distant.nodes.push(node);
        }
        sleep(5 * SECOND).await;
        distant
    }

    pub(super) fn reading(mut self) -> Self {
        let mut messages = self.messages.take().unwrap();
        tokio::spawn(async move { while messages.next().await.is_some() {} });
        self
    }

    fn set_loss(&self, loss: f64) {
        let link = LinkConfig { delay: ROUND_TRIP / 2, loss, ..LinkConfig::default() };
        self.cluster.network().set_default_link(link);
    }

    /// Sends a call from `n1` to `n0`, and returns its round trips.
    pub(super) async fn call(&self, kind: Kind, payload: impl Into<Bytes>) -> u32 {
        let began = Instant::now();
        match kind {
            Kind::Message => self.nodes[1].send_reliable("n0", payload).await.unwrap(),
            Kind::Request => {
                drop(self.nodes[1].request("n0", payload, LONG_TIMEOUT).await.unwrap())
            }
        }
        round_trips_since(began)
    }

    /// Sends a request with a timeout of 400 ms after each pause. Returns the number of failed
    /// ones.
    async fn count_short_timeouts(&self, pause: Duration, calls: usize) -> usize {
        let mut failed = 0;
        for _ in 0..calls {
            let answer = self.nodes[1].request("n0", "work", Duration::from_millis(400)).await;
            failed += usize::from(answer.is_err());
            sleep(pause).await;
        }
        failed
    }
}

async fn answer_all(mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let answer = if request.payload == "large" { noise(0, 3_000_000) } else { "done".into() };
        request.respond(answer);
    }
}

fn round_trips_since(began: Instant) -> u32 {
    began.elapsed().div_duration_f64(ROUND_TRIP).round() as u32
}

/// Returns the round trips of a small call without a stream. Over QUIC, probes keep the connection.
fn first_round_trips(over: Over, kind: Kind) -> u32 {
    match (over, kind) {
        (_, Kind::Message) => 1,
        (Over::Quic, Kind::Request) => 2,
        (Over::Memory, Kind::Request) => 3,
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_first_request_waits_for_its_stream() {
    for (over, kind) in CASES {
        let distant = Distant::pair(over).await;
        let first = distant.call(kind, "first").await;
        assert_eq!(first, first_round_trips(over, kind), "{over:?} {kind:?}");

        // A call right after a first message waits for the rest of the opening.
        let expected = if matches!(kind, Kind::Message) { 2 } else { 1 };
        assert_eq!(distant.call(kind, "second").await, expected, "{over:?} {kind:?}");
        assert_eq!(distant.call(kind, "third").await, 1, "{over:?} {kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_call_over_quic_takes_two_more_round_trips_without_a_connection() {
    let quiet = |name: &str| {
        let mut config = Config::wan(name);
        config.protocol.probe_interval = Duration::ZERO;
        config.protocol.push_pull_interval = Duration::ZERO;
        config
    };
    for kind in [Kind::Message, Kind::Request] {
        let distant = Distant::start(Over::Quic, 2, quiet).await.reading();
        // The connection of the join closes meanwhile.
        sleep(300 * SECOND).await;
        let expected = first_round_trips(Over::Quic, kind) + 2;
        assert_eq!(distant.call(kind, "first").await, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_call_after_a_pause_takes_one_round_trip() {
    for (over, kind) in CASES {
        let distant = Distant::pair(over).await;
        distant.call(kind, "first").await;
        for pause in [30, 30, 30, 30, 50, 50, 11, 49, 1, 54] {
            sleep(pause * SECOND).await;
            // No early copy can hide a closed stream from a call of this size.
            assert_eq!(
                distant.call(kind, noise(0, 2000)).await,
                1,
                "{over:?} {kind:?} after {pause} s"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn calls_take_as_many_round_trips_over_a_satellite_link() {
    let round_trip = 2 * SECOND;
    for (over, kind) in CASES {
        let distant = Distant::pair(over).await;
        let link = LinkConfig { delay: round_trip / 2, ..LinkConfig::default() };
        distant.cluster.network().set_default_link(link);
        sleep(60 * SECOND).await;

        for expected in [first_round_trips(over, kind), 1, 1, 1] {
            let began = Instant::now();
            distant.call(kind, "far").await;
            let round_trips = began.elapsed().div_duration_f64(round_trip).round() as u32;
            assert_eq!(round_trips, expected, "{over:?} {kind:?}");
            sleep(30 * SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_stream_closes_without_a_replacement() {
    let distant = Distant::pair(Over::Memory).await;
    distant.call(Kind::Request, "first").await;
    sleep(56 * SECOND).await;
    assert_eq!(distant.call(Kind::Request, "cold").await, 3);

    // A replacement closes when its predecessor would have closed.
    sleep(30 * SECOND).await;
    assert_eq!(distant.call(Kind::Request, "warm").await, 1);
    sleep(56 * SECOND).await;
    assert_eq!(distant.call(Kind::Request, "cold").await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_call_during_a_replacement_keeps_the_new_stream_open() {
    let distant = Distant::pair(Over::Memory).await;
    let began = Instant::now();
    distant.call(Kind::Message, "first").await;

    // The replacement opens from 60 s on, and takes three round trips.
    for at in [10 * SECOND, 60 * SECOND + ROUND_TRIP, 100 * SECOND] {
        tokio::time::sleep_until(began + at).await;
        assert_eq!(distant.call(Kind::Request, "warm").await, 1, "{at:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_calls_at_once_share_their_round_trips() {
    for (over, kind) in CASES {
        let distant = Distant::pair(over).await;
        distant.call(Kind::Request, "first").await;
        let began = Instant::now();
        join_all((0..1000).map(|_| distant.call(kind, "m"))).await;
        // The congestion window of a new QUIC connection needs two more round trips for these
        // bytes.
        let limit = if over == Over::Quic { 3 } else { 1 };
        assert!(round_trips_since(began) <= limit, "{over:?} {kind:?}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn short_timeouts_fail_only_while_the_first_stream_opens() {
    for over in [Over::Memory, Over::Quic] {
        let distant = Distant::pair(over).await;
        let pause = Duration::from_millis(100);
        assert!(distant.count_short_timeouts(pause, 4).await <= 1, "{over:?}");
        // These calls take 150 s, in which the stream is replaced twice.
        assert_eq!(distant.count_short_timeouts(pause, 600).await, 0, "{over:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn key_rotations_fail_no_call_with_a_short_timeout() {
    for over in [Over::Memory, Over::Quic] {
        for (pause, calls) in [(Duration::from_millis(20), 400), (20 * SECOND, 6)] {
            let distant = Distant::start(over, 3, |name| Config::wan(name)).await;
            distant.call(Kind::Request, "first").await;
            let rotations = async {
                // The server, the client and a third member each lead a rotation.
                for node in &distant.nodes {
                    sleep(17 * SECOND).await;
                    keys(node).forced().rotate().await.unwrap();
                }
            };
            let (failed, ()) = tokio::join!(distant.count_short_timeouts(pause, calls), rotations);
            assert_eq!(failed, 0, "{over:?}, every {pause:?}");
        }
    }
}

/// Sends 4 MB in messages of each size at once. The LAN settings have the shorter `stream_timeout`.
async fn send_bursts(loss: f64, bandwidth: Option<u64>) {
    for over in [Over::Memory, Over::Quic] {
        for (count, bytes) in [(40, 100_000), (200, 20_000), (8, 500_000)] {
            let distant = Distant::start(over, 2, |name| Config::lan(name)).await.reading();
            distant.set_loss(loss);
            distant.cluster.network().set_bandwidth(addr(1), bandwidth);
            let sends = (0..count).map(|n| distant.nodes[1].send_reliable("n0", noise(n, bytes)));
            let sent = try_join_all(sends).await;
            assert!(sent.is_ok(), "{over:?}, {count} of {bytes} bytes: {sent:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn messages_wait_for_each_other_on_a_lossy_link() {
    send_bursts(0.05, None).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn messages_wait_for_each_other_on_a_slow_link() {
    send_bursts(0.0, Some(100_000)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn large_messages_delay_no_small_call() {
    for (over, kind) in CASES {
        for (count, bytes) in [(1, 4_000_000), (40, 100_000), (200, 20_000)] {
            let distant = Distant::pair(over).await;
            distant.call(kind, "first").await;
            distant.cluster.network().set_bandwidth(addr(1), Some(500_000));
            let mut large = JoinSet::new();
            for number in 0..count {
                let node = distant.nodes[1].clone();
                large.spawn(async move { node.send_reliable("n0", noise(number, bytes)).await });
            }

            // Only the link's own queue may delay the call. In memory, it has 64 KiB of each of
            // seven streams. For QUIC, it has 200 ms of packets, and may drop the call's packet
            // once.
            let limit = if over == Over::Memory { 7 } else { 5 };
            for _ in 0..3 {
                sleep(SECOND).await;
                let round_trips = distant.call(kind, "small").await;
                assert!(round_trips <= limit, "{over:?} {kind:?}, {bytes} bytes: {round_trips}");
            }
            assert!(large.try_join_next().is_none_or(|sent| sent.unwrap().is_ok()));
        }
    }
}

/// The senders have more messages than the receiver has memory and streams for.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_full_inbox_delays_no_request() {
    const SENDERS: usize = 8;
    const EACH: usize = 60;
    let few_streams = |name: &str| {
        let mut config = Config::wan(name);
        config.max_inbound_streams = 12;
        config.message_capacity = 4;
        config
    };
    let mut distant = Distant::start(Over::Memory, 2 + SENDERS, few_streams).await;
    let payload = noise(0, 60_000);
    let mut sends = JoinSet::new();
    for node in &distant.nodes[2..] {
        for _ in 0..EACH {
            let node = node.clone();
            let payload = payload.clone();
            sends.spawn(async move { node.send_reliable("n0", payload).await });
        }
    }
    sleep(20 * SECOND).await;

    assert_eq!(distant.call(Kind::Request, "cold").await, 3);
    for node in &distant.nodes[2..] {
        node.request("n0", payload.clone(), 5 * SECOND).await.unwrap();
    }

    let mut messages = distant.messages.take().unwrap();
    for _ in 0..SENDERS * EACH {
        assert_eq!(messages.next().await.unwrap().payload, payload);
    }
    assert!(sends.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn an_unused_stream_gives_its_place_to_a_new_one() {
    let few_streams = |name: &str| {
        let mut config = Config::wan(name);
        config.max_inbound_streams = 4;
        config
    };
    let distant = Distant::start(Over::Memory, 4, few_streams).await.reading();
    for node in &distant.nodes[2..] {
        node.send_reliable("n0", "once").await.unwrap();
    }
    distant.call(Kind::Message, "first").await;
    sleep(SECOND).await;
    distant.call(Kind::Message, "second").await;
    sleep(SECOND).await;
    assert_eq!(distant.call(Kind::Request, "third").await, 1);
}
