//! Request errors.

use std::time::Duration;

use memberlist_protocol::ExchangeError;

use crate::error::Closed;

/// An error returned by [`request`](crate::Memberlist::request).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No live member has that name.
    #[error("{0:?} is not a live member")]
    NotAMember(String),
    /// The payload exceeds the request size limit.
    #[error("the request has {len} bytes; the limit is {limit}")]
    TooLarge {
        /// The length of the payload in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The member was unreachable, or busy for the whole timeout. Its handler has not received the
    /// request.
    #[error("the request was not delivered: {0}")]
    NotDelivered(ExchangeError),
    /// The member is shutting down, has no request queue, or is reached in Go's format, which
    /// doesn't support requests.
    #[error(
        "the member has no handler for requests; it is shutting down, or was started without `Builder::requests`"
    )]
    NoHandler,
    /// The handler dropped the request without responding.
    #[error("the member's handler dropped the request without responding")]
    Dropped,
    /// The request was sent, but timed out waiting for a response.
    #[error("the request timed out after {0:?}")]
    Timeout(Duration),
    /// The request was sent, but the stream broke or the member was declared dead before it
    /// responded.
    #[error("the request was interrupted before a response arrived: {0}")]
    Interrupted(ExchangeError),
    /// Another process has won this node's name, so nothing was sent. See
    /// [`Event::NameLost`](crate::Event::NameLost).
    #[error("this node has lost its name to another process; stop or rename one of them")]
    NameLost,
    /// This node was shut down.
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl RequestError {
    /// Returns whether the handler may have received the request. If not, it is safe to retry.
    pub fn may_be_delivered(&self) -> bool {
        matches!(self, Self::Dropped | Self::Timeout(_) | Self::Interrupted(_) | Self::Closed(_))
    }
}
