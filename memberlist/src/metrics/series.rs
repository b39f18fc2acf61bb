//! Registers the metrics of the catalogue, and writes their values.
//!
//! The state machine counts in plain integers. After an event, the driver passes a [`Sample`] of them to the [`Meter`], at most
//! once per [`Metrics::interval`]. The meter adds only the increments to its counters. So several nodes of one process may
//! share a counter, and a restarted node continues the old count.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use memberlist_protocol::NodeState;
use memberlist_transport::metrics::METADATA;
use memberlist_transport::{Transport, lock};
use metrics::{Counter, Gauge, Histogram, Key, Label, Recorder};

use super::Metrics;
use super::catalogue::{self, CATALOGUE, ROWS};
use super::row::{Metric, MetricKind, ReadGauge, Row, Series};
use super::sample::{Role, Sample};

/// All counters that are read from a sample. The list is the same for all nodes of a process.
static COUNTED: LazyLock<Vec<(&Row, Series)>> = LazyLock::new(|| {
    let series_of = |row: &'static Row| row.counter_series().into_iter().map(move |it| (row, it));
    ROWS.iter().flat_map(series_of).collect()
});

/// Registers metrics at a recorder.
struct Registry<'a> {
    recorder: &'a dyn Recorder,
    labels: &'a [Label],
}

impl Registry<'_> {
    fn describe(&self, metric: &Metric) {
        let (name, unit) = (metric.name.into(), Some(metric.unit));
        match metric.kind {
            MetricKind::Counter => self.recorder.describe_counter(name, unit, metric.help.into()),
            MetricKind::Gauge => self.recorder.describe_gauge(name, unit, metric.help.into()),
            MetricKind::Histogram => {
                self.recorder.describe_histogram(name, unit, metric.help.into());
            }
        }
    }

    /// `values` has a value for each label of the row.
    fn key(&self, row: &Row, values: &[&str]) -> Key {
        let Metric { name, labels, .. } = row.metric;
        debug_assert_eq!(labels.len(), values.len(), "{name}");
        let own =
            labels.iter().zip(values).map(|(key, value)| Label::new(*key, (*value).to_owned()));
        Key::from_parts(name, own.chain(self.labels.iter().cloned()).collect::<Vec<_>>())
    }

    fn counter(&self, row: &Row, values: &[&str]) -> Counter {
        self.recorder.register_counter(&self.key(row, values), &METADATA)
    }

    fn gauge(&self, row: &Row, values: &[&str]) -> Gauge {
        self.recorder.register_gauge(&self.key(row, values), &METADATA)
    }

    fn histogram(&self, row: &Row, values: &[&str]) -> Histogram {
        self.recorder.register_histogram(&self.key(row, values), &METADATA)
    }
}

/// Two metrics, indexed by direction or role.
struct Pair<H>([H; 2]);

/// The number of keys with their own label.
const MAX_KEY_LABELS: usize = 64;
/// The label of all further keys.
const OTHER_KEYS: &str = "other";

const ROLES: [&str; 2] = ["asked", "served"];
const DIRECTIONS: [&str; 2] = ["sent", "received"];

/// Writes a node's metrics. Clones write to the same metrics.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Instruments>);

struct Instruments {
    settings: Metrics,
    labels: Vec<Label>,
    /// The counters in the order of [`COUNTED`], each with the value that was written last.
    counters: Vec<(Counter, AtomicU64)>,
    gauges: Vec<(Gauge, ReadGauge)>,
    members: Vec<Gauge>,
    streams_open: Pair<Gauge>,
    keys: Mutex<KeySeries>,
    round_trip: Histogram,
    lag: Histogram,
    stall: Histogram,
    event_lag: Histogram,
    push_pull_duration: Pair<Histogram>,
    push_pull_size: Pair<Histogram>,
    streams: Pair<Counter>,
    open: [AtomicUsize; 2],
    stream_bytes: Pair<Counter>,
}

/// The counters of keys.
#[derive(Default)]
struct KeySeries {
    /// Counters of the keys in the keyring.
    held: HashMap<String, [(Counter, AtomicU64); 2]>,
    /// The fingerprint and the gauge of the primary key.
    primary: Option<(String, Gauge)>,
    /// All labels in use. A recorder never removes a label.
    labels: HashSet<String>,
}

