//! OpenTelemetry, with an exporter in memory.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use memberlist::metrics::{BUCKETS, CATALOGUE, MetricKind};
use memberlist::{AnyTransport, Config, Memberlist, TransportConfig, TransportKind};
use metrics::{Key, Level, Metadata, Recorder};
use metrics_exporter_otel::OpenTelemetryRecorder;
use opentelemetry::KeyValue;
use opentelemetry::metrics::MeterProvider;
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, Metric, MetricData, ResourceMetrics};
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider};
use tokio::time::{sleep, timeout};

use crate::{BOUND, labelled, probing_pair};

struct Collector {
    exporter: InMemoryMetricExporter,
    provider: SdkMeterProvider,
}

impl Collector {
    fn new() -> Self {
        let exporter = InMemoryMetricExporter::default();
        let provider = SdkMeterProvider::builder().with_periodic_exporter(exporter.clone()).build();
        Self { exporter, provider }
    }

    fn recorder(&self) -> OpenTelemetryRecorder {
        let recorder = OpenTelemetryRecorder::new(self.provider.meter("memberlist"));
        for &(name, bounds) in BUCKETS {
            recorder.set_histogram_bounds(&name.into(), bounds.to_vec());
        }
        recorder
    }

    fn export(&self) -> Export {
        self.exporter.reset();
        self.provider.force_flush().unwrap();
        Export(self.exporter.get_finished_metrics().unwrap().pop().unwrap())
    }
}

struct Export(ResourceMetrics);

impl Export {
    fn all(&self) -> impl Iterator<Item = &Metric> {
        self.0.scope_metrics().flat_map(|scope| scope.metrics())
    }

    fn metric(&self, name: &str) -> &Metric {
        self.all().find(|metric| metric.name() == name).unwrap_or_else(|| panic!("no {name}"))
    }

    /// Returns the series that Prometheus stores for these metrics, by its own naming code.
    fn prometheus_series(&self) -> BTreeSet<String> {
        let kind = |metric: &Metric| match metric.data() {
            AggregatedMetrics::U64(MetricData::Sum(sum)) if sum.is_monotonic() => "counter",
            AggregatedMetrics::F64(MetricData::Gauge(_)) => "gauge",
            AggregatedMetrics::F64(MetricData::Histogram(_)) => "histogram",
            other => panic!("{} is {other:?}", metric.name()),
        };
        let output = Command::new("go")
            .args(["run", "-C", "otlp-names", "."])
            .args(self.all().map(|it| [it.name(), kind(it), it.unit()].join(",")))
            .output()
            .expect("Go must be installed");
        assert!(output.status.success(), "{output:?}");

        let mut series = BTreeSet::new();
        for (name, metric) in String::from_utf8(output.stdout).unwrap().lines().zip(self.all()) {
            if kind(metric) == "histogram" {
                series.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
            } else {
                series.insert(name.to_owned());
            }
        }
        series
    }

    /// Returns the value of a counter or gauge. `labels` are sorted by name.
    fn value(&self, name: &str, labels: &str) -> f64 {
        let points: Vec<_> = match self.metric(name).data() {
            AggregatedMetrics::U64(MetricData::Sum(sum)) => {
                sum.data_points().map(|it| (text(it.attributes()), it.value() as f64)).collect()
            }
            AggregatedMetrics::F64(MetricData::Gauge(gauge)) => {
                gauge.data_points().map(|it| (text(it.attributes()), it.value())).collect()
            }
            other => panic!("{name} is {other:?}"),
        };
        let point = points.iter().find(|(found, _)| found == labels);
        point.unwrap_or_else(|| panic!("{name} has {points:?}")).1
    }
}

fn text<'a>(labels: impl Iterator<Item = &'a KeyValue>) -> String {
    let mut labels: Vec<_> = labels.map(|label| format!("{}={}", label.key, label.value)).collect();
    labels.sort();
    labels.join(",")
}

