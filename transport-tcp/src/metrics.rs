//! Writes the transport's metrics to the `metrics` facade.

use memberlist_transport::Transport;
use memberlist_transport::metrics::{Description, Reading};

use crate::TcpTransport;

const GAUGES: [Description; 1] =
    [Description { name: "connections", unit: "count", help: "open connections for packets" }];

impl TcpTransport {
    /// Writes the transport's metrics to the current recorder of the `metrics` facade.
    ///
    /// A node writes them by itself, so most programs need no call. From the first call on, the node leaves the writing
    /// to the caller. The method needs the cargo feature `metrics`, for programs with `metrics` 0.24. With the feature
    /// `metrics-0-25`, it also writes to the recorder of `metrics` 0.25.
    ///
    /// | name | kind | value |
    /// |---|---|---|
    /// | `memberlist.tcp.` and a field of [`TcpStats`](crate::TcpStats) | counter | increase since the last call |
    /// | `memberlist.tcp.connections` | gauge | open connections for packets |
    ///
    /// All series have the labels of the node that uses this transport. If the node has none, they have the label
    /// `node` with its name or address.
    pub fn record_metrics(&self) {
        self.shared.series.set_manual();
        self.record();
    }

    pub(crate) fn record(&self) {
        let connections = Reading::Level("connections", self.connection_count() as f64);
        let counts = self.stats().counts();
        self.shared.series.record(self.own_name(), self.local_addr(), counts, [connections]);
    }

    /// Describes the metrics and their units to the recorder. Call it once, before the first
    /// [`record_metrics`](Self::record_metrics).
    pub fn describe_metrics(&self) {
        self.shared.series.describe(self.stats().counts(), &GAUGES, &[]);
    }
}