impl KeySeries {
    /// Returns the label for a key. Members can install keys, so the number of labels is limited.
    fn label<'a>(&mut self, fingerprint: &'a str) -> &'a str {
        if self.labels.len() < MAX_KEY_LABELS {
            self.labels.insert(fingerprint.to_owned());
        }
        if self.labels.contains(fingerprint) { fingerprint } else { OTHER_KEYS }
    }
}

/// The time at which something was queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp(tokio::time::Instant);

impl Stamp {
    pub(crate) fn now() -> Self {
        Self(tokio::time::Instant::now())
    }
}

/// Counts a stream as open until it is dropped.
pub(crate) struct Open(Arc<Instruments>, Role);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.open[self.1 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

impl Meter {
    /// Registers and describes all metrics at the node's recorder.
    pub(crate) fn new(settings: &Metrics) -> Self {
        let labels: Vec<Label> = settings
            .labels
            .iter()
            .map(|(name, value)| Label::new(name.clone(), value.clone()))
            .collect();
        let make = |recorder: &dyn Recorder| {
            let registry = Registry { recorder, labels: &labels };
            CATALOGUE.iter().for_each(|metric| registry.describe(metric));
            instruments(settings, labels.clone(), &registry)
        };
        Self(Arc::new(settings.with_recorder_of_node(make)))
    }

    /// Returns whether counters and gauges need an update.
    pub(crate) fn is_due(&self, last: Option<Instant>, now: Instant) -> bool {
        last.is_none_or(|at| now.saturating_duration_since(at) >= self.0.settings.interval)
    }

    pub(crate) fn publish(&self, sample: &Sample<'_>) {
        let instruments = &*self.0;
        for ((counter, written), (_, series)) in instruments.counters.iter().zip(&*COUNTED) {
            add(counter, written, (series.read)(sample));
        }
        for (gauge, read) in &instruments.gauges {
            gauge.set(read(sample));
        }
        for (gauge, count) in instruments.members.iter().zip(sample.gauges.members) {
            gauge.set(count as f64);
        }
        // A running node is one of its own members. So a node without members has ended, and its streams with it.
        let ended = sample.gauges.members.iter().all(|count| *count == 0);
        for (gauge, open) in instruments.streams_open.0.iter().zip(&instruments.open) {
            let open = if ended { 0 } else { open.load(Ordering::Relaxed) };
            gauge.set(open as f64);
        }
        instruments.publish_keys(sample);
    }

    pub(crate) fn write_metrics_of(&self, transport: &impl Transport) {
        self.0.settings.in_scope(|| transport.write_metrics());
    }

    pub(crate) fn round_trip(&self, rtt: Duration) {
        self.0.round_trip.record(rtt);
    }

    pub(crate) fn converged(&self, after: Duration) {
        self.0.lag.record(after);
    }

    pub(crate) fn stalled(&self, late: Duration) {
        self.0.stall.record(late);
    }

    pub(crate) fn event_taken(&self, waited_since: Stamp) {
        self.0.event_lag.record(waited_since.0.elapsed());
    }

    /// Counts a stream, which is open until the returned value is dropped.
    pub(crate) fn stream(&self, role: Role) -> Open {
        self.0.streams.0[role as usize].increment(1);
        self.0.open[role as usize].fetch_add(1, Ordering::Relaxed);
        Open(Arc::clone(&self.0), role)
    }

    pub(crate) fn stream_bytes(&self, sent: usize, received: usize) {
        let [out, came] = &self.0.stream_bytes.0;
        out.increment(sent as u64);
        came.increment(received as u64);
    }

    /// Records a successful push/pull.
    pub(crate) fn push_pull(&self, role: Role, took: Duration, sent: usize, received: usize) {
        self.0.push_pull_duration.0[role as usize].record(took);
        let [out, came] = &self.0.push_pull_size.0;
        out.record(sent as f64);
        came.record(received as f64);
    }
}

#[cfg(test)]
impl Default for Meter {
    fn default() -> Self {
        Self::new(&Metrics::default())
    }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Meter").field(&self.0.settings).finish()
    }
}

