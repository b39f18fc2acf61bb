//! Runs nodes with the Prometheus exporter, and stores their metrics as a Prometheus server does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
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
use tokio::time::{Instant, sleep, sleep_until};

/// The time between two scrapes of one node on the time axis of promtool.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);
/// The resolution of that axis.
pub(crate) const STEP: Duration = Duration::from_secs(1);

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

/// The samples of one instance's series by second. `None` marks a series as stale.
type Samples = BTreeMap<String, BTreeMap<u64, Option<f64>>>;

/// The scraped nodes of one test, and their samples.
pub(crate) struct Scraper {
    pub(crate) clock: Clock,
    /// The label `cluster` of the nodes that start from now on.
    pub(crate) cluster_label: &'static str,
    targets: Vec<Target>,
    /// The instances of ended processes. A process that restarts at the same address reuses one.
    ended: BTreeMap<SocketAddr, usize>,
    instances: Vec<Samples>,
    /// The position on the time axis.
    second: u64,
    next_step_at: Instant,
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
            ended: BTreeMap::new(),
            instances: Vec::new(),
            second: 0,
            next_step_at: Instant::now(),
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
        let instance = self.ended.remove(&node.addr()).unwrap_or_else(|| {
            self.instances.push(Samples::new());
            self.instances.len() - 1
        });
        self.targets.push(Target { node: node.clone(), exporter, instance });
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
        if let Some(at) = self.targets.iter().position(|it| it.node.addr() == node.addr()) {
            self.ended.insert(node.addr(), self.targets.remove(at).instance);
        }
        node.shutdown().await;
    }

    /// Scrapes all nodes for this many minutes of the time axis.
    pub(crate) async fn run(&mut self, minutes: u64) {
        self.run_with(minutes, async || {}).await;
    }

    /// Works like [`run`](Self::run), and calls `step` once per [`INTERVAL`]. In virtual time, it
    /// must end within that interval.
    pub(crate) async fn run_with(&mut self, minutes: u64, mut step: impl AsyncFnMut()) {
        for _ in 0..minutes * 60 / INTERVAL.as_secs() {
            if self.clock == Clock::Virtual {
                let due = Instant::now() + INTERVAL;
                self.during(step()).await;
                assert!(Instant::now() <= due, "the step takes too long");
                self.during(sleep_until(due)).await;
                continue;
            }
            step().await;
            for _ in 0..INTERVAL.as_secs() {
                self.take_step().await;
            }
        }
    }

    /// Keeps scraping for this many seconds of virtual time.
    pub(crate) async fn wait(&mut self, seconds: u64) {
        self.during(sleep(Duration::from_secs(seconds))).await;
    }

    /// Keeps scraping in virtual time until `work` ends.
    pub(crate) async fn during<R>(&mut self, work: impl Future<Output = R>) -> R {
        // The time since the last call isn't on the axis.
        self.next_step_at = self.next_step_at.max(Instant::now());
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = sleep_until(self.next_step_at) => {
                    self.next_step_at += STEP;
                    self.take_step().await;
                }
            }
        }
    }

    /// Scrapes the instances that are due. As in Prometheus, each has its own offset.
    async fn take_step(&mut self) {
        let second = self.second;
        self.second += 1;
        for (instance, samples) in self.instances.iter_mut().enumerate() {
            if !(instance as u64 * 7 + second).is_multiple_of(INTERVAL.as_secs()) {
                continue;
            }

            // A series becomes stale at the first scrape that lacks it.
            for values in samples.values_mut() {
                if values.last_key_value().is_some_and(|(_, value)| value.is_some()) {
                    values.insert(second, None);
                }
            }
            let Some(target) = self.targets.iter().find(|it| it.instance == instance) else {
                continue;
            };
            if self.clock == Clock::Stretched {
                target.update_metrics().await;
            }
            for line in target.page().lines().filter(|line| line.starts_with("memberlist_")) {
                let (series, value) = line.rsplit_once("} ").unwrap();
                let series = format!("{series},instance=\"{instance}\"}}");
                samples.entry(series).or_default().insert(second, Some(value.parse().unwrap()));
            }
        }
    }

    /// Returns the length of the time axis.
    pub(crate) fn duration(&self) -> Duration {
        Duration::from_secs(self.second)
    }

    /// Returns the series of these metrics in the notation of `promtool test rules`.
    pub(crate) fn input_series(&self, names: &BTreeSet<&str>) -> Vec<Value> {
        let all = self.instances.iter().flatten();
        all.filter(|(series, _)| names.contains(name_of(series)))
            .map(
                |(series, values)| json!({"series": series, "values": self.values(series, values)}),
            )
            .collect()
    }

    fn values(&self, series: &str, values: &BTreeMap<u64, Option<f64>>) -> String {
        // The clock of promtool starts at Unix time 0, so dates move by the same offset as the
        // scrapes.
        let is_date = name_of(series) == "memberlist_tls_expiry";
        let offset = self.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64();

        let mut words = Vec::new();
        let mut next = 0;
        for (&second, value) in values {
            if second > next {
                words.push(format!("_x{}", second - next));
            }
            words.push(match value {
                Some(date) if is_date && *date > 0.0 => (date - offset).to_string(),
                Some(value) => value.to_string(),
                None => "stale".to_owned(),
            });
            next = second + 1;
        }
        words.join(" ")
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
