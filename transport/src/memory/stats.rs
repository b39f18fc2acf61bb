//! In-memory network counters.

crate::counters! {
    /// Counts over all nodes since the network was created.
    /// [`MemoryNetwork::stats`](super::MemoryNetwork::stats) returns them.
    pub struct MemoryStats, live: Counters {
        /// Packets that senders handed over, whether or not they arrived.
        packets_sent,
        /// Packets that receivers took, including duplicates.
        packets_delivered,
        /// Packets lost by [`LinkConfig::loss`](super::LinkConfig::loss).
        packets_lost,
        /// Packets duplicated by [`LinkConfig::duplicate`](super::LinkConfig::duplicate).
        packets_duplicated,
        /// Packets stopped by a block, a partition, `packets_ok: false` or the loss of the
        /// receiver's host.
        packets_blocked,
        /// Packets to an address without a node.
        packets_unreachable,
        /// Packets dropped because the receiver's queue was full.
        packets_overflowed,
        /// Packets dropped because the sender's [bandwidth](super::MemoryNetwork::set_bandwidth)
        /// was used up.
        packets_congested,
        /// Packets dropped because they exceeded the receiver's buffer.
        packets_unfit,
        /// Packets of zero bytes, which are never delivered.
        packets_empty,
        /// Streams that were opened.
        streams_opened,
        /// Dials to an address without a node.
        streams_refused,
    }
}
