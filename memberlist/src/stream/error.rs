//! The reasons why an exchange over a stream fails.

use std::io;
use std::time::Duration;

use memberlist_protocol::wire::stream::{Busy, StreamError};
use memberlist_protocol::{ExchangeError, Peer};
use memberlist_transport::HandshakeRejection;

use crate::layers::LayerError;

/// The reason why a stream cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChannelError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error(
        "the peer closed the stream without an answer; it may use another transport, another label, other keys or another wire format, be overloaded, or have crashed behind a proxy"
    )]
    Eof,
    /// The same as `Eof`, from a peer that had not read the whole request.
    #[error(
        "{0}: the peer closed the stream without an answer; it may use another transport, another label, other keys or another wire format, or have exited"
    )]
    Reset(io::Error),
    #[error("{0}")]
    Layer(#[from] LayerError),
    /// The peer rejected the request. The text is its reason.
    #[error("{0}")]
    Refused(String),
    /// The peer cannot serve the request now.
    #[error("peer is busy; retry in {} ms", .0.retry_after.as_millis())]
    Busy(Busy),
    /// The request is longer than this node reads while too many streams are open.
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
    /// The key of a request was removed while the stream was open.
    #[error("the key that encrypts the request was removed")]
    RemovedKey,
    #[error("the exchange panicked")]
    Panicked,
}

impl ChannelError {
    /// Returns whether the two nodes do not accept each other, so that another stream would fail
    /// too.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Layer(_) => true,
            Self::Content(error) => !matches!(error, StreamError::Truncated),
            Self::Io(error) => HandshakeRejection::is_cause_of(error),
            _ => false,
        }
    }

    /// Corrects the error of a stream on which the peer has answered before. Labels and keys cannot
    /// be its cause.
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
            // The peer's answer is not the cause of these errors.
            Self::Io(_) | Self::GaveWay | Self::NoState | Self::Panicked => {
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
