//! What rapid requests and changes of member state cost on the network, in virtual time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, RequestError, StateBatch};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::transport::{Hooks, Tape, Traffic};
use memberlist_tests::{Cluster, Setup, TestNode};
use tokio::time::{Instant, sleep};

use super::distance::Over;
use super::requests::noise;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Usage {
    dials: AtomicUsize,
    written: Tape,
}

impl Hooks for Usage {
    fn tape(&self, traffic: Traffic) -> Option<Tape> {
        (traffic == Traffic::Streams).then(|| Arc::clone(&self.written))
    }

    fn before_dial(&self, _: SocketAddr, _: SocketAddr) -> BoxFuture<'_, ()> {
        self.dials.fetch_add(1, Relaxed);
        Box::pin(async {})
    }
}

/// Three encrypted nodes that echo requests.
struct Trio {
    cluster: Cluster,
    nodes: Vec<TestNode>,
    usage: Arc<Usage>,
}

impl Trio {
    async fn start(over: Over, delay: Duration, change: fn(&mut Config)) -> Self {
        let cluster = Cluster::at(Setup::QuicWithKeys, addr(0).ip());
        cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
        let usage = Arc::new(Usage::default());
        let mut nodes = Vec::new();
        for number in 0..3 {
            let mut config = Config::wan(format!("n{number}"));
            config.encryption = Some(Encryption::new(keyring(&[1])));
            config.protocol.push_pull_interval = Duration::ZERO;
            change(&mut config);
            let (builder, mut requests) = Builder::new(config).requests();
            tokio::spawn(async move {
                while let Some(request) = requests.next().await {
                    request.respond("");
                }
            });

            let transport = over.bind(&cluster, number).with_hooks(usage.clone());
            let node = cluster.try_start(builder, transport).await.unwrap();
            if number > 0 {
                node.join(addr(0)).await.unwrap();
            }
            nodes.push(node);
        }
        sleep(10 * SECOND).await;
        Self { cluster, nodes, usage }
    }

    /// Makes changes above one packet, and waits for each to spread. Returns the number of dials.
    async fn change_state(&self, count: usize, bytes: usize, pause: Duration) -> usize {
        let before = self.usage.dials.load(Relaxed);
        for number in 0..count {
            let value = noise(number as u64, bytes);
            self.nodes[0].set_state("key", &value).await.unwrap();

            let began = Instant::now();
            while self.nodes.iter().any(|it| it.member_state("n0").get("key") != Some(&value[..])) {
                assert!(began.elapsed() < 10 * SECOND, "change {number} doesn't spread");
                sleep(SECOND / 100).await;
            }
            sleep(pause).await;
        }
        self.usage.dials.load(Relaxed) - before
    }

    async fn ask(&self, count: usize) {
        for _ in 0..count {
            self.nodes[1].request("n0", "", 100 * SECOND).await.unwrap();
        }
    }

