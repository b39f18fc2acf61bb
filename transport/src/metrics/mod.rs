//! The metrics that a transport writes to the `metrics` facade.

#[cfg(feature = "metrics-0-25")]
mod both;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use metrics::{Key, Label, Level, Metadata, Unit};
#[cfg(not(feature = "metrics-0-25"))]
pub use metrics::{with_local_recorder, with_recorder};

#[cfg(feature = "metrics-0-25")]
pub use self::both::{with_local_recorder, with_recorder};
use crate::{EcoString, lock};

/// The origin of all metrics of this library.
pub const METADATA: Metadata<'static> =
    Metadata::new("memberlist", Level::INFO, Some("memberlist"));

/// A gauge or histogram of a transport.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    /// The name after the prefix of the transport.
    pub name: &'static str,
    /// The unit as `metrics` spells it, or an empty text.
    pub unit: &'static str,
    /// The help text.
    pub help: &'static str,
}

/// One value to write, with its name after the prefix of the transport.
#[derive(Clone, Copy, Debug)]
pub enum Reading {
    /// The current value of a gauge.
    Level(&'static str, f64),
    /// A measurement for a histogram.
    Measurement(&'static str, f64),
}

/// The series of one transport: its labels, and the counts that were already written.
///
/// Counters are written as increases. So several transports can share a series, and a transport that replaces another
/// one continues its series.
#[derive(Debug)]
pub struct Series {
    prefix: &'static str,
    labels: Mutex<Vec<(String, String)>>,
    recorded: Mutex<HashMap<&'static str, u64>>,
    is_manual: AtomicBool,
}

impl Series {
    /// Returns the series of a transport. All names begin with `prefix`, such as `memberlist.quic.`.
    pub fn new(prefix: &'static str) -> Self {
        let is_manual = AtomicBool::new(false);
        Self { prefix, labels: Mutex::default(), recorded: Mutex::default(), is_manual }
    }

    /// Records that the application writes the series itself. Its recorder may differ from the node's, and must get all
    /// further increases.
    pub fn set_manual(&self) {
        self.is_manual.store(true, Ordering::Relaxed);
    }

    /// Writes the series for a node, unless the application does that. The first call also describes them.
    pub fn write_for_node(&self, describe: impl FnOnce(), record: impl FnOnce()) {
        if lock(&self.recorded).is_empty() {
            describe();
        }
        if !self.is_manual.load(Ordering::Relaxed) {
            record();
        }
    }

    /// Sets the labels, which are those of the node.
    pub fn set_labels(&self, labels: &[(String, String)]) {
        *lock(&self.labels) = labels.to_vec();
    }

    /// Returns the node's labels. Without them, the series have the label `node` with the transport's name or address.
    fn labels(&self, name: Option<EcoString>, addr: SocketAddr) -> Vec<Label> {
        let labels = lock(&self.labels).clone();
        if !labels.is_empty() {
            return labels.into_iter().map(|(name, value)| Label::new(name, value)).collect();
        }
        vec![Label::new("node", name.map_or_else(|| addr.to_string(), |name| name.to_string()))]
    }

    /// Describes the metrics and their units to the current recorder.
    pub fn describe(
        &self,
        counts: impl Iterator<Item = (&'static str, u64)>,
        gauges: &[Description],
        histograms: &[Description],
    ) {
        let full = |name: &str| format!("{}{name}", self.prefix).into();
        with_recorder(|recorder| {
            for (name, _) in counts {
                let unit = if name.contains("bytes") { Unit::Bytes } else { Unit::Count };
                recorder.describe_counter(full(name), Some(unit), name.replace('_', " ").into());
            }
            for Description { name, unit, help } in gauges {
                recorder.describe_gauge(full(name), Unit::from_string(unit), (*help).into());
            }
            for Description { name, unit, help } in histograms {
                recorder.describe_histogram(full(name), Unit::from_string(unit), (*help).into());
            }
        });
    }

    /// Writes the increase of each count since the last call, and these readings, to the current recorder.
    ///
    /// `name` and `addr` label the series if the node has set no labels.
    pub fn record(
        &self,
        name: Option<EcoString>,
        addr: SocketAddr,
        counts: impl Iterator<Item = (&'static str, u64)>,
        readings: impl IntoIterator<Item = Reading>,
    ) {
        let labels = self.labels(name, addr);
        let key = |name: &str| Key::from_parts(format!("{}{name}", self.prefix), labels.clone());
        with_recorder(|recorder| {
            for (name, now) in counts {
                let before = lock(&self.recorded).insert(name, now).unwrap_or(0);
                let increase = now.saturating_sub(before);
                recorder.register_counter(&key(name), &METADATA).increment(increase);
            }
            for reading in readings {
                match reading {
                    Reading::Level(name, now) => {
                        recorder.register_gauge(&key(name), &METADATA).set(now)
                    }
                    Reading::Measurement(name, value) => {
                        recorder.register_histogram(&key(name), &METADATA).record(value);
                    }
                }
            }
        });
    }
}
