//! The names that metrics have in Prometheus.

use memberlist::metrics::{Metric, MetricKind};

/// How `metrics-exporter-prometheus` names metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Naming {
    /// The names of the catalogue, with underscores for dots.
    Plain,
    /// The names that Prometheus recommends: they end in the unit, and those of counters in
    /// `_total`.
    Recommended,
}

impl Naming {
    /// Both variants, the default first.
    pub const ALL: [Self; 2] = [Self::Plain, Self::Recommended];

    /// Returns the name of a metric, without the parts `_bucket`, `_sum` and `_count` of
    /// histograms.
    pub fn name(self, metric: &Metric) -> String {
        self.apply(metric.name, metric.kind, metric.unit.as_str())
    }

    /// Returns the name of a counter of a transport: `quic` or `tcp`.
    pub fn transport_counter(self, transport: &str, count: &str) -> String {
        let unit = if count.contains("bytes") { "bytes" } else { "count" };
        self.apply(&format!("memberlist.{transport}.{count}"), MetricKind::Counter, unit)
    }

    fn apply(self, name: &str, kind: MetricKind, unit: &str) -> String {
        let mut name = name.replace('.', "_");
        if self == Self::Plain {
            return name;
        }
        if unit != "count" && !name.ends_with(unit) {
            name = format!("{name}_{unit}");
        }
        if kind == MetricKind::Counter { format!("{name}_total") } else { name }
    }

    /// Returns the names of all series of a metric.
    pub fn series(self, metric: &Metric) -> Vec<String> {
        let name = self.name(metric);
        match metric.kind {
            MetricKind::Histogram => {
                ["bucket", "sum", "count"].map(|part| format!("{name}_{part}")).into()
            }
            _ => vec![name],
        }
    }
}
