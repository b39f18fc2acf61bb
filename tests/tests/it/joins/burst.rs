//! Join bursts: more nodes join one seed than it can serve at the same time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use memberlist::memory::LinkConfig;
use memberlist::protocol::DropReason;
use memberlist::protocol::wire::Dialect;
use memberlist::protocol::wire::stream::{FrameNumber, MessageFrames, PushPullStart, preamble};
use memberlist::protocol::{ExchangeError, NodeId};
use memberlist::security::{Keyring, SecretKey};
use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Config, Delegate, Encryption, JoinError, Transport, WireFormat};
use memberlist_tests::cluster::{localhost, start_net};
use memberlist_tests::transport::Hooks;
use memberlist_tests::{Cluster, Setup, TestNode, TestTransport, quick, within};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Counts the accepted streams until they are dropped.
#[derive(Default)]
struct Counts {
    /// Each open stream holds a clone.
    open: Arc<()>,
    most: AtomicUsize,
}

impl Hooks for Counts {
    fn stream_guard(&self) -> Option<Box<dyn Send>> {
        let guard = Arc::clone(&self.open);
        self.most.fetch_max(Arc::strong_count(&guard) - 1, Ordering::Relaxed);
        Some(Box::new(guard))
    }
}

fn delayed_cluster() -> Cluster {
    let cluster = Cluster::in_memory(1);
    let delay = Duration::from_millis(2);
    cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
    cluster
}

/// 300 nodes join at the same time. The seed serves eight streams and four push/pulls at a time.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_nodes_of_a_join_burst_join() {
    const JOINING: usize = 300;
    let cluster = delayed_cluster();
    let counts = Arc::new(Counts::default());
    let config = |name: &str| {
        let mut config = quick(name);
        // Many nodes share one process, so each sends less.
        config.protocol.gossip_interval = Duration::from_secs(1);
        config.protocol.probe_interval = Duration::from_secs(30);
        config
    };
    let mut small = config("seed");
    small.max_inbound_streams = 8;
    small.protocol.max_push_pulls = 4;
    let seed = cluster.start_with_hooks(Builder::new(small), counts.clone()).await;
    let mut joins = JoinSet::new();
    for i in 0..JOINING {
        let node = cluster.start(Builder::new(config(&format!("n{i}")))).await;
        let to = seed.addr().to_string();
        joins.spawn(async move {
            let joined = node.join([to]).await.map(drop).map_err(|error| error.to_string());
            (node, joined)
        });
    }
    let began = Instant::now();
    let mut nodes = Vec::new();
    while let Some(joined) = joins.join_next().await {
        let (node, joined) = joined.unwrap();
        assert_eq!(joined, Ok(()), "{} after {:?}", node.name(), began.elapsed());
        nodes.push(node);
    }
    let took = began.elapsed();
    let (most, stats) = (counts.most.load(Ordering::Relaxed), seed.stats().await.unwrap());
    assert_eq!(nodes.len(), JOINING);
    // Streams that are served, streams that are rejected, and the one that was accepted last.
    assert!(most <= 8 + 2 * 8 + 1, "{most} streams at once");
    assert!(stats.joins_deferred > 0);
    assert_eq!(seed.drops().streams, 0);
    assert!(took < Duration::from_secs(15), "{took:?}");
}

/// Has a large state. Sending it to a peer that does not read takes long.
struct Large;

impl Delegate for Large {
    fn local_state(&self, _: bool) -> memberlist::Bytes {
        vec![1; 4 << 20].into()
    }
}

/// A seed with one place for push/pulls.
async fn small_seed(cluster: &Cluster, change: impl FnOnce(&mut Config)) -> TestNode {
    let mut config = quick("seed");
    config.protocol.max_push_pulls = 1;
    config.protocol.compression = false;
    change(&mut config);
    cluster.start(Builder::new(config).delegate(Large)).await
}

/// Takes the only place for push/pulls until the stream is dropped: sends a request, and reads one
/// byte of the answer.
async fn occupy(
    from: &TestTransport,
    seed: &TestNode,
    dialect: Dialect,
) -> impl AsyncRead + Send + Unpin + use<> {
    let limit = Duration::from_secs(5);
    let mut stream = from.open_stream(&seed.addr().into(), limit).await.unwrap();
    let start = PushPullStart { from: NodeId::new("idle").unwrap(), to: None, join: false };
    let mut question = MessageFrames::push_pull(dialect, start, [].into(), Default::default());
    let (mut bytes, mut number) = (Vec::new(), FrameNumber::default());
    preamble(dialect, &mut bytes);
    while question.next_record(&mut number, &mut bytes) {}
    stream.write_all(&bytes).await.unwrap();
    within("the beginning of the answer", stream.read_u8()).await.unwrap();
    stream
}

