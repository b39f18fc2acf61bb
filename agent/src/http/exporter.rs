//! Exports the metrics of the node to Prometheus.
//!
//! By default, only the dots in the names become underscores. For example, the histogram `memberlist.probe.rtt` becomes
//! `memberlist_probe_rtt_bucket`, `memberlist_probe_rtt_sum` and `memberlist_probe_rtt_count`. The dashboard and the
//! alerts in `docs` work with these names and with the recommended ones.

use std::sync::Arc;

use memberlist::metrics::{CATALOGUE, MetricKind, Metrics};
use memberlist::{AnyTransport, Memberlist};
use metrics::Unit;
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};

/// The histogram buckets for durations: from a round trip within one machine to an exchange that almost times out.
const SECONDS: &[f64] = &[
    1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0,
];
/// The histogram buckets for sizes: from a small packet to the largest state.
const BYTES: &[f64] =
    &[256.0, 512.0, 1024.0, 1452.0, 4096.0, 16384.0, 65536.0, 262_144.0, 1_048_576.0, 16_777_216.0];
/// The histogram buckets for the share of lost packets.
const SHARE: &[f64] = &[0.0, 0.001, 0.01, 0.05, 0.1, 0.25, 0.5];
/// The histograms of the QUIC transport. The catalogue of the library does not have them.
const QUIC: [(&str, &[f64]); 3] = [
    ("memberlist.quic.rtt", SECONDS),
    ("memberlist.quic.mtu", BYTES),
    ("memberlist.quic.loss", SHARE),
];

/// The naming scheme of the metrics.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Naming {
    /// The names in the catalogue of the library.
    Plain,
    /// The names that Prometheus recommends: with units, and with `_total` for counters.
    Recommended,
}

/// The metrics of one node.
pub(crate) struct Exporter {
    /// The node writes its metrics here.
    recorder: Arc<PrometheusRecorder>,
    /// Reads the metrics as text.
    handle: PrometheusHandle,
}

impl Exporter {
    /// Creates the exporter of a node. `name` and `label` become the labels `node` and `cluster` of each metric.
    pub(crate) fn new(name: &str, label: &str, naming: Naming) -> Result<Self, String> {
        let mut builder = PrometheusBuilder::new()
            .with_recommended_naming(naming == Naming::Recommended)
            .add_global_label("node", name)
            .add_global_label("cluster", label);
        let catalogue = CATALOGUE.iter().filter(|metric| metric.kind == MetricKind::Histogram);
        let catalogue = catalogue
            .map(|metric| (metric.name, if metric.unit == Unit::Bytes { BYTES } else { SECONDS }));
        // Prometheus can add the buckets of several nodes. It cannot combine their quantiles.
        for (name, bounds) in catalogue.chain(QUIC) {
            builder = builder
                .set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds)
                .map_err(|error| error.to_string())?;
        }
        let recorder = builder.build_recorder();
        let handle = recorder.handle();
        Ok(Self { recorder: Arc::new(recorder), handle })
    }

    /// Returns the settings with which a node writes to this exporter.
    pub(crate) fn metrics(&self) -> Metrics {
        Metrics::default().with_recorder(Arc::clone(&self.recorder))
    }

    /// Adds the descriptions of the transport's metrics. Call it once, before the first [`render`](Self::render).
    pub(crate) fn describe(&self, transport: &AnyTransport) {
        metrics::with_local_recorder(&*self.recorder, || transport.describe_metrics());
    }

    /// Returns the present metrics as text.
    pub(crate) fn render(&self, node: &Memberlist<AnyTransport>) -> String {
        metrics::with_local_recorder(&*self.recorder, || node.transport().record_metrics());
        self.handle.render()
    }

    /// Adds new measurements to their buckets. Without regular calls, they use more and more memory until the next
    /// [`render`](Self::render).
    pub(crate) fn run_upkeep(&self) {
        self.handle.run_upkeep();
    }
}
