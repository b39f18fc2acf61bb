//! OpenTelemetry, with an exporter in memory.

use std::time::Duration;

use memberlist::metrics::{BUCKETS, CATALOGUE, MetricKind};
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
        ("memberlist.members", "1"),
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
