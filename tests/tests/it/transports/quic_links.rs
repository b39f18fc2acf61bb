//! QUIC on links with outages, loss and long round trips, in virtual time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use memberlist::memory::LinkConfig;
use memberlist::quic::{CongestionControl, QuicConfig, QuicStream, QuicTransport};
use memberlist::transport::{Destination, OpenError};
use memberlist::{Builder, Config, Encryption, Event, Transport};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{FirstKey, keyring};
use memberlist_tests::transport::{Fate, Hooks, Inner};
use memberlist_tests::{Cluster, Setup, TestNode};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn cluster() -> Cluster {
    let cluster = Cluster::at(Setup::QuicWithKeys, addr(0).ip());
    set_round_trip(&cluster, Duration::from_millis(20));
    cluster
}

pub(crate) fn set_round_trip(cluster: &Cluster, round_trip: Duration) {
    let link = LinkConfig { delay: round_trip / 2, ..LinkConfig::default() };
    cluster.network().set_default_link(link);
}

pub(super) fn lossy_wan() -> LinkConfig {
    LinkConfig { delay: Duration::from_millis(75), loss: 0.01, ..LinkConfig::default() }
}

pub(crate) fn bind(cluster: &Cluster, number: usize) -> QuicTransport {
    bind_with(cluster, number, CongestionControl::default())
}

pub(super) fn bind_with(
    cluster: &Cluster,
    number: usize,
    algorithm: CongestionControl,
) -> QuicTransport {
    bind_with_hooks(cluster, number, algorithm, Arc::new(()))
}

pub(super) fn bind_with_hooks(
    cluster: &Cluster,
    number: usize,
    algorithm: CongestionControl,
    hooks: Arc<dyn Hooks>,
) -> QuicTransport {
    let host = cluster.network().bind(addr(number)).unwrap();
    let process = host.memory_process().unwrap();
    let host = Inner::Memory(host).with_hooks(hooks);
    let mut config = QuicConfig::in_memory(host, process).unwrap();
    config.congestion_control = algorithm;
    QuicTransport::bind(config).unwrap()
}

/// Opens a stream between two transports, and returns its two ends.
pub(super) async fn connect(a: &QuicTransport, b: &QuicTransport) -> (QuicStream, QuicStream) {
    a.set_cluster_keys(Arc::new(FirstKey));
    b.set_cluster_keys(Arc::new(FirstKey));
    let mut near = a.open_stream(&b.advertise_addr().into(), SECOND).await.unwrap();
    near.write_u8(0).await.unwrap();
    let (mut far, _) = b.accept_stream().await.unwrap();
    far.read_u8().await.unwrap();
    (near, far)
}

/// Starts a node with WAN settings that accepts all messages and answers all requests.
pub(super) async fn start(cluster: &Cluster, number: usize) -> TestNode {
    let (builder, mut requests) = Builder::new(Config::wan(format!("n{number}"))).requests();
    let (builder, mut messages) = builder.messages();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond("done");
        }
    });
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    cluster.start_over(Inner::Quic(bind(cluster, number)), builder).await
}

pub(super) async fn start_joined(cluster: &Cluster, members: usize) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for number in 0..members {
        let node = start(cluster, number).await;
        if number > 0 {
            node.join(addr(0)).await.unwrap();
        }
        nodes.push(node);
    }
    sleep(5 * SECOND).await;
    nodes
}

