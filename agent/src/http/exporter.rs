//! Exports the metrics of the node to Prometheus.
//!
//! By default, only the dots in the names become underscores. For example, the histogram
//! `memberlist.probe.rtt` becomes `memberlist_probe_rtt_bucket`, `memberlist_probe_rtt_sum` and
//! `memberlist_probe_rtt_count`. The dashboard and the alerts in `docs` work with these names and
//! with the recommended ones.

use std::sync::Arc;

use memberlist::metrics::{BUCKETS, Metrics};
use memberlist::{AnyTransport, Memberlist};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};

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
    /// Creates the exporter of a node. `name` and `label` become the labels `node` and `cluster` of
    /// each metric.
    pub(crate) fn new(name: &str, label: &str, naming: Naming) -> Result<Self, String> {
        let mut builder = PrometheusBuilder::new()
            .with_recommended_naming(naming == Naming::Recommended)
            .add_global_label("node", name)
            .add_global_label("cluster", label);
        // Prometheus can add the buckets of several nodes. It cannot combine their quantiles.
        for &(name, bounds) in BUCKETS {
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

    /// Returns the present metrics as text.
    pub(crate) fn render(&self, node: &Memberlist<AnyTransport>) -> String {
        metrics::with_local_recorder(&*self.recorder, || node.transport().record_metrics());
        self.handle.render()
    }

    /// Adds new measurements to their buckets. Without regular calls, they use more and more memory
    /// until the next [`render`](Self::render).
    pub(crate) fn run_upkeep(&self) {
        self.handle.run_upkeep();
    }
}
