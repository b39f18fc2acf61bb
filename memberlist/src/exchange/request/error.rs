//! The errors of a request.

use std::time::Duration;

use memberlist_protocol::ExchangeError;

use crate::error::Closed;

/// The reason why a [request](crate::Memberlist::request) has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No live member has that name.
    #[error("{0:?} is not a live member")]
    NotAMember(String),
    /// The payload is longer than a request may be.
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
    /// The member is shutting down, its application reads no requests, or its release does not
    /// support them.
    #[error(
        "the member has no handler for requests; it is shutting down, or was started without `Builder::requests`"
    )]
    NoHandler,
    /// The handler has dropped the request without an answer.
    #[error("the member's handler dropped the request without an answer")]
    Dropped,
    /// The request was sent, but no answer arrived in this time.
    #[error("no answer to the request within {0:?}")]
    Timeout(Duration),
    /// The request was sent, but the stream broke or the member was declared dead before the
    /// answer.
    #[error("the request was interrupted before its answer: {0}")]
    Interrupted(ExchangeError),
    /// This node was shut down.
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl RequestError {
    /// Returns whether the handler may have received the request. If not, a repetition cannot have
    /// a second effect.
    pub fn may_be_delivered(&self) -> bool {
        matches!(self, Self::Dropped | Self::Timeout(_) | Self::Interrupted(_) | Self::Closed(_))
    }
}
