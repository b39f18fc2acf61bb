//! Requests: one payload for a member's application, whose answer returns on the same stream (`docs/WIRE.md`).
//!
//! An answer needs no stream of its own, so it also reaches a sender that the receiver does not list yet. A request that
//! may have reached the handler is never repeated: only the application can decide whether a repetition is safe.
//!
//! [`multiplex`] carries many requests on one stream. [`single`] is the form of releases up to 0.1.2, with one request
//! at a time on each stream.

mod error;
mod inbox;
pub(crate) mod multiplex;
mod send;
pub(super) mod single;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::{DropReason, ExchangeError, NodeId, Peer, RunId};
use memberlist_transport::ReadWrite;
use tokio::time::Instant;

pub use error::RequestError;
use inbox::Answer;
pub(crate) use inbox::Handler;
pub use inbox::{IncomingRequest, IncomingRequests};
pub(crate) use send::Sender;

use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;

/// Status of a response: the body is the answer.
const ANSWERED: u8 = 0;
/// Status of a response: the request is for another node.
const WRONG_NODE: u8 = 3;
/// Status of a response: the application reads no requests.
const NO_HANDLER: u8 = 4;
/// Status of a response: the handler has dropped the request without an answer.
const DROPPED: u8 = 5;

/// A request of this node to another member.
struct Call {
    to: NodeId,
    peer: Peer,
    run: Option<RunId>,
    payload: Bytes,
    began: Instant,
    timeout: Duration,
    /// Whether the member may have received the whole request.
    is_sent: Arc<AtomicBool>,
}

impl Call {
    fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }
}

/// The reason why one attempt of a call has no answer.
#[derive(Clone, Debug)]
enum Failure {
    /// The member has not accepted the request. Another attempt may follow after this delay.
    Retry(Duration),
    /// The member does not support this form of requests.
    Unsupported,
    Final(RequestError),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Final(error)
    }
}

/// Returns a timeout in whole milliseconds, rounded up and limited to 49 days.
fn millis(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// Returns the status and the body that report the result of a handler.
fn response_to(result: &Result<Answer, RequestError>) -> (u8, Bytes) {
    match result {
        Ok(answer) => (ANSWERED, answer.bytes.clone()),
        Err(RequestError::NoHandler) => (NO_HANDLER, Bytes::new()),
        Err(_) => (DROPPED, Bytes::new()),
    }
}

/// Returns the result that a response reports.
fn result_of(peer: &Peer, status: u8, body: Bytes) -> Result<Bytes, RequestError> {
    match status {
        ANSWERED => Ok(body),
        NO_HANDLER => Err(RequestError::NoHandler),
        DROPPED => Err(RequestError::Dropped),
        WRONG_NODE => Err(RequestError::NotDelivered(wrong_node(peer))),
        _ => Err(RequestError::Interrupted(ExchangeError::BadAnswer {
            peer: peer.clone(),
            message: format!("unexpected status {status}"),
        })),
    }
}

fn wrong_node(peer: &Peer) -> ExchangeError {
    let message = "another node has this address now".to_owned();
    ExchangeError::Refused { peer: peer.clone(), message }
}

/// Answers a stream that names another node, and returns the reason to count.
pub(super) async fn reject_wrong_node(
    channel: &mut Channel<impl ReadWrite>,
) -> Result<Option<DropReason>, ChannelError> {
    channel.respond(WRONG_NODE, "").await?;
    Ok(Some(DropReason::WrongNode))
}
