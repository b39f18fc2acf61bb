//! The metrics that nodes write into their own recorder.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use memberlist::metrics::{CATALOGUE, MetricKind, Metrics};
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::{Builder, Config, Encryption, NodeState};
use memberlist_tests::keys::{fingerprint, key, keys};
use memberlist_tests::{Cluster, Setup, TestNode, agree, quick, until};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Starts a node with its own recorder. The node writes its metrics without a delay.
async fn start(cluster: &Cluster, name: &str, key: &SecretKey) -> (TestNode, Reader) {
    let (mut config, reader) = recorded(name);
    config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
    // A periodic push/pull would change exact counts at a random time.
    config.protocol.push_pull_interval = Duration::ZERO;
    (cluster.start(Builder::new(config)).await, reader)
}

pub(crate) fn recorded(name: &str) -> (Config, Reader) {
    let recorder = DebuggingRecorder::new();
    let reader = Reader(recorder.snapshotter(), RefCell::default());
    let mut config = quick(name);
    config.metrics =
        Metrics::labelled([("node", name), ("cluster", "blue")]).with_recorder(recorder);
    config.metrics.interval = Duration::ZERO;
    (config, reader)
}

/// Starts two nodes that know each other. Also returns the metrics of the first one.
async fn two() -> (TestNode, Reader, TestNode) {
    let cluster = Cluster::new(Setup::Memory);
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let (a, metrics) = start(&cluster, "a", &key).await;
    let (b, _) = start(&cluster, "b", &key).await;
    b.join([a.addr().to_string()]).await.unwrap();
    agree(&[&a, &b]).await;
    (a, metrics, b)
}

/// A name and the labels beside those of the node.
type Key = (String, BTreeMap<String, String>);

/// Reads a recorder. Earlier values are stored, because the recorder returns each value only once.
pub(crate) struct Reader(Snapshotter, RefCell<BTreeMap<Key, f64>>);

impl Reader {
    /// Returns all values. The value of a histogram is the number of its samples.
    fn read(&self) -> BTreeMap<Key, f64> {
        let mut all = self.1.borrow_mut();
        for (key, unit, help, value) in self.0.snapshot().into_vec() {
            let (_, key) = key.into_parts();
            // Gauges that count things have no unit, and neither has a share from 0 to 1.
            let has_right_unit = match value {
                DebugValue::Gauge(_) => unit != Some(metrics::Unit::Count),
                _ => unit.is_some() || key.name() == "memberlist.quic.loss",
            };
            assert!(has_right_unit && help.is_some_and(|help| !help.is_empty()), "{key:?}");
            let mut labels: BTreeMap<String, String> =
                key.labels().map(|l| (l.key().to_owned(), l.value().to_owned())).collect();
            assert_eq!(labels.remove("cluster").as_deref(), Some("blue"));
            assert!(labels.remove("node").is_some());
            let slot = all.entry((key.name().to_owned(), labels)).or_insert(0.0);
            match value {
                DebugValue::Counter(count) => *slot += count as f64,
                DebugValue::Gauge(value) => *slot = value.into_inner(),
                DebugValue::Histogram(values) => *slot += values.len() as f64,
            }
        }
        all.clone()
    }

    /// Waits until a gauge has a value that `fits` accepts.
    pub(crate) async fn until(
        &self,
        name: &str,
        labels: &[(&str, &str)],
        fits: impl Fn(f64) -> bool,
    ) {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let key = (name.to_owned(), labels);
        until(name, || self.read().get(&key).is_some_and(|value| fits(*value))).await;
    }