/// Cuts the link between the first two nodes after `begins_in`.
fn cut_later(cluster: &Cluster, begins_in: Duration, lasts: Duration) {
    let network = cluster.network().clone();
    tokio::spawn(async move {
        sleep(begins_in).await;
        network.partition(&[addr(0)], &[addr(1)]);
        sleep(lasts).await;
        network.heal();
    });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_in_both_directions_survive_a_short_outage() {
    let mut rng = StdRng::seed_from_u64(1);
    for seconds in [5, 8, 10] {
        let cluster = cluster();
        let nodes = start_joined(&cluster, 2).await;
        cut_later(&cluster, 2 * SECOND, seconds * SECOND);

        let mut calls = JoinSet::new();
        for _ in 0..(seconds + 6) * 20 {
            for (node, to) in [(nodes[0].clone(), "n1"), (nodes[1].clone(), "n0")] {
                // Random bytes cannot be compressed, so they fill the congestion window.
                let mut payload = vec![0; 1000];
                rng.fill_bytes(&mut payload);
                calls.spawn(async move { node.request(to, payload, 30 * SECOND).await });
            }
            sleep(SECOND / 20).await;
        }

        let errors: Vec<_> = calls.join_all().await.into_iter().filter_map(Result::err).collect();
        assert!(errors.is_empty(), "{seconds} s: {} errors, such as {}", errors.len(), errors[0]);
    }
}

/// Writes more than a congestion window, and reads as much.
async fn exchange_bytes(stream: &mut QuicStream) {
    let mut bytes = vec![7; 500_000];
    stream.write_all(&bytes).await.unwrap();
    stream.read_exact(&mut bytes).await.unwrap();
}

/// No packets are sent, so no dial replaces the connection. Both ends also repeat their data at the
/// same moments.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_connection_that_is_busy_in_both_directions_resumes_after_an_outage() {
    resumes_after_an_outage(CongestionControl::default()).await;
    resumes_after_an_outage(CongestionControl::Cubic).await;
    resumes_after_an_outage(CongestionControl::Bbr).await;
}

async fn resumes_after_an_outage(algorithm: CongestionControl) {
    for seconds in 4..=10 {
        let cluster = cluster();
        let [a, b] = [0, 1].map(|number| bind_with(&cluster, number, algorithm));
        let (mut near, mut far) = connect(&a, &b).await;
        // Both ends measure the same round trip.
        for _ in 0..100 {
            a.send_packet(&addr(1).into(), b"ping").await.unwrap();
            b.send_packet(&addr(0).into(), b"ping").await.unwrap();
            sleep(SECOND / 10).await;
        }

        cut_later(&cluster, Duration::ZERO, seconds * SECOND);
        sleep(SECOND / 100).await;
        let both = async { tokio::join!(exchange_bytes(&mut near), exchange_bytes(&mut far)) };

        // The delay of loss probes doubles, so the first one after the outage leaves within twice
        // its length.
        let resumed = timeout((2 * seconds + 2) * SECOND, both).await;
        assert!(resumed.is_ok(), "{algorithm:?}, outage of {seconds} s");
    }
}

