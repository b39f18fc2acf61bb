//! Receive windows, which limit how much unread data a peer may send.
//!
//! Without certificates, the endpoint starts each connection with [`MAX_PROOF_BYTES`]. The key
//! proof then widens the window to [`CONNECTION_WINDOW_BYTES`].

/// The unread bytes that a peer may send on one stream.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The unread bytes that a peer may send on all streams of a connection.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// The limit of an offer and of an answer in the key proof. It is also all that an unproved peer
/// can send on streams.
pub(crate) const MAX_PROOF_BYTES: u32 = 2048;
