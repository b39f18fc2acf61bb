//! Writes the catalogue's metrics to the recorder.
//!
//! The state machine counts in plain integers. After an event, the driver passes a [`Sample`] of
//! them to the [`Meter`], at most once per [`Metrics::interval`]. The meter adds only the
//! increments to its counters, so nodes in one process can share a counter, and a restarted node
//! continues the old count.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use memberlist_transport::lock;
use metrics::Gauge;

use super::Metrics;
use super::catalogue::{self, ROWS};
use super::keys::KeySeries;
use super::registry::{CounterSeries, Destination, HistogramSeries, Name, Registry, set_gauge};
use super::row::{ReadGauge, Row, Series};
use super::sample::{Role, Sample, StreamCounts};
use crate::dyn_transport::DynTransport;

/// All sampled counters, shared by every node in the process.
static COUNTERS: LazyLock<Vec<(&Row, Series)>> = LazyLock::new(|| {
    let series_of = |row: &'static Row| row.counter_series().into_iter().map(move |it| (row, it));
    ROWS.iter().flat_map(series_of).collect()
});

/// All sampled gauges, each with its label value.
static GAUGES: LazyLock<Vec<(&Row, Option<&str>, ReadGauge)>> = LazyLock::new(|| {
    let series_of = |row: &'static Row| {
        row.gauge_series().into_iter().map(move |(value, read)| (row, value, read))
    };
    ROWS.iter().flat_map(series_of).collect()
});

/// Writes a node's metrics. Clones write to the same metrics.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Instruments>);

struct Instruments {
    destination: Destination,
    sampled: Mutex<Sampled>,
    histograms: Histograms,
    /// This and `streams_open` are indexed by [`Role`].
    streams_opened: [AtomicU64; 2],
    streams_open: [AtomicU64; 2],
    stream_bytes_sent: AtomicU64,
    stream_bytes_received: AtomicU64,
}

struct Sampled {
    /// In the order of [`COUNTERS`].
    counters: Vec<CounterSeries>,
    /// In the order of [`GAUGES`].
    gauges: Vec<Gauge>,
    keys: KeySeries,
}

impl Sampled {
    fn new(registry: &Registry<'_>) -> Self {
        let counters = COUNTERS.iter().map(|(row, series)| Name(row, &series.values));
        let gauges = GAUGES.iter().map(|(row, value, _)| Name(row, value.as_slice()));
        Self {
            counters: counters.map(|name| CounterSeries::new(registry, name)).collect(),
            gauges: gauges.map(|name| name.gauge(registry)).collect(),
            keys: KeySeries::default(),
        }
    }

    fn write(&mut self, registry: &Registry<'_>, sample: &Sample<'_>) {
        for (counter, (row, series)) in self.counters.iter_mut().zip(&*COUNTERS) {
            counter.write(registry, Name(row, &series.values), (series.read)(sample));
        }
        for (gauge, (row, value, read)) in self.gauges.iter().zip(&*GAUGES) {
            set_gauge(registry, Name(row, value.as_slice()), gauge, read(sample));
        }
        self.keys.write(registry, &sample.keys);
    }
}

struct Histograms {
    round_trip: HistogramSeries,
    convergence_lag: HistogramSeries,
    stall: HistogramSeries,
    event_lag: HistogramSeries,
    /// Indexed by [`Role`].
    push_pull_duration: [HistogramSeries; 2],
    push_pull_sent: HistogramSeries,
    push_pull_received: HistogramSeries,
}

impl Histograms {
    fn new(registry: &Registry<'_>) -> Self {
        let series = |row, values| HistogramSeries::new(registry, Name(row, values));
        Self {
            round_trip: series(&catalogue::PROBE_RTT, &[]),
            convergence_lag: series(&catalogue::CONVERGENCE_LAG, &[]),
            stall: series(&catalogue::HEALTH_STALL, &[]),
            event_lag: series(&catalogue::EVENT_LAG, &[]),
            push_pull_duration: [
                series(&catalogue::PUSH_PULL_DURATION, &["asked"]),
                series(&catalogue::PUSH_PULL_DURATION, &["served"]),
            ],
            push_pull_sent: series(&catalogue::PUSH_PULL_SIZE, &["sent"]),
            push_pull_received: series(&catalogue::PUSH_PULL_SIZE, &["received"]),
        }
    }
}