fn error_of<T>(joined: Result<T, JoinError>) -> ExchangeError {
    match joined {
        Err(JoinError::NoneReached(results)) => {
            results[0].attempts[0].result.as_ref().unwrap_err().clone()
        }
        _ => panic!("the seed was not contacted, or accepted the join"),
    }
}

/// Go's format has no busy answer. A push/pull waits for a place, and gets an error after a third
/// of the seed's `stream_timeout`.
#[tokio::test(start_paused = true)]
async fn a_push_pull_in_gos_format_waits_before_it_is_rejected() {
    let cluster = delayed_cluster();
    let seed = small_seed(&cluster, |config| {
        config.protocol.wire_format = WireFormat::Hashicorp;
        config.protocol.stream_timeout = Duration::from_secs(9);
    })
    .await;
    let mut config = quick("go");
    config.protocol.wire_format = WireFormat::Hashicorp;
    config.protocol.stream_timeout = Duration::from_secs(10);
    let node = cluster.start(Builder::new(config)).await;
    let idle = cluster.transport();
    let to = seed.addr().to_string();
    let held = occupy(&idle, &seed, Dialect::Hashicorp).await;

    let began = Instant::now();
    let error = error_of(node.join([&to]).await);
    let took = began.elapsed();
    assert!(matches!(&error, ExchangeError::Refused { message, .. } if message.contains("later")));
    assert!(took >= Duration::from_secs(3) && took < Duration::from_secs(4), "{took:?}");
    let stats = seed.stats().await.unwrap();
    assert_eq!((stats.drops(DropReason::TooManyPushPulls), stats.joins_deferred), (1, 0));

    // The place becomes free while the push/pull waits.
    let leaves = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(held);
    };
    let (joined, ()) = tokio::join!(node.join([&to]), leaves);
    joined.unwrap();
}

fn key() -> SecretKey {
    SecretKey::from_bytes(&[7; 32]).unwrap()
}

/// The joining node reports a seed that stays busy, with and without encryption.
#[tokio::test(start_paused = true)]
async fn a_join_fails_if_the_seed_stays_busy() {
    for encrypted in [false, true] {
        let cluster = delayed_cluster();
        let encryption = || encrypted.then(|| Encryption::new(Keyring::new(key())));
        let seed = small_seed(&cluster, |config| {
            // Each attempt waits for a thirtieth of this in the seed's queue.
            config.protocol.stream_timeout = Duration::from_secs(60);
            config.encryption = encryption().map(|mut encryption| {
                // The test sends its own request in plaintext.
                encryption.verify_incoming = false;
                encryption
            });
        })
        .await;
        let idle = cluster.transport();
        let held = occupy(&idle, &seed, Dialect::Native).await;
        let mut config = quick("node");
        config.encryption = encryption();
        let node = cluster.start(Builder::new(config)).await;
        let began = Instant::now();
        let error = error_of(node.join([seed.addr().to_string()]).await);
        assert!(matches!(error, ExchangeError::Busy { attempts: 2.., .. }), "{error}");
        // Three times the node's own `stream_timeout`, and the duration of the last attempt.
        assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
        drop(held);
    }
}

#[tokio::test(start_paused = true)]
async fn a_join_that_is_cancelled_between_attempts_is_not_retried() {
    let cluster = delayed_cluster();
    let seed = small_seed(&cluster, |_| {}).await;
    let idle = cluster.transport();
    let node = cluster.start(Builder::new(quick("node"))).await;
    let _held = occupy(&idle, &seed, Dialect::Native).await;
    let joining =
        tokio::time::timeout(Duration::from_secs(1), node.join([seed.addr().to_string()]));
    joining.await.map(drop).unwrap_err();
    let before = node.stats().await.unwrap();
    assert!(before.joins_retried > 0, "the seed has not answered that it is busy");
    tokio::time::sleep(Duration::from_secs(30)).await;
    let after = node.stats().await.unwrap();
    assert_eq!((after.joins_retried, after.push_pulls), (before.joins_retried, before.push_pulls));
}

