//! Requests on their way to the application.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use memberlist_protocol::NodeId;
use memberlist_transport::{RateLimit, lock};
use tokio::sync::{mpsc, oneshot};

use super::RequestError;
use crate::log::macros::error;
use crate::stream::memory::Share;

/// A request of another member, or of this node itself.
///
/// If it is dropped without an answer, the sender gets [`RequestError::Dropped`].
pub struct IncomingRequest {
    /// The content.
    pub payload: Bytes,
    /// The sender's name. If the transport verifies no names, it is the name that the sender claims.
    pub origin: NodeId,
    reply: oneshot::Sender<Answer>,
    pending_answers: Weak<()>,
}

/// An answer of the application. It counts as pending until it is dropped, and a leaving node waits for that.
pub(crate) struct Answer {
    pub(super) bytes: Bytes,
    _pending: Option<Arc<()>>,
}

impl IncomingRequest {
    /// Returns whether the sender still waits for the answer. A handler can skip or end its work if not.
    ///
    /// The result is false when the request's time is over, the sender has dropped its call, or the stream has ended.
    /// This node can take 30 s to notice a sender whose host has failed.
    pub fn is_awaited(&self) -> bool {
        !self.reply.is_closed()
    }

    /// Sends the answer. This method never waits.
    ///
    /// [`leave`](crate::Memberlist::leave) waits until the answer has reached the sender.
    ///
    /// An answer above 20 MiB is logged, and the sender gets [`RequestError::Dropped`].
    pub fn respond(self, answer: impl Into<Bytes>) {
        let answer = Answer { bytes: answer.into(), _pending: self.pending_answers.upgrade() };
        // An error means that the sender has given up.
        let _ = self.reply.send(answer);
    }
}

impl fmt::Debug for IncomingRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncomingRequest")
            .field("payload", &self.payload)
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

/// A queue of requests, and a [`Stream`] of them: see [`Builder::requests`](crate::Builder::requests).
#[derive(Debug)]
pub struct IncomingRequests(mpsc::Receiver<Arc<Queued>>);

impl IncomingRequests {
    /// Returns the next request, or `None` after shutdown. Requests whose time is over are skipped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<IncomingRequest> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for IncomingRequests {
    type Item = IncomingRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<IncomingRequest>> {
        while let Some(queued) = ready!(self.0.poll_recv(cx)) {
            if let Some((request, _share)) = lock(&queued).take() {
                return Poll::Ready(Some(request));
            }
        }
        Poll::Ready(None)
    }
}

/// A place in the queue: a request, and its share of the memory limit for streams.
type Queued = Mutex<Option<(IncomingRequest, Share)>>;

/// Empties a place in the queue when it is dropped. So a busy application holds no memory of expired requests.
struct Withdrawal(Weak<Queued>);

impl Drop for Withdrawal {
    fn drop(&mut self) {
        if let Some(queued) = self.0.upgrade() {
            lock(&queued).take();
        }
    }
}

/// The node's end of the queue. The default has no application.
#[derive(Default)]
pub(crate) struct Handler {
    queue: Mutex<Option<mpsc::Sender<Arc<Queued>>>>,
    /// Limits the log lines about answers that are too long. A peer can repeat such a request.
    long_answers: RateLimit,
    /// Each [`Answer`] holds a clone.
    pending_answers: Arc<()>,
}

impl Handler {
    pub(crate) fn new(capacity: usize) -> (Self, IncomingRequests) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Self { queue: Mutex::new(Some(sender)), ..Self::default() }, IncomingRequests(receiver))
    }

    /// Ends the queue after its waiting requests.
    pub(crate) fn close(&self) {
        lock(&self.queue).take();
    }

    /// Returns the number of answers that have not reached their senders yet.
    pub(crate) fn pending_answers(&self) -> usize {
        Arc::strong_count(&self.pending_answers) - 1
    }

    /// Passes a request to the application, and waits for an answer of at most `limit` bytes.
    pub(crate) async fn ask(
        &self,
        origin: NodeId,
        payload: Bytes,
        share: Share,
        limit: usize,
    ) -> Result<Answer, RequestError> {
        let (reply, answer) = oneshot::channel();
        let pending_answers = Arc::downgrade(&self.pending_answers);
        let request = IncomingRequest { payload, origin, reply, pending_answers };
        let request = Arc::new(Mutex::new(Some((request, share))));

        let queue = lock(&self.queue).clone().ok_or(RequestError::NoHandler)?;
        let _withdrawal = Withdrawal(Arc::downgrade(&request));
        queue.send(request).await.map_err(|_| RequestError::NoHandler)?;
        // This clone would keep the queue open after a shutdown.
        drop(queue);

        let answer = answer.await.map_err(|_| RequestError::Dropped)?;
        if answer.bytes.len() > limit {
            if let Some(more) = self.long_answers.allow() {
                let len = answer.bytes.len();
                error!(len, limit, more, "dropped an answer to a request: it exceeds the limit");
            }
            return Err(RequestError::Dropped);
        }
        Ok(answer)
    }
}
