//! Stream errors.

use std::io;
use std::time::Duration;

use memberlist_protocol::wire::stream::{Busy, StreamError};
use memberlist_protocol::{ExchangeError, Peer};
use memberlist_transport::HandshakeRejection;

use crate::layers::LayerError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChannelError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error(
        "the peer closed the stream without an answer; it may use another transport, another label, other keys or another wire format, be overloaded, or have crashed behind a proxy"
    )]
    Eof,
    /// Like `Eof`, but the peer hung up before reading the whole request.
    #[error(
        "{0}: the peer closed the stream without an answer; it may use another transport, another label, other keys or another wire format, or have exited"
    )]
    Reset(io::Error),
    #[error("{0}")]
    Layer(#[from] LayerError),
    /// The peer rejected the request for this reason.
    #[error("{0}")]
    Refused(String),
    #[error("peer is busy; retry in {} ms", .0.retry_after.as_millis())]
    Busy(Busy),
    /// The request is too long to read while we're over the stream limit.
    #[error("request exceeds the limit of 72 KiB")]
    TooMuch,
    #[error("no progress within {0:?}")]
    Stalled(Duration),
    #[error("no memory within {0:?}, because other streams use all of `max_buffered_stream_bytes`")]
    NoMemory(Duration),
    #[error("the peer was too slow while other streams waited for memory")]
    GaveWay,
    #[error("{0}")]
    Content(#[from] StreamError),
    #[error("this node's application panicked in `local_state`")]
    NoState,
    #[error("the peer has not answered the challenge; the stream may be a recording")]
    Replayed,
    #[error("the key that encrypts the request was removed")]
    RemovedKey,
    #[error("the exchange panicked")]
    Panicked,
}

impl ChannelError {
    /// Returns whether one side rejected the other, so that retrying won't help.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Layer(_) => true,
            Self::Content(error) => !matches!(error, StreamError::Truncated),
            Self::Io(error) => HandshakeRejection::is_cause_of(error),
            _ => false,
        }
    }

    /// Rewords `Eof` once the peer has responded, because a wrong label or key can't be the cause.
    pub(crate) fn after_first_answer(self) -> Self {
        let Self::Eof = self else { return self };
        let text = "the peer closed the stream; it may have shut down or crashed";
        io::Error::new(io::ErrorKind::UnexpectedEof, text).into()
    }

    pub(crate) fn into_exchange_error(self, peer: Peer) -> ExchangeError {
        match self {
            Self::Io(ref error) if HandshakeRejection::is_cause_of(error) => {
                ExchangeError::Denied { peer, message: self.to_string() }
            }
            Self::Reset(_) | Self::Layer(LayerError::OtherTransport) => {
                ExchangeError::Denied { peer, message: self.to_string() }
            }
            // These aren't caused by the peer's response, so they aren't `BadAnswer`.
            Self::Io(_)
            | Self::GaveWay
            | Self::NoState
            | Self::Panicked
            | Self::Layer(LayerError::Unsealed(_) | LayerError::TooLarge { .. }) => {
                ExchangeError::Io { peer, message: self.to_string(), refused: false }
            }
            Self::Stalled(timeout) | Self::NoMemory(timeout) => {
                ExchangeError::Timeout { peer, timeout }
            }
            Self::Layer(error) => {
                ExchangeError::Layer { peer, reason: error.reason(), message: error.to_string() }
            }
            Self::Refused(message) => ExchangeError::Refused { peer, message },
            Self::Busy(Busy { retry_after, .. }) => {
                ExchangeError::Busy { peer, attempts: 1, retry_after }
            }
            error => ExchangeError::BadAnswer { peer, message: error.to_string() },
        }
    }
}
