//! Node metrics, reported through the `metrics` facade.
//!
//! Install the global recorder **before starting the node**, or give the node its own. The
//! `metrics` feature supports version 0.24 of the `metrics` crate, and `metrics-0-25` adds version
//! 0.25. Both are on by default. [The manual](crate::guide::metrics) shows how to export the
//! metrics.
//!
//! [`CATALOGUE`] lists every metric. The manual has the same list with the Go equivalents.
//!
//! Histograms are recorded immediately. Counters and gauges are updated on node activity, at most
//! once per [`Metrics::interval`]; there is no separate timer, but even an idle node sends probes.
//! This module requires the `metrics` feature.
//!
//! ```
//! use memberlist::{Config, metrics::Metrics};
//!
//! let mut config = Config::lan("cache-7");
//! config.metrics = Metrics::labelled([("node", "cache-7"), ("cluster", "blue")]);
//! ```

mod buckets;
mod catalogue;
mod keys;
mod registry;
mod row;
pub(crate) mod sample;
mod series;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::metrics::with_local_recorder;
use metrics::Recorder;

pub use buckets::BUCKETS;
pub use catalogue::CATALOGUE;
pub use row::{Metric, MetricKind};
pub(crate) use series::{Meter, Open, Stamp};

/// The recorder, labels and update interval of a node's metrics.
#[derive(Clone)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(default, deny_unknown_fields)
)]
#[non_exhaustive]
pub struct Metrics {
    /// Labels added to every metric, such as the node and cluster names. Default: none.
    ///
    /// Nodes that share a recorder need distinct labels. A label that collides with one of a
    /// metric's own gets a prefix, so `role` becomes `node_role`.
    #[cfg_attr(feature = "serde", serde(with = "crate::serde_fields::pairs"))]
    pub labels: Vec<(String, String)>,
    /// A `metrics` 0.24 recorder for this node only. Default: the global recorder at node startup.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub recorder: Option<Arc<dyn Recorder + Send + Sync>>,
    /// The minimum interval between counter and gauge updates. Default: 5 s.
    ///
    /// Zero updates them after every event. An update takes a few microseconds.
    #[cfg_attr(feature = "serde", serde(with = "crate::serde_fields::duration"))]
    pub interval: Duration,
    #[cfg_attr(feature = "serde", serde(skip))]
    scope: Option<Scope>,
}

/// Runs the given closure with a thread-local recorder installed.
type Scope = Arc<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

impl Metrics {
    /// Creates settings with these labels.
    pub fn labelled<K: Into<String>, V: Into<String>>(
        labels: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let labels = labels.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { labels, ..Self::default() }
    }

    /// Sets a `metrics` 0.24 recorder for this node only.
    ///
    /// If your exporter uses `metrics` 0.25, the compiler reports that its recorder doesn't
    /// implement `Recorder`. Use [`with_scope`](Self::with_scope) instead.
    pub fn with_recorder(mut self, recorder: impl Recorder + Send + Sync + 'static) -> Self {
        self.recorder = Some(Arc::new(recorder));
        self
    }

    /// Sets a recorder for this node only, using any supported version of `metrics`.
    ///
    /// The node calls `scope` each time it registers or updates metrics. `scope` must call the
    /// given function within `metrics::with_local_recorder`. For a version whose recorder `scope`
    /// does not set, the global recorder is used. A [`recorder`](Self::recorder) takes precedence.
    ///
    /// ```
    /// use memberlist::metrics::Metrics;
    /// # use metrics::NoopRecorder as PrometheusRecorder;
    ///
    /// let recorder = PrometheusRecorder;
    /// let metrics = Metrics::default()
    ///     .with_scope(move |register| metrics::with_local_recorder(&recorder, register));
    /// ```
    pub fn with_scope(mut self, scope: impl Fn(&mut dyn FnMut()) + Send + Sync + 'static) -> Self {
        self.scope = Some(Arc::new(scope));
        self
    }

    /// Runs `write` with this node's recorder installed.
    fn in_scope<R>(&self, mut write: impl FnMut() -> R) -> R {
        let mut written = None;
        match (&self.recorder, &self.scope) {
            (Some(recorder), _) => written = Some(with_local_recorder(&**recorder, &mut write)),
            (None, Some(scope)) => scope(&mut || written = Some(write())),
            (None, None) => {}
        }
        written.unwrap_or_else(write)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self { labels: Vec::new(), recorder: None, interval: Duration::from_secs(5), scope: None }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let own = self.recorder.is_some() || self.scope.is_some();
        f.debug_struct("Metrics")
            .field("labels", &self.labels)
            .field("recorder", &own.then_some("of its own"))
            .field("interval", &self.interval)
            .finish()
    }
}