/// A stream without a place gets the busy answer before its request is read completely, because
/// requests may be long. The answer is encrypted with the key of the request.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn rejected_streams_get_a_busy_answer() {
    pace_paused_clock();
    for encrypted in [false, true] {
        let cluster = Cluster::new(Setup::Net);
        let encryption = || encrypted.then(|| Encryption::new(Keyring::new(key())));
        let config = |name: &str| {
            let mut config = quick(name);
            config.protocol.compression = false;
            config.encryption = encryption();
            config
        };
        let mut small = config("seed");
        small.max_inbound_streams = 1;
        small.protocol.stream_timeout = Duration::from_secs(60);
        let seed = cluster.start(Builder::new(small)).await;
        // This connection takes the only place, and sends nothing.
        let held = TcpStream::connect(seed.addr()).await.unwrap();
        let mut long = config("long");
        long.protocol.stream_timeout = Duration::from_secs(1);
        let long = cluster.start(Builder::new(long).delegate(Large)).await;
        let mut short = config("short");
        short.protocol.stream_timeout = Duration::from_secs(1);
        let short = cluster.start(Builder::new(short)).await;
        let to = seed.addr().to_string();
        for node in [&long, &short] {
            let error = error_of(within("the end of the join", node.join([&to])).await);
            assert!(matches!(error, ExchangeError::Busy { .. }), "{}: {error}", node.name());
        }
        // The seed has read the short request, and knows that it is a join. It has not read all of
        // the long one.
        assert!(seed.stats().await.unwrap().joins_deferred > 0);
        assert!(seed.drops().streams > 0);
        drop(held);
        for node in [&long, &short] {
            // The large state may take longer than the timeout while all cores are busy.
            let joined = async { while node.join([&to]).await.is_err() {} };
            within("a join", joined).await;
        }
    }
}

/// The busy answers of a hostile seed are invalid, name members that do not exist, or never stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hostile_seed_causes_a_limited_number_of_attempts() {
    let record = |body: &[u8]| {
        let frame = [&[0, 0, 0, 0, 1, 23], body].concat();
        [&[0x4d, 1], &(frame.len() as u32).to_be_bytes()[..], &frame].concat()
    };
    let member = |ip: [u8; 4], port: u8| [&[1, b'x', 4], &ip[..], &[port]].concat();
    let naming = |member: Vec<u8>| record(&[vec![1, 1], member].concat());
    for (answer, expected, most) in [
        (record(&[]), "invalid busy answer", 1),
        (record(&[1, 200]), "more than four", 1),
        (naming(member([0; 4], 80)), "cannot be the address of a node", 1),
        (naming(member([127, 0, 0, 1], 0)), "cannot be the address of a node", 1),
        (naming(member([127, 0, 0, 1], 1)), "were busy", 10),
        (record(&[0, 0]), "were busy", 10),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let seed = listener.local_addr().unwrap().to_string();
        let attempts = Arc::new(AtomicUsize::new(0));
        let (count, bytes) = (Arc::clone(&attempts), answer.clone());
        let serving = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                let mut question = [0; 1024];
                let _ = stream.read(&mut question).await;
                let _ = stream.write_all(&bytes).await;
            }
        });
        let node = start_net(localhost(), Builder::new(quick("node"))).await;
        let error = error_of(within("the end of the join", node.join([&seed])).await).to_string();
        let refused = error.contains("refused");
        assert!(
            error.contains(expected) || (expected == "were busy" && refused),
            "{expected}: {error}"
        );
        let attempts = attempts.load(Ordering::Relaxed);
        assert!((1..=most).contains(&attempts), "{expected}: {attempts} attempts");
        serving.abort();
    }
}

/// Gives a node a mesh, and records the partners that each release of connections has named.
#[derive(Default)]
struct Releases(std::sync::Mutex<Vec<Vec<SocketAddr>>>);

impl Hooks for Releases {
    fn needs_connections(&self) -> bool {
        true
    }

    fn on_release(&self, except: &[SocketAddr]) {
        self.0.lock().unwrap().push(except.to_vec());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_node_releases_the_connections_of_its_join_once() {
    const NODES: usize = 40;
    let cluster = delayed_cluster();
    let mut nodes = Vec::new();
    for i in 0..NODES {
        let releases = Arc::new(Releases::default());
        let node = cluster
            .start_with_hooks(Builder::new(Config::lan(format!("n{i}"))), releases.clone())
            .await;
        nodes.push((node, releases));
    }
    let seed = nodes[0].0.addr();
    try_join_all(nodes[1..].iter().map(|(node, _)| node.join(seed))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(120)).await;
    for (node, releases) in &nodes {
        let releases = releases.0.lock().unwrap();
        let [partners] = &releases[..] else { panic!("{releases:?}") };
        assert!((1..NODES / 2).contains(&partners.len()), "{partners:?}");
        assert!(!partners.contains(&node.addr()), "{partners:?}");
    }
}
