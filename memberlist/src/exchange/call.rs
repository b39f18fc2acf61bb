//! What reliable messages and requests have in common. Both are *calls*: a payload for a member's
//! application, and a response.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use memberlist_protocol::{DropReason, ExchangeError, Node, Peer};
use tokio::time::Instant;

use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;
use crate::stream::refused::{Refused, busy_delay};

/// Status of a response: the application has the message, or the body is its answer to the request.
pub(super) const ACCEPTED: u8 = 0;
/// Status of a response: the call is for another node.
pub(super) const WRONG_NODE: u8 = 3;
/// Status of a response: the application reads no calls of this kind.
pub(super) const NO_APPLICATION: u8 = 4;

/// A call of this node to another member.
pub(super) struct Call {
    pub(super) to: Arc<Node>,
    pub(super) payload: Bytes,
    pub(super) progress: Arc<Progress>,
}

/// How far a call has got. The tasks that carry the call update this for its caller.
#[derive(Default)]
pub(super) struct Progress {
    /// Whether the member may have received the whole payload.
    pub(super) is_sent: AtomicBool,
    /// Whether the receipt for an [early copy](super::multiplex::early) has arrived.
    is_confirmed: AtomicBool,
    caller: AtomicWaker,
}

impl Progress {
    pub(super) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
        self.caller.wake();
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    pub(super) async fn until_confirmed(&self) {
        poll_fn(|cx| {
            self.caller.register(cx.waker());
            if self.is_confirmed() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Call {
    pub(super) fn new(to: Arc<Node>, payload: Bytes) -> Self {
        Self { to, payload, progress: Arc::default() }
    }

    pub(super) fn peer(&self) -> Peer {
        Peer::of(&self.to)
    }
}

/// The time that a request has.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    began: Instant,
    pub(super) timeout: Duration,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        Self { began: Instant::now(), timeout }
    }

    /// Returns the remaining time in whole milliseconds, rounded up and limited to 49 days.
    pub(super) fn remaining_millis(self) -> u32 {
        let remaining = self.timeout.saturating_sub(self.began.elapsed());
        u32::try_from(remaining.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
    }
}

/// The member's response to a call.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u8,
    pub(super) body: Bytes,
}

/// The reason why one attempt of a call has no response.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The member is at a limit, and has not accepted the call. Another attempt may follow after
    /// this delay.
    Busy(Duration),
    /// The member does not support this form of the call.
    Unsupported,
    /// The dial has failed.
    Unreachable(ExchangeError),
    /// The member has rejected the stream, and would reject another one.
    Refused(ExchangeError),
    /// The stream has failed. The member may have received the call.
    Broken(ExchangeError),
}

impl Failure {
    /// Classifies the error of a stream that began with a request on this topic.
    pub(super) fn of(error: ChannelError, topic: u16, peer: &Peer) -> Self {
        if let ChannelError::Refused(text) = &error {
            if Refused::parse(text) == Refused::UnknownTopic(topic) {
                return Self::Unsupported;
            }
        }
        let is_rejection = error.is_rejection();
        let error = error.into_exchange_error(peer.clone());
        match busy_delay(&error) {
            Some(delay) => Self::Busy(delay),
            None if is_rejection => Self::Refused(error),
            None => Self::Broken(error),
        }
    }

    /// Classifies an error as [`of`](Self::of) does, after the stream has carried a request of the
    /// application.
    ///
    /// An answer that this node cannot read does not show that the member has rejected the request.
    pub(super) fn after_sending(error: ChannelError, topic: u16, peer: &Peer) -> Self {
        match error {
            ChannelError::Layer(_) | ChannelError::Content(_) => {
                Self::Broken(error.into_exchange_error(peer.clone()))
            }
            error => Self::of(error, topic, peer),
        }
    }
}

pub(super) fn wrong_node(peer: &Peer) -> ExchangeError {
    let message = "another node has this address now".to_owned();
    ExchangeError::Refused { peer: peer.clone(), message }
}

/// Answers a stream that names another node, and returns the reason to count.
pub(super) async fn reject_wrong_node(
    channel: &mut Channel,
) -> Result<Option<DropReason>, ChannelError> {
    channel.respond(WRONG_NODE, "").await?;
    Ok(Some(DropReason::WrongNode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_is_rounded_up_and_limited() {
        let sent = |timeout| Deadline::after(timeout).remaining_millis();
        assert_eq!([Duration::from_micros(1001), Duration::MAX].map(sent), [2, u32::MAX]);
    }
}
