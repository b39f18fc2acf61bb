//! Transport counters and per-connection statistics.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::EcoString;

memberlist_transport::counters! {
    /// Counts since the transport was bound. [`QuicTransport::stats`](crate::QuicTransport::stats)
    /// returns them.
    pub struct QuicStats, live: Counters {
        /// Packets passed to QUIC as datagrams.
        packets_sent,
        /// Packets sent on a stream because they exceeded the path's current limit.
        packets_sent_by_stream,
        /// Bytes of all packets sent.
        packet_bytes_sent,
        /// Packets received, as datagrams or on streams.
        packets_received,
        /// Bytes of `packets_received`.
        packet_bytes_received,
        /// Packets not sent because they exceeded the limit.
        packets_dropped_too_large,
        /// Packets dropped while they waited for a connection.
        ///
        /// Reasons: too many packets were waiting, no connection was ready within 1 s, the peer had
        /// another name than expected, too many dials were in progress, or the connection ended at
        /// that moment.
        packets_dropped_waiting,
        /// Packets dropped because the connection's send buffer was full.
        packets_dropped_busy,
        /// Packets not sent because the peer is unreachable or has another name.
        packets_send_errors,
        /// Packets of zero bytes, both received and to be sent. Peers send them to check that this
        /// node answers.
        packets_dropped_empty,
        /// Received packets dropped because they exceeded the caller's buffer.
        packets_dropped_unfit,
        /// Received packets dropped because the queue was full.
        packets_dropped_over_limit,
        /// Received packets dropped because their connection was revoked after a
        /// [`reload`](crate::QuicTransport::reload).
        packets_dropped_revoked,
        /// Streams with one packet that ended early, were too long or timed out.
        packet_streams_failed,
        /// Streams opened by this node.
        streams_opened,
        /// Streams that could not be opened in time.
        streams_open_errors,
        /// Streams opened by peers and returned to the caller.
        streams_accepted,
        /// Streams of peers refused because
        /// [`max_inbound_streams`](crate::QuicConfig::max_inbound_streams) were open.
        streams_dropped_over_limit,
        /// Streams of peers refused because their connection was revoked after a
        /// [`reload`](crate::QuicTransport::reload).
        streams_dropped_revoked,
        /// TCP connections of peers refused because they did not belong to an expected idle stream,
        /// or because too many were new. See [`shows_crashes`](crate::QuicConfig::shows_crashes).
        idle_streams_refused,
        /// Streams on which a read, a write or the whole stream timed out.
        streams_timed_out,
        /// Connections dialled by this node.
        connections_dialled,
        /// Dials that failed or timed out.
        dials_failed,
        /// Dials for packets that waited for others to finish. Two dials of each kind start at a
        /// time: first contacts, peers whose last dial failed, and peers with a connection.
        dials_delayed,
        /// Connections dialled by peers.
        connections_accepted,
        /// Failed handshakes of peers: the certificate was missing or rejected, no key was proved,
        /// or the peer is not a node of memberlist.
        handshakes_failed,
        /// Handshakes of peers that exceeded
        /// [`handshake_timeout`](crate::QuicConfig::handshake_timeout), or that the peer gave up.
        handshakes_timed_out,
        /// Handshakes of peers that were ignored or dropped because too many were in progress.
        handshakes_dropped_over_limit,
        /// Handshakes of peers that had to confirm their address first.
        retries_sent,
        /// Connections of peers refused because the limit was reached, in total or for their
        /// source.
        connections_refused_over_limit,
        /// Connections refused, and packets and streams not sent, because the certificate's name
        /// was missing or unexpected.
        names_refused,
        /// Connections closed to make room for others.
        connections_evicted,
        /// Unused connections closed after a join, because their peers are not partners of this
        /// node.
        connections_released,
        /// Connections closed because a [`reload`](crate::QuicTransport::reload) removed the CA of
        /// the peer's certificate, or because that certificate has expired since.
        connections_revoked,
        /// Connections replaced by another one with the same peer.
        connections_replaced,
        /// Peers that reported their restart with a stateless reset. Restarted peers that were
        /// detected by missing answers count as `connections_replaced`.
        peers_restarted,
        /// Peers that continued a connection from another address.
        migrations,
        /// UDP datagrams sent.
        udp_datagrams_sent,
        /// Bytes of `udp_datagrams_sent`.
        udp_bytes_sent,
        /// UDP datagrams received.
        udp_datagrams_received,
        /// Bytes of `udp_datagrams_received`.
        udp_bytes_received,
        /// Received UDP datagrams that are not QUIC, use another version, or have an unknown
        /// connection ID. Examples are plain packets, scans and noise.
        foreign_datagrams,
    }
}

/// The state of one connection; see
/// [`QuicTransport::connections`](crate::QuicTransport::connections).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConnectionStats {
    /// The peer's address.
    pub addr: SocketAddr,
    /// The name in the peer's certificate, if names are bound.
    pub name: Option<EcoString>,
    /// Whether this node dialled it.
    pub dialled: bool,
    /// Whether packets and new streams use this connection. Otherwise another one replaces it, and
    /// it is closed when its streams have ended.
    pub in_use: bool,
    /// The round-trip time as QUIC estimates it.
    pub rtt: Duration,
    /// The largest UDP payload in bytes that the path is known to carry.
    pub mtu: u16,
    /// The congestion window in bytes.
    pub congestion_window: u64,
    /// QUIC packets sent.
    pub sent_packets: u64,
    /// QUIC packets that were declared lost.
    pub lost_packets: u64,
    /// Packets sent as datagrams.
    pub datagrams_sent: u64,
    /// Packets received as datagrams.
    pub datagrams_received: u64,
    /// Bytes of packets that are waiting to be sent.
    pub queued_bytes: usize,
    /// Packets dropped because the send buffer was full.
    pub datagrams_dropped: u64,
    /// Open streams of both sides, including those whose last bytes are on their way.
    pub streams: usize,
    /// Bytes sent in UDP datagrams.
    pub bytes_sent: u64,
    /// Bytes received in UDP datagrams.
    pub bytes_received: u64,
}
