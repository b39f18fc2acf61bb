//! Writes the transport's metrics to the `metrics` facade.

use memberlist_transport::metrics::{Catalogue, Description, Reading};
use memberlist_transport::{CountDocs, Transport};

use super::QuicTransport;
use crate::QuicStats;

pub(super) const CATALOGUE: Catalogue = Catalogue {
    prefix: "memberlist.quic.",
    counters: QuicStats::help_texts,
    gauges: &GAUGES,
    histograms: &HISTOGRAMS,
};

const GAUGES: [Description; 3] = [
    Description { name: "connections", unit: "count", help: "open connections" },
    Description { name: "streams", unit: "count", help: "open streams" },
    Description {
        name: "queued_bytes",
        unit: "bytes",
        help: "packets that are waiting to be sent",
    },
];
const HISTOGRAMS: [Description; 3] = [
    Description { name: "rtt", unit: "seconds", help: "round-trip times" },
    Description { name: "mtu", unit: "bytes", help: "largest UDP payload that the path carries" },
    Description { name: "loss", unit: "", help: "share of QUIC packets lost, 0 to 1" },
];

impl QuicTransport {
    /// Writes the transport's metrics to the current `metrics` recorder.
    ///
    /// Most programs don't need this, because the node writes them automatically. Once you call it,
    /// the node stops doing so and leaves it to you. Requires the `metrics` feature, which targets
    /// `metrics` 0.24; with `metrics-0-25`, it also writes to the 0.25 recorder.
    ///
    /// | name | kind | value |
    /// |---|---|---|
    /// | `memberlist.quic.` and a field of [`QuicStats`] | counter | increase since the last call |
    /// | `memberlist.quic.connections` | gauge | open connections |
    /// | `memberlist.quic.streams` | gauge | open streams of both sides |
    /// | `memberlist.quic.queued_bytes` | gauge | bytes of packets that are waiting to be sent |
    /// | `memberlist.quic.rtt` | histogram | round-trip time in seconds of each connection in use, at each call |
    /// | `memberlist.quic.mtu` | histogram | largest UDP payload in bytes that its path carries |
    /// | `memberlist.quic.loss` | histogram | share of its QUIC packets that were lost so far, 0 to 1 |
    ///
    /// Every series carries the node's labels or, if it has none, a `node` label with its name.
    /// Install the recorder before the first call, because earlier values aren't written again.
    ///
    /// To keep cardinality bounded, there are no per-peer labels. Use
    /// [`connections`](Self::connections) for per-peer values.
    pub fn record_metrics(&self) {
        self.series.set_manual();
        self.record();
    }

    pub(crate) fn record(&self) {
        let counts = self.stats().counts();
        self.series.record(self.own_name(), self.local_addr(), counts, self.readings());
    }

    /// Describes the metrics and their units to the current recorder.
    ///
    /// The first call to [`record_metrics`](Self::record_metrics) does this for you.
    pub fn describe_metrics(&self) {
        self.series.describe_catalogue();
    }

    fn readings(&self) -> Vec<Reading> {
        let connections = self.connections();
        let streams: usize = connections.iter().map(|connection| connection.streams).sum();
        let queued: usize = connections.iter().map(|connection| connection.queued_bytes).sum();
        let mut readings = vec![
            Reading::Level("connections", connections.len() as f64),
            Reading::Level("streams", streams as f64),
            Reading::Level("queued_bytes", queued as f64),
        ];
        for connection in connections.iter().filter(|connection| connection.in_use) {
            let lost = connection.lost_packets as f64 / connection.sent_packets.max(1) as f64;
            readings.extend([
                Reading::Measurement("rtt", connection.rtt.as_secs_f64()),
                Reading::Measurement("mtu", f64::from(connection.mtu)),
                Reading::Measurement("loss", lost),
            ]);
        }
        readings
    }
}
