//! Error types, one per operation.

use std::fmt;
use std::time::Duration;

use crate::drop_reason::DropReason;
pub use crate::field_error::{MetaError, NameError};
use crate::node::Peer;
use crate::rejection::Rejection;

/// The error text sent in place of a busy response to peers that only understand strings.
#[doc(hidden)]
pub const BUSY_TEXT: &str = "too many exchanges are in progress; retry later";

/// One invalid setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigFault {
    /// The field of [`Config`](crate::Config).
    pub field: &'static str,
    /// The rule that the value breaks.
    pub rule: &'static str,
}

/// Invalid settings from the caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// All faults that were found.
    pub faults: Vec<ConfigFault>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("invalid configuration: ")?;
        for (i, fault) in self.faults.iter().enumerate() {
            let separator = if i == 0 { "" } else { "; " };
            write!(f, "{separator}`{}` {}", fault.field, fault.rule)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// Settings that a running node rejects.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Some of the changed settings need a restart.
    #[error("these settings need a restart: {}", fields.join(", "))]
    Fixed {
        /// All changed settings that need a restart.
        fields: Vec<&'static str>,
    },
}

/// Why a node could not start.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The meta is too long.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The advertised address has no usable IP address or port.
    #[error("cannot advertise {0}: set an IP address and a port that other nodes can reach")]
    Address(std::net::SocketAddr),
}

/// Why a user message or broadcast was not queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BroadcastError {
    /// The payload fits no packet, or exceeds the limit of broadcasts that members pull.
    #[error("a payload of {len} bytes exceeds the limit of {limit}; send it as a reliable message")]
    TooLarge {
        /// The length of the payload in bytes.
        len: usize,
        /// The longest payload that fits, in bytes.
        limit: usize,
    },
    /// User broadcasts are switched off.
    #[error("user broadcasts are disabled (`max_user_broadcasts` is 0)")]
    Disabled,
    /// This node has left the cluster, or another process has taken its name.
    #[error("this node has left the cluster, or has lost its name; it must rejoin before sending")]
    Left,
    /// The broadcast queue is full, or would take more than 500 ms to drain.
    #[error(
        "queued broadcasts need more than 500 ms to send at `user_broadcast_bytes_per_second`; retry \
         in {} ms", retry_after.as_millis()
    )]
    Busy {
        /// The expected time until the queue has room.
        retry_after: Duration,
    },
}

/// The reason why the [`Application`](crate::Application) rejected a node or merge.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

/// Why an exchange with a peer over a stream failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExchangeError {
    /// The stream failed because of an I/O error, a refused connection or a local error.
    #[error("exchange with {peer} failed: {message}")]
    Io {
        /// The peer.
        peer: Peer,
        /// The error of the operating system.
        message: String,
        /// Whether the peer's host refused the connection.
        refused: bool,
    },
    /// The peer did not answer before the deadline.
    #[error("{peer} did not answer within {timeout:?}")]
    Timeout {
        /// The peer.
        peer: Peer,
        /// The deadline.
        timeout: Duration,
    },
    /// The peer sent an invalid answer.
    #[error("{peer} sent an invalid answer: {message}")]
    BadAnswer {
        /// The peer.
        peer: Peer,
        /// What is wrong with the answer.
        message: String,
    },
    /// The peer's label, keys or encryption setting don't match this node's.
    #[error("label or encryption mismatch with {peer}: {message}")]
    Layer {
        /// The peer.
        peer: Peer,
        /// The mismatch.
        reason: DropReason,
        /// What to check.
        message: String,
    },
    /// The peer rejected the request.
    #[error("{peer} rejected the request: {message}")]
    Refused {
        /// The peer.
        peer: Peer,
        /// The peer's reason.
        message: String,
    },
    /// The peer rejected this node's join.
    #[error("{peer} does not admit this node ({reason}): {message}")]
    Rejected {
        /// The peer.
        peer: Peer,
        /// The reason.
        reason: Rejection,
        /// The reason in words, with what to do.
        message: String,
    },
    /// The versions of the two clusters are incompatible.
    #[error("the cluster of {peer} is incompatible: {message}")]
    Incompatible {
        /// The peer.
        peer: Peer,
        /// The node and the version that do not fit.
        message: String,
    },
    /// This node's application rejected the merge.
    #[error("this node's application rejected the merge with {peer}: {message}")]
    MergeRefused {
        /// The peer.
        peer: Peer,
        /// The application's reason.
        message: String,
    },
    /// The peer was busy at every attempt.
    #[error(
        "{peer} and the members that it named were busy at all {attempts} attempts; retry in {} ms",
        retry_after.as_millis()
    )]
    Busy {
        /// The peer. For a join, this is the seed member, even if other members were asked later.
        peer: Peer,
        /// The number of attempts, including those through members that the seed suggested.
        attempts: u32,
        /// The retry delay from the last answer.
        retry_after: Duration,
    },
    /// The exchange was cancelled: this node has left or shut down, or the caller stopped waiting.
    #[error("cancelled, because this node is leaving or the caller stopped waiting")]
    Cancelled,
    /// The peer is listening, but the connection closed before its first response.
    ///
    /// The TLS handshake or QUIC key proof failed, or the peer reset the stream. This usually means
    /// mismatched certificates, keys, labels or transports.
    #[error("exchange with {peer} failed: {message}")]
    Denied {
        /// The peer.
        peer: Peer,
        /// The cause, as far as this node can see it.
        message: String,
    },
    /// An encrypted state was too large for Go's format, which sends it as one frame. That frame
    /// has a size limit, and must arrive within `stream_timeout`.
    #[error("the state exchange with {peer} failed: {message}")]
    StateTooLarge {
        /// The peer.
        peer: Peer,
        /// The limit that was exceeded, and what to do.
        message: String,
    },
}