#[tokio::test]
async fn open_telemetry_gets_the_counts_and_labels() {
    let collector = Collector::new();
    let (a, _b) = probing_pair(labelled().with_recorder(collector.recorder())).await;

    let probes = || collector.export().value("memberlist.probes.started", "node=a,role=db") as u64;
    let catching_up = async {
        while probes() != a.stats().await.unwrap().probes {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(BOUND, catching_up).await.unwrap();
    let export = collector.export();
    assert_eq!(export.value("memberlist.quic.connections_accepted", "node=a,role=db"), 1.0);
    assert_eq!(export.value("memberlist.members", "node=a,role=db,state=alive"), 2.0);
    assert!(export.value("memberlist.streams", "node=a,node_role=db,role=served") > 0.0);
    for metric in CATALOGUE.iter().filter(|metric| metric.kind != MetricKind::Histogram) {
        assert_eq!(export.metric(metric.name).description(), metric.help);
    }
}

#[tokio::test]
async fn open_telemetry_gets_the_units_and_buckets() {
    let collector = Collector::new();
    let _nodes = probing_pair(labelled().with_recorder(collector.recorder())).await;

    let export = collector.export();
    for (name, unit) in [
        ("memberlist.probe.rtt", "s"),
        ("memberlist.packet.bytes", "By"),
        ("memberlist.quic.udp_bytes_sent", "By"),
        ("memberlist.quic.mtu", "By"),
        ("memberlist.members", ""),
    ] {
        assert_eq!(export.metric(name).unit(), unit, "{name}");
    }
    for metric in export.all() {
        let AggregatedMetrics::F64(MetricData::Histogram(histogram)) = metric.data() else {
            continue;
        };
        let (_, bounds) = BUCKETS.iter().find(|(name, _)| *name == metric.name()).unwrap();
        for point in histogram.data_points() {
            assert_eq!(point.bounds().collect::<Vec<_>>(), *bounds);
            assert_eq!(point.bucket_counts().last(), Some(0), "{}", metric.name());
        }
    }
}

/// This exporter ignores a description that follows the first value.
#[tokio::test]
async fn a_program_that_writes_the_metrics_of_the_transport_gets_their_units() {
    let collector = Collector::new();
    let (a, _b) = probing_pair(labelled()).await;
    let recorder = collector.recorder();
    memberlist::transport::metrics::with_local_recorder(&recorder, || {
        a.transport().record_metrics()
    });

    let export = collector.export();
    assert_eq!(export.metric("memberlist.quic.rtt").unit(), "s");
    assert_eq!(
        export.metric("memberlist.quic.dials_failed").description(),
        "Dials that failed or timed out."
    );
}

#[tokio::test]
async fn prometheus_stores_every_series_that_the_alerts_and_the_dashboard_use() {
    let collector = Collector::new();
    let recorder = collector.recorder();
    let mut config = Config::local("tcp");
    config.metrics = labelled().with_recorder(recorder.clone());
    let tcp = TransportConfig::new(TransportKind::Tcp, ([127, 0, 0, 1], 0).into());
    let _tcp = Memberlist::start(AnyTransport::bind(&tcp).unwrap(), config).await.unwrap();
    let _quic = probing_pair(labelled().with_recorder(recorder.clone())).await;
    // A histogram isn't exported until it has a sample, and a healthy node never stalls.
    for metric in CATALOGUE.iter().filter(|metric| metric.kind == MetricKind::Histogram) {
        let metadata = Metadata::new("test", Level::INFO, None);
        recorder.register_histogram(&Key::from_name(metric.name), &metadata).record(1.0);
    }
    let stored = collector.export().prometheus_series();

    for file in ["alerts.yml", "grafana-dashboard.json"] {
        let text = std::fs::read_to_string(format!("../../docs/{file}")).unwrap();
        // An alert's annotations mention metrics in prose, without suffixes.
        let rules = text.split("- alert:").flat_map(|it| it.split("- record:"));
        let queries = rules.filter_map(|rule| rule.split(" annotations:").next());
        let words = queries.flat_map(|it| it.split(|c: char| !c.is_ascii_lowercase() && c != '_'));
        let used: BTreeSet<_> = words.filter(|word| word.starts_with("memberlist_")).collect();
        assert!(used.len() > 20, "{used:?}");

        // The queries accept each series with and without suffixes, so one spelling is enough.
        let found: BTreeSet<_> =
            used.iter().filter(|it| stored.contains(**it)).map(|it| stem(it)).collect();
        let missing: Vec<_> = used.iter().filter(|it| !found.contains(&stem(it))).collect();
        assert!(missing.is_empty(), "{file} uses {missing:?}");
    }
}

/// Returns a series name without the suffixes that depend on the exporter.
fn stem(name: &str) -> String {
    name.replace("_total", "").replace("_seconds", "").replace("_bytes_bucket", "_bucket")
}