    /// Returns one value.
    pub(crate) fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let labels = labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let all = self.read();
        *all.get(&(name.to_owned(), labels)).unwrap_or_else(|| panic!("no {name}: {all:#?}"))
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_writes_exactly_the_metrics_of_the_catalogue() {
    let (_a, metrics, _b) = two().await;
    let found = || {
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (name, labels) in metrics.read().into_keys() {
            found.entry(name).or_default().extend(labels.into_keys());
        }
        found
    };
    until("the first values are there", || found().contains_key("memberlist.key.sealed")).await;
    let catalogue: BTreeMap<String, BTreeSet<String>> = CATALOGUE
        .iter()
        .map(|metric| {
            let labels = metric.labels.iter().map(|label| (*label).to_owned()).collect();
            (metric.name.to_owned(), labels)
        })
        .collect();
    assert_eq!(catalogue.len(), CATALOGUE.len(), "each name once");
    assert_eq!(found(), catalogue);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn metrics_follow_the_state_of_the_cluster() {
    let cluster = Cluster::new(Setup::Memory);
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let (a, metrics) = start(&cluster, "a", &key).await;
    let mut events = a.subscribe();
    assert!(events.next().await.is_some());
    let (b, _) = start(&cluster, "b", &key).await;
    b.join([a.addr().to_string()]).await.unwrap();
    agree(&[&a, &b]).await;
    assert!(events.next().await.is_some());
    let is =
        |name: &str, labels: &[(&str, &str)], wanted: f64| metrics.value(name, labels) == wanted;
    until("two are alive", || is("memberlist.members", &[("state", "alive")], 2.0)).await;
    until("the push/pull and the exchange of the key history are counted", || {
        is("memberlist.push_pulls.served", &[], 1.0)
            && is("memberlist.streams", &[("role", "served")], 2.0)
    })
    .await;
    until("the streams are closed", || is("memberlist.streams.open", &[("role", "served")], 0.0))
        .await;
    assert!(metrics.value("memberlist.stream.bytes", &[("direction", "received")]) > 100.0);
    let fingerprint = key.fingerprint().to_string();
    for name in ["memberlist.key.sealed", "memberlist.key.opened"] {
        assert!(metrics.value(name, &[("key", &fingerprint)]) >= 1.0, "{name}");
    }
    until("the node has one key", || is("memberlist.keys", &[], 1.0)).await;
    let counted = |kind: &str, direction: &str| {
        metrics.value("memberlist.packets", &[("kind", kind), ("direction", direction)])
    };
    until("pings went both ways", || {
        counted("ping", "sent") > 0.0 && counted("ping", "received") > 0.0
    })
    .await;

    b.shutdown().await;
    until("b is dead", || is("memberlist.members", &[("state", "dead")], 1.0)).await;
    until("the expired suspicion is counted", || is("memberlist.suspicions.expired", &[], 1.0))
        .await;
    assert!(metrics.value("memberlist.probes.unanswered", &[("leg", "direct")]) >= 1.0);
    let stats = a.stats().await.unwrap();
    until("the counter is up to date", || {
        is("memberlist.probes.started", &[], stats.probes as f64)
    })
    .await;
    a.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn histograms_are_recorded_at_once() {
    let cluster = Cluster::new(Setup::Memory);
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let (a, metrics) = start(&cluster, "a", &key).await;
    let mut nodes = vec![a];
    for name in ["b", "c", "d", "e"] {
        nodes.push(start(&cluster, name, &key).await.0);
    }
    // Changes after this snapshot are events.
    let mut events = nodes[0].subscribe();
    assert!(events.next().await.is_some());
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    assert!(events.next().await.is_some());
    nodes[0].update_meta("new").await.unwrap();
    let mut seen = BTreeMap::new();
    let histograms = [
        ("memberlist.push_pull.duration", "role", "served"),
        ("memberlist.push_pull.size", "direction", "sent"),
        ("memberlist.probe.rtt", "", ""),
        ("memberlist.event.lag", "", ""),
        ("memberlist.convergence.lag", "", ""),
    ];
    until("each was recorded", || {
        for ((name, labels), count) in metrics.read() {
            seen.insert((name, labels.into_values().collect::<String>()), count);
        }
        histograms.iter().all(|(name, _, value)| {
            seen.get(&((*name).to_owned(), (*value).to_owned())).is_some_and(|count| *count > 0.0)
        })
    })
    .await;
    for metric in CATALOGUE.iter().filter(|metric| metric.kind == MetricKind::Histogram) {
        assert!(seen.keys().any(|(name, _)| name == metric.name), "{}", metric.name);
    }
    assert_eq!(nodes[0].local_member().unwrap().state, NodeState::Alive);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_number_of_series_for_keys_is_limited() {
    let cluster = Cluster::new(Setup::Memory);
    let key = SecretKey::generate(KeySize::Bits128).unwrap();
    let (a, metrics) = start(&cluster, "a", &key).await;
    for _ in 0..80 {
        let new = SecretKey::generate(KeySize::Bits128).unwrap();
        let id = new.fingerprint();
        a.keys().unwrap().install(new).await;
        // The node updates its metrics when it handles a request.
        a.stats().await.unwrap();
        a.stats().await.unwrap();
        a.keys().unwrap().forced().remove(id).await.unwrap();
    }
    a.stats().await.unwrap();
    let all = metrics.read();
    let labels = |name: &str| all.keys().filter(|(of, _)| of == name).count();
    assert_eq!(labels("memberlist.key.opened"), 64 + 1);
    assert_eq!(labels("memberlist.key.sealed"), 64 + 1);
    assert_eq!(metrics.value("memberlist.key.opened", &[("key", "other")]), 0.0);
}

#[tokio::test(start_paused = true)]
async fn gauges_of_a_stopped_node_are_zero() {
    let (a, metrics, _b) = two().await;
    a.shutdown().await;
    for ((name, labels), value) in metrics.read() {
        let metric = CATALOGUE.iter().find(|metric| metric.name == name).unwrap();
        if metric.kind == MetricKind::Gauge {
            assert_eq!(value, 0.0, "{name} {labels:?}");
        }
    }
}

#[tokio::test]
async fn gauges_show_the_state_of_the_keyring() {
    let directory = tempfile::tempdir().unwrap();
    let keys_directory = directory.path().join("keys");
    std::fs::create_dir(&keys_directory).unwrap();
    let path = keys_directory.join("keyring");
    let (mut config, metrics) = recorded("a");
    config.encryption = Some(Encryption::from_file(&path, vec![key(1)]).unwrap());
    let node = Cluster::new(Setup::Memory).start(Builder::new(config)).await;
    metrics.until("memberlist.keyring.primary_age", &[], |age| (0.5..60.0).contains(&age)).await;
    keys(&node).rotate_to(key(2)).await.unwrap();
    let primary = fingerprint(2).to_string();
    metrics.until("memberlist.key.primary", &[("key", &primary)], |it| it == 1.0).await;
    assert_eq!(metrics.value("memberlist.keyring.unsaved", &[]), 0.0);
    assert_eq!(metrics.value("memberlist.reload.failed", &[("of", "keyring")]), 0.0);

    std::fs::write(&path, "broken").unwrap();
    metrics.until("memberlist.reload.failed", &[("of", "keyring")], |it| it == 1.0).await;
    std::fs::rename(&keys_directory, directory.path().join("moved")).unwrap();
    keys(&node).install_here(key(3)).await.unwrap_err();
    metrics.until("memberlist.keyring.unsaved", &[], |it| it == 1.0).await;
}

#[tokio::test(start_paused = true)]
async fn a_reliable_message_that_waits_for_long_is_counted() {
    let cluster = Cluster::new(Setup::Memory);
    let (config, metrics) = recorded("a");
    let timeout = config.protocol.stream_timeout;
    let a = cluster.start(Builder::new(config)).await;
    let mut config = quick("b");
    config.message_capacity = 1;
    let (builder, mut messages) = Builder::new(config).messages();
    let b = cluster.start(builder).await;
    a.join(b.addr()).await.unwrap();
    a.send_reliable("b", "fills the queue").await.unwrap();
    let reading = async {
        tokio::time::sleep(timeout / 2).await;
        assert_eq!(metrics.value("memberlist.messages.delayed", &[]), 0.0);
        tokio::time::sleep(timeout * 3).await;
        assert_eq!(metrics.value("memberlist.messages.delayed", &[]), 1.0);
        messages.next().await
    };
    let (sent, _) = tokio::join!(a.send_reliable("b", "waits"), reading);
    assert_eq!(sent, Ok(()));
}
