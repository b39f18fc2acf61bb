//! Packets, streams and events.

pub(crate) mod dialect;
pub(crate) mod exchange;
pub(crate) mod incoming;
pub(crate) mod outgoing;
pub(crate) mod packet_size;
pub(crate) mod sessions;