/// A seed releases its connections during a mass join, while the first request of a joiner may be
/// lost.
#[tokio::test(start_paused = true)]
async fn a_released_connection_waits_for_the_repetition_of_a_lost_request() {
    let cluster = cluster();
    set_round_trip(&cluster, Duration::from_millis(300));
    let [joiner, seed] = [0, 1].map(|number| bind(&cluster, number));
    joiner.set_cluster_keys(Arc::new(FirstKey));
    seed.set_cluster_keys(Arc::new(FirstKey));
    let mut near = joiner.open_stream(&addr(1).into(), 5 * SECOND).await.unwrap();

    seed.release_connections(&[]);
    cluster.network().block(addr(0), addr(1));
    near.write_u8(7).await.unwrap();
    sleep(SECOND * 3 / 2).await;
    cluster.network().heal();

    let (mut far, _) = timeout(10 * SECOND, seed.accept_stream()).await.unwrap().unwrap();
    assert_eq!(far.read_u8().await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn messages_wait_for_the_end_of_an_outage() {
    let cluster = cluster();
    let nodes = start_joined(&cluster, 2).await;
    cut_later(&cluster, Duration::ZERO, 12 * SECOND);

    let mut calls = JoinSet::new();
    for _ in 0..10 {
        sleep(SECOND / 2).await;
        let node = nodes[0].clone();
        calls.spawn(async move { node.send_reliable("n1", "hello").await });
    }

    for result in calls.join_all().await {
        result.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_stream_waits_for_a_member_but_not_for_a_seed() {
    let cluster = cluster();
    let node = start(&cluster, 0).await;
    let _peer = start(&cluster, 1).await;
    cut_later(&cluster, Duration::ZERO, 12 * SECOND);
    sleep(SECOND).await;

    let seed = Destination::from(addr(1));
    let opened = node.transport().open_stream(&seed, 30 * SECOND).await;
    assert!(matches!(opened, Err(OpenError::Timeout { timeout, .. }) if timeout == 5 * SECOND));

    let member = Destination { name: Some("n1".into()), ..seed };
    node.transport().open_stream(&member, 30 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_stay_and_join_with_round_trips_of_up_to_three_seconds() {
    for millis in [2000, 3000] {
        let cluster = cluster();
        let nodes = start_joined(&cluster, 3).await;
        let mut events = nodes[0].subscribe();

        set_round_trip(&cluster, Duration::from_millis(millis));
        sleep(70 * SECOND).await;
        let joiner = start(&cluster, 3).await;
        joiner.join(addr(0)).await.unwrap();
        sleep(60 * SECOND).await;

        joiner.request("n2", "hello", 30 * SECOND).await.unwrap();
        assert!(nodes.iter().all(|node| node.member_count() == 4), "{millis} ms");
        while let Ok(Some(event)) = timeout(Duration::ZERO, events.next()).await {
            assert!(!matches!(event, Event::Left(_)), "{millis} ms: {event:?}");
        }
    }
}

/// The proof of the key overtakes the end of about every second handshake, and must be sent again.
#[tokio::test(start_paused = true)]
async fn a_slow_path_that_reorders_packets_connects() {
    let cluster = cluster();
    let delay = Duration::from_millis(600);
    let jitter = Duration::from_micros(500);
    cluster.network().set_default_link(LinkConfig { delay, jitter, ..LinkConfig::default() });
    let seed = bind(&cluster, 0);
    seed.set_cluster_keys(Arc::new(FirstKey));

    for number in 1..=20 {
        let joiner = bind(&cluster, number);
        joiner.set_cluster_keys(Arc::new(FirstKey));
        joiner.open_stream(&addr(0).into(), 30 * SECOND).await.unwrap();
    }
}

/// Counts the bytes of all datagrams, with their IPv4 and UDP headers.
#[derive(Default)]
pub(super) struct SentBytes(pub(super) AtomicUsize);

impl Hooks for SentBytes {
    fn packet_fate(&self, _from: SocketAddr, _to: SocketAddr, bytes: usize) -> Fate {
        self.0.fetch_add(bytes + 28, Ordering::Relaxed);
        Fate::Sent
    }
}

/// Each lost ping causes an indirect probe. With a handshake for most of these probes, a node would
/// send about 300 B/s.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_idle_cluster_sends_few_bytes_despite_loss() {
    const MEMBERS: usize = 40;
    const SECONDS: u32 = 240;
    let cluster = cluster();
    cluster.network().set_max_packet_bytes(1472);
    cluster.network().set_default_link(lossy_wan());
    let sent = Arc::new(SentBytes::default());

    let mut nodes = Vec::new();
    for number in 0..MEMBERS {
        let transport =
            bind_with_hooks(&cluster, number, CongestionControl::default(), sent.clone());
        let builder = Builder::new(Config::wan(format!("n{number}")));
        nodes.push(cluster.start_over(Inner::Quic(transport), builder).await);
    }
    try_join_all(nodes[1..].iter().map(|node| node.join(addr(0)))).await.unwrap();
    sleep(100 * SECOND).await;

    sent.0.store(0, Ordering::Relaxed);
    sleep(SECONDS * SECOND).await;
    let rate = sent.0.load(Ordering::Relaxed) / MEMBERS / SECONDS as usize;
    assert!(nodes.iter().all(|node| node.member_count() == MEMBERS));
    assert!(rate <= 260, "each node sends {rate} B/s");
}

/// Returns the connections that an idle cluster dials in the two minutes after a further member has
/// joined.
async fn dials_after_a_join(keys: &[u8]) -> u64 {
    const MEMBERS: usize = 30;
    let cluster = cluster();
    let mut nodes = Vec::new();
    let dials = |nodes: &[TestNode]| -> u64 {
        let of_node = |node: &TestNode| match node.transport().inner() {
            Inner::Quic(quic) => quic.stats().connections_dialled,
            _ => unreachable!("all nodes use QUIC"),
        };
        nodes.iter().map(of_node).sum()
    };

    let mut dials_before = 0;
    for number in 0..=MEMBERS {
        if number == MEMBERS {
            sleep(60 * SECOND).await;
            dials_before = dials(&nodes);
        }
        let mut config = Config::wan(format!("n{number}"));
        config.encryption = Some(Encryption::new(keyring(keys)));
        let transport = Inner::Quic(bind(&cluster, number));
        let node = cluster.start_over(transport, Builder::new(config)).await;
        if number > 0 {
            node.join(addr(0)).await.unwrap();
        }
        nodes.push(node);
    }

    sleep(120 * SECOND).await;
    dials(&nodes) - dials_before
}

/// Members with several keys exchange the history of their keys, most often after a join.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_key_costs_few_connections() {
    let with_one_key = dials_after_a_join(&[1]).await;
    let with_two_keys = dials_after_a_join(&[1, 2]).await;
    assert!(with_two_keys < with_one_key + 30, "{with_two_keys} and {with_one_key} dials");
}

/// One side gives up a handshake that the other side has nearly completed, as on a busy host.
#[tokio::test(start_paused = true)]
async fn a_handshake_that_one_side_gives_up_is_repeated_and_is_no_rejection() {
    for impatient in [0, 1] {
        let cluster = cluster();
        let [near, far] = [0, 1].map(|number| {
            let host = cluster.network().bind(addr(number)).unwrap();
            let process = host.memory_process().unwrap();
            let mut config = QuicConfig::in_memory(host, process).unwrap();
            if number == impatient {
                config.handshake_timeout = Duration::from_millis(500);
            }
            let transport = QuicTransport::bind(config).unwrap();
            transport.set_cluster_keys(Arc::new(FirstKey));
            transport
        });

        // The first packets pass quickly, and the rest of the handshake is late.
        let slowdown = async {
            sleep(Duration::from_millis(15)).await;
            set_round_trip(&cluster, 2 * SECOND);
            sleep(SECOND).await;
            set_round_trip(&cluster, Duration::from_millis(20));
        };
        let member = Destination { addr: addr(1), name: Some("n1".into()) };
        let (opened, ()) = tokio::join!(near.open_stream(&member, 30 * SECOND), slowdown);

        opened.unwrap();
        sleep(10 * SECOND).await;
        assert!(near.stats().dials_failed > 0, "the first handshake has succeeded");
        assert_eq!(far.stats().handshakes_failed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_to_a_restarted_peer_does_not_wait_for_an_earlier_dial() {
    let cluster = cluster();
    let near = bind(&cluster, 0);
    near.set_cluster_keys(Arc::new(FirstKey));
    let to = addr(1).into();
    near.open_stream(&to, 30 * SECOND).await.unwrap_err();

    // The second dial outlasts its caller, and QUIC repeats its packet only after 4.5 s.
    near.open_stream(&to, 5 * SECOND / 2).await.unwrap_err();
    let far = bind(&cluster, 1);
    far.set_cluster_keys(Arc::new(FirstKey));
    near.open_stream(&to, SECOND / 10).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_waits_for_a_dial_takes_the_connection_of_the_peer() {
    let cluster = cluster();
    let near = bind(&cluster, 0);
    near.set_cluster_keys(Arc::new(FirstKey));

    // The first two packets of the dial are lost, and the third one is due after 900 ms.
    let peer_dials = async {
        sleep(Duration::from_millis(400)).await;
        let far = bind(&cluster, 1);
        far.set_cluster_keys(Arc::new(FirstKey));
        far.open_stream(&addr(0).into(), SECOND).await.unwrap();
        far
    };
    let to = addr(1).into();
    let (opened, _far) =
        tokio::join!(near.open_stream(&to, Duration::from_millis(800)), peer_dials);
    opened.unwrap();
}