impl Instruments {
    /// Updates the counters of keys, and registers new keys. In the recorder, removed keys keep their last
    /// value.
    fn publish_keys(&self, sample: &Sample<'_>) {
        let mut keys = lock(&self.keys);
        keys.held.retain(|held, _| sample.keys.iter().any(|key| key.fingerprint == *held));
        let primary = sample.keys.first().map(|key| &key.fingerprint);
        if let Some((_, gauge)) = keys.primary.take_if(|(key, _)| Some(&*key) != primary) {
            gauge.set(0);
        }
        if let Some(key) = primary.filter(|_| keys.primary.is_none()) {
            let label = keys.label(key);
            let gauge = self.settings.with_recorder_of_node(|recorder: &dyn Recorder| {
                Registry { recorder, labels: &self.labels }.gauge(&catalogue::KEY_PRIMARY, &[label])
            });
            keys.primary = Some((key.clone(), gauge));
        }
        keys.primary.iter().for_each(|(_, gauge)| gauge.set(1));
        for key in &sample.keys {
            if !keys.held.contains_key(&key.fingerprint) {
                let made = self.key_counters(keys.label(&key.fingerprint));
                keys.held.insert(key.fingerprint.clone(), made);
            }
            let Some([sealed, opened]) = keys.held.get(&key.fingerprint) else { continue };
            add(&sealed.0, &sealed.1, key.sealed);
            add(&opened.0, &opened.1, key.opened);
        }
    }

    fn key_counters(&self, label: &str) -> [(Counter, AtomicU64); 2] {
        let make = |recorder: &dyn Recorder| {
            let registry = Registry { recorder, labels: &self.labels };
            [catalogue::KEY_SEALED, catalogue::KEY_OPENED]
                .map(|row| (registry.counter(&row, &[label]), AtomicU64::new(0)))
        };
        self.settings.with_recorder_of_node(make)
    }
}

/// Increments a counter by the difference between `count` and the value that was written last.
fn add(counter: &Counter, written: &AtomicU64, count: u64) {
    let before = written.swap(count, Ordering::Relaxed);
    // A key that was removed and installed again counts from zero.
    let grown = if count >= before { count - before } else { count };
    if grown > 0 {
        counter.increment(grown);
    }
}

fn instruments(settings: &Metrics, labels: Vec<Label>, registry: &Registry<'_>) -> Instruments {
    let histograms = |row, values: [&str; 2]| Pair(values.map(|it| registry.histogram(row, &[it])));
    let counters = |row, values: [&str; 2]| Pair(values.map(|it| registry.counter(row, &[it])));
    let gauges_of = |row: &'static Row| {
        let series = row.gauge_series().into_iter();
        series.map(move |(value, read)| (registry.gauge(row, value.as_slice()), read))
    };
    Instruments {
        settings: settings.clone(),
        labels,
        counters: (COUNTED.iter())
            .map(|(row, series)| (registry.counter(row, &series.values), AtomicU64::new(0)))
            .collect(),
        gauges: ROWS.iter().flat_map(gauges_of).collect(),
        members: (NodeState::ALL.iter())
            .map(|state| registry.gauge(&catalogue::MEMBERS, &[&state.to_string()]))
            .collect(),
        streams_open: Pair(ROLES.map(|role| registry.gauge(&catalogue::STREAMS_OPEN, &[role]))),
        keys: Mutex::default(),
        round_trip: registry.histogram(&catalogue::PROBE_RTT, &[]),
        lag: registry.histogram(&catalogue::CONVERGENCE_LAG, &[]),
        stall: registry.histogram(&catalogue::HEALTH_STALL, &[]),
        event_lag: registry.histogram(&catalogue::EVENT_LAG, &[]),
        push_pull_duration: histograms(&catalogue::PUSH_PULL_DURATION, ROLES),
        push_pull_size: histograms(&catalogue::PUSH_PULL_SIZE, DIRECTIONS),
        streams: counters(&catalogue::STREAMS, ROLES),
        open: Default::default(),
        stream_bytes: counters(&catalogue::STREAM_BYTES, DIRECTIONS),
    }
}