    fn take_written(&self) -> usize {
        std::mem::take(&mut *self.usage.written.lock().unwrap()).len()
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_changes_of_member_state_share_a_stream_also_after_a_partition() {
    for over in [Over::Memory, Over::Quic] {
        let trio = Trio::start(over, Duration::from_millis(75), |_| ()).await;
        trio.change_state(8, 4000, SECOND).await;
        let dials = trio.change_state(10, 30_000, SECOND).await;
        assert!(dials <= 4, "{dials} dials over {over:?}");

        trio.cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
        sleep(5 * SECOND).await;
        trio.cluster.network().heal();
        trio.change_state(3, 4000, SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn member_state_spreads_when_a_round_trip_exceeds_the_probe_timeout() {
    for over in [Over::Memory, Over::Quic] {
        let trio = Trio::start(over, SECOND / 100, |_| ()).await;
        trio.change_state(4, 4000, SECOND).await;
        let far = LinkConfig { delay: SECOND, ..LinkConfig::default() };
        trio.cluster.network().set_default_link(far);
        trio.change_state(4, 4000, SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rare_changes_of_member_state_keep_no_stream_open() {
    let trio = Trio::start(Over::Memory, SECOND / 1000, |_| ()).await;
    trio.change_state(8, 4000, SECOND).await;
    trio.change_state(6, 4000, 15 * SECOND).await;
    trio.take_written();
    sleep(30 * SECOND).await;
    assert_eq!(trio.take_written(), 0);
}

#[tokio::test(start_paused = true)]
async fn without_probes_a_node_compares_member_state_once_a_second() {
    let without_probes = |config: &mut Config| {
        config.protocol = Config::lan("").protocol;
        config.protocol.probe_interval = Duration::ZERO;
    };
    let trio = Trio::start(Over::Memory, SECOND / 1000, without_probes).await;
    trio.change_state(1, 4000, 30 * SECOND).await;
    let pulls = trio.nodes[1].stats().await.unwrap().member_state_pulls;
    assert!(pulls <= 32, "{pulls}");

    trio.cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
    trio.nodes[0].set_state("lost", "").await.unwrap();
    sleep(5 * SECOND).await;
    trio.cluster.network().heal();
    sleep(3 * SECOND).await;
    assert!(trio.nodes[1].member_state("n0").contains_key("lost"));
}

#[tokio::test(start_paused = true)]
async fn a_large_pull_gets_its_own_stream() {
    let trio = Trio::start(Over::Memory, SECOND / 1000, |_| ()).await;
    trio.ask(1).await;
    trio.nodes[2].shutdown().await;
    sleep(60 * SECOND).await;
    trio.ask(1).await;

    for (values, dials) in [(1, 0), (4, 1)] {
        let before = trio.usage.dials.load(Relaxed);
        let set = |batch: StateBatch, key| batch.set(format!("k{key}"), noise(values, 30_000));
        trio.nodes[0].update_state((0..values).fold(StateBatch::new(), set)).await.unwrap();
        sleep(SECOND / 10).await;
        assert_eq!(trio.nodes[1].member_state("n0").len() as u64, values);
        assert_eq!(trio.usage.dials.load(Relaxed) - before, dials);
    }
}

#[tokio::test(start_paused = true)]
async fn a_multiplexed_pull_completes_on_a_very_slow_link() {
    let lan = |config: &mut Config| config.protocol = Config::lan("").protocol;
    let trio = Trio::start(Over::Memory, SECOND / 50, lan).await;
    trio.change_state(6, 4000, SECOND).await;
    trio.cluster.network().set_bandwidth(addr(0), Some(5000));

    let set = |batch: StateBatch, key| batch.set(format!("k{key}"), noise(key, 30_000));
    trio.nodes[0].update_state((0..2).fold(StateBatch::new(), set)).await.unwrap();
    sleep(60 * SECOND).await;
    assert!(trio.nodes.iter().all(|node| node.member_state("n0").contains_key("k1")));
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_takes_a_large_request_one_piece_at_a_time() {
    let trio = Trio::start(Over::Memory, SECOND / 100, |_| ()).await;
    trio.cluster.network().set_bandwidth(addr(1), Some(100_000));
    let result = trio.nodes[1].request("n0", noise(1, 250_000), SECOND / 2).await;
    assert!(matches!(result, Err(RequestError::NotDelivered(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rapid_request_carries_the_acknowledgement_of_the_previous_one() {
    /// A batch's framing and encryption, and a request's entry.
    const REQUEST_BYTES: usize = 44 + 13;
    const DONE_BYTES: usize = 5;
    let trio = Trio::start(Over::Memory, Duration::ZERO, |_| ()).await;
    trio.ask(10).await;
    trio.take_written();
    trio.ask(100).await;
    assert_eq!(trio.take_written(), 100 * (REQUEST_BYTES + DONE_BYTES));
}

#[tokio::test(start_paused = true)]
async fn a_server_leaves_promptly_after_its_caller_has_stopped_or_vanished() {
    for over in [Over::Memory, Over::Quic] {
        for (requests, is_shut_down) in [(3, false), (3, true), (20, false), (20, true)] {
            let trio = Trio::start(over, Duration::ZERO, |_| ()).await;
            trio.ask(requests).await;
            if is_shut_down {
                trio.nodes[1].shutdown().await;
            } else {
                sleep(Duration::from_millis(if requests == 3 { 1 } else { 7 })).await;
                trio.cluster.network().vanish(addr(1));
            }

            let began = Instant::now();
            trio.nodes[0].leave(20 * SECOND).await.unwrap();
            trio.nodes[0].shutdown().await;
            let took = began.elapsed();
            assert!(took < 10 * SECOND, "{took:?} after {requests} requests over {over:?}");
        }
    }
}
