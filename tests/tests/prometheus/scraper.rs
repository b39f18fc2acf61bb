//! Runs nodes with the Prometheus exporter, and stores their metrics as a Prometheus server does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use memberlist::metrics::Metrics;
use memberlist::{Builder, Config};
use memberlist_tests::cluster::join_all;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use metrics_0_25::with_local_recorder;
use metrics_exporter_prometheus_0_19::{PrometheusBuilder, PrometheusRecorder};
use serde_json::{Value, json};

/// The time between two scrapes on the time axis of promtool.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);

/// The label `cluster` of all nodes, unless a test sets another one.
pub(crate) const CLUSTER: &str = "blue";

/// The relation between the time of the nodes and the time axis of promtool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clock {
    /// In-memory nodes run for [`INTERVAL`] between two scrapes, on the paused clock of tokio.
    Virtual,
    /// The nodes run in real time. The scrapes follow each other at once, and are laid out
    /// [`INTERVAL`] apart.
    Stretched,
}

/// The exporter of one node.
pub(crate) struct Exporter(Arc<PrometheusRecorder>);

struct Target {
    node: TestNode,
    exporter: Exporter,
    /// The label `instance`, which Prometheus adds to each series.
    instance: usize,
}

/// The scraped nodes of one test, and their samples.
pub(crate) struct Scraper {
    pub(crate) clock: Clock,
    /// The label `cluster` of the nodes that start from now on.
    pub(crate) cluster_label: &'static str,
    targets: Vec<Target>,
    instances: usize,
    /// The values of each series, by the number of the scrape.
    series: BTreeMap<String, BTreeMap<u32, f64>>,
    scrapes: u32,
    started_at: SystemTime,
}

impl Scraper {
    pub(crate) fn new(clock: Clock) -> Self {
        if clock == Clock::Virtual {
            tokio::time::pause();
        }
        Self {
            clock,
            cluster_label: CLUSTER,
            targets: Vec::new(),
            instances: 0,
            series: BTreeMap::new(),
            scrapes: 0,
            started_at: SystemTime::now(),
        }
    }

    /// Creates an exporter for the node with these settings.
    pub(crate) fn exporter(&self, config: &mut Config) -> Exporter {
        let builder = PrometheusBuilder::new().set_buckets(&[0.1, 1.0]).unwrap();
        let recorder = Arc::new(builder.build_recorder());
        let exporter = Exporter(Arc::clone(&recorder));
        config.metrics =
            Metrics::labelled([("node", &*config.name), ("cluster", self.cluster_label)])
                .with_scope(move |register| with_local_recorder(&*recorder, register));
        if self.clock == Clock::Stretched {
            config.metrics.interval = Duration::ZERO;
        }
        exporter
    }

    /// Includes the node in all further scrapes.
    pub(crate) fn add(&mut self, node: &TestNode, exporter: Exporter) {
        self.instances += 1;
        self.targets.push(Target { node: node.clone(), exporter, instance: self.instances });
    }

    /// Starts a scraped node.
    pub(crate) async fn start(&mut self, cluster: &Cluster, mut builder: Builder) -> TestNode {
        let exporter = self.exporter(builder.config());
        let node = cluster.start(builder).await;
        self.add(&node, exporter);
        node
    }