/// When an event was queued, for measuring its lag.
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
        self.0.streams_open[self.1 as usize].fetch_sub(1, Relaxed);
    }
}

impl Meter {
    /// Registers and describes all metrics.
    pub(crate) fn new(settings: &Metrics) -> Self {
        let destination = Destination::new(settings);
        Self(Arc::new(Instruments {
            sampled: Mutex::new(destination.with_registry(Sampled::new)),
            histograms: destination.with_registry(Histograms::new),
            destination,
            streams_opened: Default::default(),
            streams_open: Default::default(),
            stream_bytes_sent: AtomicU64::new(0),
            stream_bytes_received: AtomicU64::new(0),
        }))
    }

    pub(crate) fn is_due(&self, last: Option<Instant>, now: Instant) -> bool {
        let interval = self.0.destination.settings.interval;
        last.is_none_or(|at| now.saturating_duration_since(at) >= interval)
    }

    pub(crate) fn publish(&self, sample: &Sample<'_>) {
        self.0.destination.updates.fetch_add(1, Relaxed);
        let mut sampled = lock(&self.0.sampled);
        self.0.destination.with_registry(|registry| sampled.write(registry, sample));
    }

    pub(crate) fn write_metrics_of(&self, transport: &dyn DynTransport) {
        self.0.destination.settings.in_scope(|| transport.write_metrics());
    }

    pub(crate) fn round_trip(&self, rtt: Duration) {
        self.record_time(&self.0.histograms.round_trip, rtt);
    }

    pub(crate) fn converged(&self, after: Duration) {
        self.record_time(&self.0.histograms.convergence_lag, after);
    }

    pub(crate) fn stalled(&self, late: Duration) {
        self.record_time(&self.0.histograms.stall, late);
    }

    pub(crate) fn event_taken(&self, waited_since: Stamp) {
        self.record_time(&self.0.histograms.event_lag, waited_since.0.elapsed());
    }

    pub(crate) fn push_pull(&self, role: Role, took: Duration, sent: usize, received: usize) {
        let Instruments { histograms, destination, .. } = &*self.0;
        self.record_time(&histograms.push_pull_duration[role as usize], took);
        histograms.push_pull_sent.record(destination, sent as f64);
        histograms.push_pull_received.record(destination, received as f64);
    }

    fn record_time(&self, histogram: &HistogramSeries, time: Duration) {
        histogram.record(&self.0.destination, time.as_secs_f64());
    }

    /// Counts a new stream, which stays open until the guard is dropped.
    pub(crate) fn stream(&self, role: Role) -> Open {
        self.0.streams_opened[role as usize].fetch_add(1, Relaxed);
        self.0.streams_open[role as usize].fetch_add(1, Relaxed);
        Open(Arc::clone(&self.0), role)
    }

    pub(crate) fn stream_bytes(&self, sent: usize, received: usize) {
        self.0.stream_bytes_sent.fetch_add(sent as u64, Relaxed);
        self.0.stream_bytes_received.fetch_add(received as u64, Relaxed);
    }

    pub(crate) fn stream_counts(&self) -> StreamCounts {
        let load = |count: &AtomicU64| count.load(Relaxed);
        StreamCounts {
            opened: self.0.streams_opened.each_ref().map(load),
            open: self.0.streams_open.each_ref().map(load),
            bytes_sent: load(&self.0.stream_bytes_sent),
            bytes_received: load(&self.0.stream_bytes_received),
        }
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
        f.debug_tuple("Meter").field(&self.0.destination.settings).finish()
    }
}
