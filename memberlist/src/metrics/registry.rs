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

/// A node's recorder and labels.
pub(super) struct Destination {
    pub(super) settings: Metrics,
    labels: Vec<Label>,
    /// The recorder that was current when the node started.
    recorder: RecorderId,
    /// Counts published samples, which tells histograms when to register again.
    pub(super) updates: AtomicU64,
}

impl Destination {
    /// Also describes every metric to the recorder.
    pub(super) fn new(settings: &Metrics) -> Self {
        // Shared strings are cheap to clone into each metric key.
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

/// Returns the label names that would collide with a node's label.
fn taken_labels(metric: &Metric) -> Vec<&'static str> {
    let mut names = metric.labels.to_vec();
    if metric.kind == MetricKind::Histogram {
        names.extend(HISTOGRAM_LABELS);
    }
    names
}

pub(super) struct Registry<'a> {
    recorder: &'a dyn Recorder,
    labels: &'a [Label],
    /// Whether this is the recorder that the node started with. If that one is local to another
    /// thread, only the original handles can reach it.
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

/// Identifies a series by its catalogue row and label values.
#[derive(Clone, Copy)]
pub(super) struct Name<'a>(pub(super) &'static Row, pub(super) &'a [&'a str]);

impl Name<'_> {
    pub(super) fn gauge(self, registry: &Registry<'_>) -> Gauge {
        registry.recorder.register_gauge(&self.key(registry), &METADATA)
    }

    fn counter(self, registry: &Registry<'_>) -> Counter {
        registry.recorder.register_counter(&self.key(registry), &METADATA)
    }

    fn histogram(self, registry: &Registry<'_>) -> Histogram {
        registry.recorder.register_histogram(&self.key(registry), &METADATA)
    }

    fn key(self, registry: &Registry<'_>) -> Key {
        let Self(Row { metric, .. }, values) = self;
        debug_assert_eq!(metric.labels.len(), values.len(), "{}", metric.name);

        let own = metric.labels.iter().zip(values);
        let own = own.map(|(name, value)| Label::new(*name, (*value).to_owned()));
        let labels: Vec<_> =
            own.chain(node_labels(registry.labels, &taken_labels(metric))).collect();
        Key::from_parts(metric.name, labels)
    }
}

pub(super) struct CounterSeries {
    handle: Counter,
    written: u64,
}

impl CounterSeries {
    pub(super) fn new(registry: &Registry<'_>, name: Name<'_>) -> Self {
        Self { handle: name.counter(registry), written: 0 }
    }

    /// Increments the counter by the change in `count` since the last call.
    pub(super) fn write(&mut self, registry: &Registry<'_>, name: Name<'_>, count: u64) {
        // A key that was removed and reinstalled counts from zero again.
        let increase = count.checked_sub(self.written).unwrap_or(count);
        self.written = count;

        // Most counters rarely change. Incrementing by zero is cheaper than registering again, and
        // keeps them in the exporter, so that alerts see their first increase.
        if increase > 0 && registry.is_original {
            self.handle = name.counter(registry);
        }
        self.handle.increment(increase);
    }
}

/// Sets a gauge, falling back to its original handle `first` if it can't be registered again.
pub(super) fn set_gauge(registry: &Registry<'_>, name: Name<'_>, first: &Gauge, value: f64) {
    if registry.is_original { name.gauge(registry).set(value) } else { first.set(value) }
}

/// To limit allocations, a histogram registers again at most once per published sample.
pub(super) struct HistogramSeries {
    name: Name<'static>,
    /// The handle, and the value of `Destination::updates` when it was registered.
    held: Mutex<(Histogram, u64)>,
}

impl HistogramSeries {
    pub(super) fn new(registry: &Registry<'_>, name: Name<'static>) -> Self {
        Self { name, held: Mutex::new((name.histogram(registry), 0)) }
    }

    pub(super) fn record(&self, destination: &Destination, value: f64) {
        let (handle, registered_after) = &mut *lock(&self.held);
        let updates = destination.updates.load(Relaxed);
        if *registered_after != updates {
            *registered_after = updates;
            destination.with_registry(|registry| {
                if registry.is_original {
                    *handle = self.name.histogram(registry);
                }
            });
        }
        handle.record(value);
    }
}