impl ExchangeError {
    /// Returns whether the peer is running, but one of the two nodes rejected the other.
    ///
    /// Fixing a rejection takes a config change on one side. Returns `false` for an unreachable or
    /// busy peer, where a retry may succeed.
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::BadAnswer { .. }
            | Self::Layer { .. }
            | Self::Rejected { .. }
            | Self::Incompatible { .. }
            | Self::MergeRefused { .. }
            | Self::Denied { .. } => true,
            // Go's format has no busy message, so it arrives as a refusal.
            Self::Refused { message, .. } => !message.ends_with(BUSY_TEXT),
            Self::Io { .. }
            | Self::Timeout { .. }
            | Self::Busy { .. }
            | Self::StateTooLarge { .. }
            | Self::Cancelled => false,
        }
    }

    /// Returns whether the peer's host responded at all. Even a refusal proves that the route
    /// works.
    pub fn is_answer(&self) -> bool {
        match self {
            Self::Io { refused, .. } => *refused,
            Self::BadAnswer { .. }
            | Self::Layer { .. }
            | Self::Refused { .. }
            | Self::Rejected { .. }
            | Self::Incompatible { .. }
            | Self::MergeRefused { .. }
            | Self::Busy { .. }
            | Self::StateTooLarge { .. }
            | Self::Denied { .. } => true,
            Self::Timeout { .. } | Self::Cancelled => false,
        }
    }

    /// Returns the error text to send to a rejected peer, omitting the peer's own address.
    pub fn text_for_peer(&self) -> String {
        match self {
            Self::Refused { message, .. }
            | Self::Rejected { message, .. }
            | Self::MergeRefused { message, .. }
            | Self::Incompatible { message, .. }
            | Self::BadAnswer { message, .. } => message.clone(),
            other => other.to_string(),
        }
    }

    /// Converts a join rejection for sending to the joining node. The reason prefixes the text, so
    /// that the node can parse it back into [`Rejected`](Self::Rejected).
    pub(crate) fn for_the_joining_node(self) -> Self {
        let (peer, reason, message) = match self {
            Self::Rejected { peer, reason, message } => (peer, reason, message),
            Self::Incompatible { peer, message } => (peer, Rejection::Unsuitable, message),
            Self::MergeRefused { peer, message } => (peer, Rejection::Application, message),
            other => return other,
        };
        Self::Refused { peer, message: format!("{reason}: {message}") }
    }

    /// Reverses [`for_the_joining_node`](Self::for_the_joining_node) on the joining node.
    pub(crate) fn of_a_join(self) -> Self {
        match self {
            Self::Refused { peer, message } => match Rejection::parse(&message) {
                Some((reason, rest)) => {
                    let message = rest.to_owned();
                    Self::Rejected { peer, reason, message }
                }
                None => Self::Refused { peer, message },
            },
            other => other,
        }
    }
}
