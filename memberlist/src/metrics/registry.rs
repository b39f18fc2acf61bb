//! Keeps series registered with the node's recorder.
//!
//! An exporter may evict an idle series, after which writes to its handle are silently lost. We
//! therefore register a series again when its value changes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use memberlist_transport::lock;
use memberlist_transport::metrics::{
    HISTOGRAM_LABELS, METADATA, RecorderId, gauge_unit, node_labels,
};
use metrics::{Counter, Gauge, Histogram, Key, Label, Recorder};

use super::Metrics;
use super::catalogue::CATALOGUE;
use super::row::{Metric, MetricKind, Row};
use crate::log::macros::warn;

/// The recorder and the labels of a node.
pub(super) struct Destination {
    pub(super) settings: Metrics,
    labels: Vec<Label>,
    /// The recorder at the start of the node.
    recorder: RecorderId,
    /// The number of updates of the counters and gauges so far.
    pub(super) updates: AtomicU64,
}

impl Destination {
    /// Describes all metrics to the node's recorder.
    pub(super) fn new(settings: &Metrics) -> Self {
        // Shared strings make the clones for each key cheap.
        let shared = |text: &str| Arc::<str>::from(text);
        let label = |(name, value): &(String, String)| Label::new(shared(name), shared(value));
        let destination = Self {
            settings: settings.clone(),
            labels: settings.labels.iter().map(label).collect(),
            recorder: settings.in_scope(RecorderId::current),
            updates: AtomicU64::new(0),
        };
        destination.warn_of_collisions();
        destination.with_registry(|registry| registry.describe_all());
        destination
    }

    fn warn_of_collisions(&self) {
        let taken: Vec<&str> = CATALOGUE.iter().flat_map(taken_labels).collect();
        for (label, renamed) in self.labels.iter().zip(node_labels(&self.labels, &taken)) {
            if label.key() != renamed.key() {
                warn!(
                    label = label.key(),
                    renamed = renamed.key(),
                    "some metrics have their own label with this name, so the node's label is \
                     renamed there; choose another name in `metrics.labels`"
                );
            }
        }
    }

    pub(super) fn with_registry<R>(&self, mut write: impl FnMut(&Registry<'_>) -> R) -> R {
        self.settings.in_scope(|| {
            let is_original = RecorderId::current() == self.recorder;
            memberlist_transport::metrics::with_recorder(|recorder| {
                write(&Registry { recorder, labels: &self.labels, is_original })
            })
        })
    }
}

/// Returns the label names that a metric uses itself.
fn taken_labels(metric: &Metric) -> Vec<&'static str> {
    let mut names = metric.labels.to_vec();
    if metric.kind == MetricKind::Histogram {
        names.extend(HISTOGRAM_LABELS);
    }
    names
}

/// The current recorder, with the node's labels.
pub(super) struct Registry<'a> {
    recorder: &'a dyn Recorder,
    labels: &'a [Label],
    /// Whether this is the recorder of the node's start. If that was the local recorder of another
    /// thread, only the first handles reach it.
    is_original: bool,
}

impl Registry<'_> {
    fn describe_all(&self) {
        for metric in CATALOGUE {
            let name = metric.name.into();
            let unit = Some(metric.unit);
            let help = metric.help.into();
            match metric.kind {
                MetricKind::Counter => self.recorder.describe_counter(name, unit, help),
                MetricKind::Gauge => {
                    self.recorder.describe_gauge(name, gauge_unit(metric.unit), help)
                }
                MetricKind::Histogram => self.recorder.describe_histogram(name, unit, help),
            }
        }
    }
}

/// The handle of a counter, a gauge or a histogram.
pub(super) trait Handle {
    fn register(recorder: &dyn Recorder, key: &Key) -> Self;
}

impl Handle for Counter {
    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_counter(key, &METADATA)
    }
}

impl Handle for Gauge {
    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_gauge(key, &METADATA)
    }
}

impl Handle for Histogram {
    fn register(recorder: &dyn Recorder, key: &Key) -> Self {
        recorder.register_histogram(key, &METADATA)
    }
}

/// Names a series: a row of the catalogue, and a value for each of the row's labels.
#[derive(Clone, Copy)]
pub(super) struct Name<'a>(pub(super) &'static Row, pub(super) &'a [&'a str]);

impl Name<'_> {
    pub(super) fn register<H: Handle>(self, registry: &Registry<'_>) -> H {
        let Self(Row { metric, .. }, values) = self;
        debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);

        let own = metric.labels.iter().zip(values);
        let own = own.map(|(name, value)| Label::new(*name, (*value).to_owned()));
        let labels: Vec<_> =
            own.chain(node_labels(registry.labels, &taken_labels(metric))).collect();
        H::register(registry.recorder, &Key::from_parts(metric.name, labels))
    }

    /// Returns a new handle of the series, or `None` if the old handle must stay in use.
    pub(super) fn renew<H: Handle>(self, registry: &Registry<'_>) -> Option<H> {
        registry.is_original.then(|| self.register(registry))
    }
}

/// A counter, with the count that was written last.
pub(super) struct CounterSeries {
    handle: Counter,
    written: u64,
}

impl CounterSeries {
    pub(super) fn new(registry: &Registry<'_>, name: Name<'_>) -> Self {
        Self { handle: name.register(registry), written: 0 }
    }

    /// Adds the increase since the last call.
    pub(super) fn write(&mut self, registry: &Registry<'_>, name: Name<'_>, count: u64) {
        // A key that was removed and installed again counts from zero.
        let increase = count.checked_sub(self.written).unwrap_or(count);
        self.written = count;

        // Most counters rarely change. An increment of zero is cheaper than a registration,
        // and keeps them in the exporter, so that an alert sees their first increase.
        if increase > 0 {
            if let Some(handle) = name.renew(registry) {
                self.handle = handle;
            }
        }
        self.handle.increment(increase);
    }
}

/// Sets a gauge that was registered as `first`.
pub(super) fn set_gauge(registry: &Registry<'_>, name: Name<'_>, first: &Gauge, value: f64) {
    name.renew(registry).as_ref().unwrap_or(first).set(value);
}

/// A histogram. To spare allocations, only its first value after each update registers it again.
pub(super) struct HistogramSeries {
    name: Name<'static>,
    /// The handle, and the number of updates before its registration.
    held: Mutex<(Histogram, u64)>,
}

impl HistogramSeries {
    pub(super) fn new(registry: &Registry<'_>, name: Name<'static>) -> Self {
        Self { name, held: Mutex::new((name.register(registry), 0)) }
    }

    pub(super) fn record(&self, destination: &Destination, value: f64) {
        let (handle, registered_after) = &mut *lock(&self.held);
        let updates = destination.updates.load(Relaxed);
        if *registered_after != updates {
            *registered_after = updates;
            if let Some(renewed) = destination.with_registry(|registry| self.name.renew(registry)) {
                *handle = renewed;
            }
        }
        handle.record(value);
    }
}
