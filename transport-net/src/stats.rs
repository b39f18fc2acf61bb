//! Transport counters.

memberlist_transport::counters! {
    /// Counts since the transport was bound. [`NetTransport::stats`](crate::NetTransport::stats)
    /// returns them.
    ///
    /// Packets and bytes are those of UDP payloads.
    pub struct NetStats, live: Counters {
        /// Packets that the operating system accepted.
        packets_sent,
        /// Bytes of `packets_sent`.
        packet_bytes_sent,
        /// Packets received and returned to the caller.
        packets_received,
        /// Bytes of `packets_received`.
        packet_bytes_received,
        /// Packets not sent because they exceeded
        /// [`max_packet_bytes`](crate::NetConfig::max_packet_bytes).
        packets_dropped_too_large,
        /// Packets not sent because the system's send buffer stayed full, or its send queue was
        /// full (`ENOBUFS`).
        packets_dropped_busy,
        /// Packets not sent because the system refused them or had no route.
        packets_send_errors,
        /// Received packets dropped because their source is not
        /// [`allowed`](crate::NetConfig::allowed).
        packets_dropped_not_allowed,
        /// Packets of zero bytes, both received and to be sent.
        packets_dropped_empty,
        /// Received packets dropped because they exceeded the caller's buffer.
        packets_dropped_unfit,
        /// Errors when receiving packets. These include reports about packets sent before, for
        /// example to a port without a listener.
        packet_receive_errors,
        /// Streams opened by this node.
        streams_opened,
        /// Dials that failed or timed out.
        streams_open_errors,
        /// Streams opened by peers and returned to the caller.
        streams_accepted,
        /// Inbound streams closed because their source is not
        /// [`allowed`](crate::NetConfig::allowed).
        streams_dropped_not_allowed,
        /// Inbound streams closed because
        /// [`max_inbound_streams`](crate::NetConfig::max_inbound_streams) were open.
        streams_dropped_over_limit,
        /// Errors when accepting streams.
        streams_accept_errors,
        /// Streams on which a read, a write or the whole stream timed out.
        streams_timed_out,
    }
}