    /// Starts and joins `n` scraped nodes, named `n0`, `n1` and so on. `change` adjusts their LAN
    /// settings.
    pub(crate) async fn joined_with(
        &mut self,
        cluster: &Cluster,
        n: usize,
        change: impl Fn(&mut Config),
    ) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for i in 0..n {
            let mut config = Config::lan(format!("n{i}"));
            change(&mut config);
            nodes.push(self.start(cluster, Builder::new(config)).await);
        }
        join_all(&nodes).await;
        nodes
    }

    /// Starts and joins `n` scraped nodes with the LAN settings.
    pub(crate) async fn joined(&mut self, cluster: &Cluster, n: usize) -> Vec<TestNode> {
        self.joined_with(cluster, n, |_| {}).await
    }

    /// Ends a node and its exporter, as the exit of its process does. The node sends no leave
    /// message.
    pub(crate) async fn kill(&mut self, node: &TestNode) {
        self.targets.retain(|target| target.node.addr() != node.addr());
        node.shutdown().await;
    }

    /// Scrapes all nodes for this many minutes of the time axis.
    pub(crate) async fn run(&mut self, minutes: u64) {
        self.run_with(minutes, async || {}).await;
    }

    /// Works like [`run`](Self::run), and calls `step` before each scrape. In virtual time, `step`
    /// must end within [`INTERVAL`].
    pub(crate) async fn run_with(&mut self, minutes: u64, mut step: impl AsyncFnMut()) {
        for _ in 0..minutes * 60 / INTERVAL.as_secs() {
            let due = tokio::time::Instant::now() + INTERVAL;
            step().await;
            if self.clock == Clock::Virtual {
                assert!(tokio::time::Instant::now() <= due, "the step delays the scrape");
                tokio::time::sleep_until(due).await;
            }
            self.scrape().await;
        }
    }

    async fn scrape(&mut self) {
        for target in &self.targets {
            if self.clock == Clock::Stretched {
                target.update_metrics().await;
            }
            for line in target.page().lines().filter(|line| line.starts_with("memberlist_")) {
                let (series, value) = line.rsplit_once("} ").unwrap();
                let series = format!("{series},instance=\"{}\"}}", target.instance);
                self.series.entry(series).or_default().insert(self.scrapes, value.parse().unwrap());
            }
        }
        self.scrapes += 1;
    }

    /// Removes a metric from the stored series.
    pub(crate) fn remove_metric(&mut self, name: &str) {
        let before = self.series.len();
        self.series.retain(|series, _| name_of(series) != name);
        assert!(self.series.len() < before, "no node has exported {name}");
    }

    /// Returns the time of the last scrape on the time axis, which begins with the first one.
    pub(crate) fn duration(&self) -> Duration {
        INTERVAL * (self.scrapes - 1)
    }

    /// Returns the series of these metrics in the notation of `promtool test rules`.
    pub(crate) fn input_series(&self, names: &BTreeSet<&str>) -> Vec<Value> {
        let wanted = self.series.iter().filter(|(series, _)| names.contains(name_of(series)));
        wanted
            .map(
                |(series, values)| json!({"series": series, "values": self.values(series, values)}),
            )
            .collect()
    }

    fn values(&self, series: &str, values: &BTreeMap<u32, f64>) -> String {
        // The clock of promtool starts at Unix time 0, so dates move by the same offset as the
        // scrapes.
        let is_date = name_of(series) == "memberlist_tls_expiry";
        let offset = self.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();
        let value = |scrape: u32| match values.get(&scrape) {
            Some(date) if is_date && *date > 0.0 => (date - offset).to_string(),
            Some(value) => value.to_string(),
            // Prometheus marks a series as stale at the first scrape that lacks it.
            None if scrape > 0 && values.contains_key(&(scrape - 1)) => "stale".to_owned(),
            None => "_".to_owned(),
        };
        (0..self.scrapes).map(value).collect::<Vec<_>>().join(" ")
    }
}

impl Target {
    /// Waits until the metrics show the current state. A node updates them after a command, and
    /// before the next one.
    async fn update_metrics(&self) {
        for _ in 0..2 {
            self.node.stats().await.unwrap();
        }
    }

    fn page(&self) -> String {
        with_local_recorder(&*self.exporter.0, || match self.node.transport().inner() {
            Inner::Tcp(transport) => transport.record_metrics(),
            Inner::Quic(transport) => transport.record_metrics(),
            Inner::Net(_) | Inner::Streams(_) | Inner::Memory(_) => {}
        });
        self.exporter.0.handle().render()
    }
}

fn name_of(series: &str) -> &str {
    series.split_once('{').map_or(series, |(name, _)| name)
}
