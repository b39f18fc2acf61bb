//! Writes the transport's metrics to the `metrics` facade.

use std::net::SocketAddr;

use memberlist_transport::metrics::Reading;
use memberlist_transport::{EcoString, Transport};

use crate::TcpTransport;
use crate::endpoint::Endpoint;

impl TcpTransport {
    /// Writes the transport's metrics to the current `metrics` recorder.
    ///
    /// Most programs don't need this, because the node writes them automatically. Once you call it,
    /// the node stops doing so and leaves it to you. Requires the `metrics` feature, which targets
    /// `metrics` 0.24; with `metrics-0-25`, it also writes to the 0.25 recorder.
    ///
    /// | name | kind | value |
    /// |---|---|---|
    /// | `memberlist.tcp.` and a field of [`TcpStats`](crate::TcpStats) | counter | increase since the last call |
    /// | `memberlist.tcp.connections` | gauge | open connections for packets |
    ///
    /// Every series carries the node's labels or, if it has none, a `node` label with its name or
    /// address.
    pub fn record_metrics(&self) {
        self.endpoint.shared.series.set_manual();
        self.endpoint.record_metrics(self.own_name(), self.local_addr());
    }

    /// Describes the metrics and their units to the current recorder.
    ///
    /// The first call to [`record_metrics`](Self::record_metrics) does this for you.
    pub fn describe_metrics(&self) {
        self.endpoint.shared.series.describe_catalogue();
    }
}

impl Endpoint {
    /// `name` and `addr` label the series if the node hasn't set any labels.
    pub(crate) fn write_metrics(&self, name: Option<EcoString>, addr: SocketAddr) {
        if !self.shared.series.is_manual() {
            self.record_metrics(name, addr);
        }
    }

    fn record_metrics(&self, name: Option<EcoString>, addr: SocketAddr) {
        let connections = Reading::Level("connections", self.connection_count() as f64);
        let counts = self.shared.counters.snapshot().counts();
        self.shared.series.record(name, addr, counts, [connections]);
    }
}
