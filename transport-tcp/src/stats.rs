//! Transport counters.

#[cfg(feature = "metrics")]
use memberlist_transport::{CountDocs, metrics::Catalogue, metrics::Description};
memberlist_transport::counters! {
    /// Counts since the transport was bound. [`TcpTransport::stats`](crate::TcpTransport::stats)
    /// and [`StreamTransport::stats`](crate::streams::StreamTransport::stats) return them.
    pub struct TcpStats, live: Counters {
        /// Packets written to a connection.
        packets_sent,
        /// Bytes of `packets_sent`.
        packet_bytes_sent,
        /// Packets received.
        packets_received,
        /// Bytes of `packets_received`.
        packet_bytes_received,
        /// Packets not sent because they exceeded the limit.
        packets_dropped_too_large,
        /// Packets dropped while they waited for a connection.
        packets_dropped_waiting,
        /// Packets dropped because the peer reads too slowly.
        packets_dropped_busy,
        /// Packets not sent because the peer is unreachable or has another name.
        packets_send_errors,
        /// Packets of zero bytes that were to be sent.
        packets_dropped_empty,
        /// Received packets dropped because they exceeded the caller's buffer.
        packets_dropped_unfit,
        /// Received packets dropped because the queue was full.
        packets_dropped_over_limit,
        /// Streams opened by this node.
        streams_opened,
        /// Streams that could not be opened in time.
        streams_open_errors,
        /// Streams opened by peers and returned to the caller.
        streams_accepted,
        /// Streams of peers closed because
        /// [`max_inbound_streams`](crate::TcpConfig::max_inbound_streams) were open.
        streams_dropped_over_limit,
        /// Requests of peers to open a stream that were refused. Too many were being opened, or the
        /// peer has dialled the connection, so it can open the stream itself.
        stream_requests_refused,
        /// Streams on which a read, a write or the whole stream timed out.
        streams_timed_out,
        /// Connections for packets that this node dialled.
        connections_dialled,
        /// Dials for packets that failed or timed out.
        dials_failed,
        /// Connections for packets that peers dialled.
        connections_accepted,
        /// Handshakes of peers that failed: the certificate was missing or rejected, or the peer is
        /// not a node of memberlist.
        handshakes_failed,
        /// Handshakes of peers that exceeded
        /// [`handshake_timeout`](crate::TcpConfig::handshake_timeout).
        handshakes_timed_out,
        /// Handshakes of peers that were closed because too many were in progress.
        handshakes_dropped_over_limit,
        /// Errors when accepting connections, such as exhausted file descriptors.
        accept_errors,
        /// Connections refused because the limit was reached for their source.
        connections_refused_over_limit,
        /// Connections closed to make room for others.
        connections_evicted,
        /// Connections closed because they were not used for
        /// [`idle_timeout`](crate::TcpConfig::idle_timeout).
        connections_idle,
        /// Pings that a connection's peer has not answered in time. The transport then dials the
        /// peer again.
        connections_unanswered,
        /// Connections closed because the peer sent data that is not valid.
        connections_invalid,
        /// Connections closed because the peer's certificate has expired or is no longer trusted.
        connections_revoked,
        /// Connections refused, and packets and streams not sent, because the peer's verified name
        /// was missing or unexpected.
        names_refused,
    }
}

#[cfg(feature = "metrics")]
pub(crate) const CATALOGUE: Catalogue = Catalogue {
    prefix: "memberlist.tcp.",
    counters: TcpStats::help_texts,
    gauges: &[Description {
        name: "connections",
        unit: "count",
        help: "open connections for packets",
    }],
    histograms: &[],
};
