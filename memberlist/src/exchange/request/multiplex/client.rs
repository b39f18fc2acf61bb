//! The client of one multiplexed stream: the requests on it, and the task that runs it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::Peer;
use memberlist_protocol::wire::stream::{MessageFrames, StreamError, StreamItem};
use memberlist_protocol::wire::topics;
use memberlist_transport::descriptors::{self, Spare};
use memberlist_transport::{ReadWrite, Transport, lock};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::entry::{Entry, Opening, Pieces, Start};
use super::outbox::Outbox;
use super::write_batches;
use crate::exchange::request::{
    Call, Failure, RequestError, WRONG_NODE, millis, result_of, wrong_node,
};
use crate::layers::KeyName;
use crate::stream::channel::Channel;
use crate::stream::channel::duplex::BatchReader;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::lanes::{MAX_AGE, MAX_IDLE};
use crate::stream::open::{DONE, catch_panic, unexpected};
use crate::stream::refused::Refused;

/// The server has not accepted the request. The caller repeats it after its own backoff.
const RETRY: Failure = Failure::Retry(Duration::ZERO);

pub(super) struct ClientStream {
    peer: Peer,
    created_at: Instant,
    /// This node's address at the start. After a change, the connection may be lost without an error.
    own_addr: SocketAddr,
    state: Mutex<State>,
    has_output: Notify,
    /// Wakes the stream's task when its last request has ended.
    is_unused: Notify,
}

#[derive(Default)]
struct State {
    phase: Phase,
    next_id: u32,
    requests: BTreeMap<u32, Request>,
    outbox: Outbox,
    /// The bytes of the requests that are not sent yet.
    backlog: usize,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    #[default]
    Opening,
    /// The stream is open under this key.
    Open(Option<KeyName>),
    /// The stream takes no further requests.
    Ended,
}

/// A request that waits for its answer.
struct Request {
    payload: Bytes,
    is_sent: Arc<AtomicBool>,
    /// The status and the first pieces of a large answer.
    answer: Option<(u32, Pieces)>,
    reply: oneshot::Sender<Result<Bytes, Failure>>,
}

/// The caller's end of a request. Dropping it withdraws the request.
pub(super) struct Ticket {
    stream: Arc<ClientStream>,
    /// `None` if the stream had ended.
    id: Option<u32>,
    result: oneshot::Receiver<Result<Bytes, Failure>>,
}

impl Ticket {
    pub(super) async fn result(mut self) -> Result<Bytes, Failure> {
        (&mut self.result).await.unwrap_or(Err(RETRY))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.stream.remove(&mut lock(&self.stream.state), id);
        }
    }
}

impl ClientStream {
    pub(super) fn new(peer: Peer, own_addr: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            peer,
            created_at: Instant::now(),
            own_addr,
            state: Mutex::default(),
            has_output: Notify::new(),
            is_unused: Notify::new(),
        })
    }

    /// Returns the unsent bytes, or `None` if the stream takes no further requests.
    pub(super) fn backlog(&self, context: &StreamContext, own_addr: SocketAddr) -> Option<usize> {
        let state = lock(&self.state);
        let has_current_key = match state.phase {
            Phase::Opening => true,
            Phase::Open(key) => context.layers.sealing.would_seal_with(key),
            Phase::Ended => return None,
        };
        let is_current = self.own_addr == own_addr && self.created_at.elapsed() < MAX_AGE;
        (has_current_key && is_current).then_some(state.backlog)
    }

    pub(super) fn add(self: &Arc<Self>, call: &Call) -> Ticket {
        let (reply, result) = oneshot::channel();
        let mut ticket = Ticket { stream: Arc::clone(self), id: None, result };
        let state = &mut *lock(&self.state);
        if !matches!(state.phase, Phase::Ended) {
            let id = state.next_id;
            // A stream takes requests for one minute, so the number cannot overflow.
            state.next_id += 1;
            state.backlog += call.payload.len();
            state.outbox.start(Start::new(id, millis(call.remaining()), &call.payload));
            let payload = call.payload.clone();
            let is_sent = Arc::clone(&call.is_sent);
            state.requests.insert(id, Request { payload, is_sent, answer: None, reply });
            ticket.id = Some(id);
            self.has_output.notify_one();
        }
        ticket
    }

    /// Removes a request from the stream, and reports that to a server that has received its start.
    fn remove(&self, state: &mut State, id: u32) -> Option<Request> {
        let request = state.requests.remove(&id)?;
        if !request.is_sent.load(Relaxed) {
            state.backlog -= request.payload.len();
        }
        if !state.outbox.withdraw(id) {
            state.outbox.signal(Entry::Done(id));
            self.has_output.notify_one();
        }
        if state.requests.is_empty() {
            self.is_unused.notify_one();
        }
        Some(request)
    }

    /// Takes no further requests, and ends those from `first_id` on.
    fn end(&self, state: &mut State, first_id: u32, failure: impl Fn(u32, &Request) -> Failure) {
        state.phase = Phase::Ended;
        let ids: Vec<u32> = state.requests.range(first_id..).map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(request) = self.remove(state, id) {
                let failure = failure(id, &request);
                // An error means that the caller has just given up.
                let _ = request.reply.send(Err(failure));
            }
        }
        self.is_unused.notify_one();
    }

    /// Opens the stream, and runs it until it fails or is no longer used.
    pub(super) async fn run(
        &self,
        transport: &impl Transport,
        context: &StreamContext,
        opening: Opening,
        spare: Option<Spare>,
    ) {
        let running = async {
            match self.open_for_requests(transport, context, &opening).await {
                Some(channel) => self.exchange(channel, context, spare).await,
                None => Ok(()),
            }
        };
        let Err(error) = catch_panic(running, |error| error).await else { return };
        let error = RequestError::Interrupted(error.into_exchange_error(self.peer.clone()));
        self.end(&mut lock(&self.state), 0, |_, request| match request.is_sent.load(Relaxed) {
            true => error.clone().into(),
            false => RETRY,
        });
    }

    /// Opens the stream, unless all callers give up first. A failure ends all requests.
    async fn open_for_requests<T: Transport>(
        &self,
        transport: &T,
        context: &StreamContext,
        opening: &Opening,
    ) -> Option<Channel<T::Stream>> {
        let first_later_id = lock(&self.state).next_id;
        let abandoned = async {
            while !self.end_if_unused() {
                self.is_unused.notified().await;
            }
        };
        let failure = tokio::select! {
            biased;
            opened = Box::pin(open(transport, context, &self.peer, opening)) => match opened {
                Ok(channel) => return Some(channel),
                Err(failure) => failure,
            },
            () = abandoned => return None,
        };
        // A request that began during the dial gets a dial of its own. Requests on an extra stream move to another one.
        // But each further dial would find the same release.
        let is_unsupported = matches!(failure, Failure::Unsupported);
        let is_affected = |id| is_unsupported || (id < first_later_id && !opening.is_extra);
        let failure = |id, _: &Request| if is_affected(id) { failure.clone() } else { RETRY };
        self.end(&mut lock(&self.state), 0, failure);
        None
    }

    /// Ends the stream if it has no requests. Returns whether it has none.
    fn end_if_unused(&self) -> bool {
        let mut state = lock(&self.state);
        if state.requests.is_empty() {
            state.phase = Phase::Ended;
        }
        state.requests.is_empty()
    }

    async fn exchange(
        &self,
        channel: Channel<impl ReadWrite>,
        context: &StreamContext,
        spare: Option<Spare>,
    ) -> Result<(), ChannelError> {
        lock(&self.state).phase = Phase::Open(channel.sealed_with());
        let (reader, writer) = channel.split();
        tokio::select! {
            biased;
            error = write_batches(writer, context.timeout, &self.has_output, || self.next_batch()) => Err(error),
            result = self.read_batches(reader, context) => result,
            () = self.wait_until_unused(context, spare) => Ok(()),
        }
    }

    /// Returns when the stream has ended without requests. Until then, it may wait for the next request.
    async fn wait_until_unused(&self, context: &StreamContext, mut spare: Option<Spare>) {
        self.is_unused.notified().await;
        loop {
            let has_ended = matches!(lock(&self.state).phase, Phase::Ended);
            if !has_ended && context.reserve_descriptor(&mut spare) {
                tokio::select! {
                    biased;
                    () = self.is_unused.notified() => continue,
                    () = sleep(MAX_IDLE) => {}
                    () = descriptors::shortage(), if spare.is_some() => {}
                }
            }
            if self.end_if_unused() {
                return;
            }
            self.is_unused.notified().await;
        }
    }

    fn next_batch(&self) -> Vec<u8> {
        let State { outbox, requests, backlog, .. } = &mut *lock(&self.state);
        outbox.next_batch(|id| {
            let request = requests.get(&id);
            // A small payload is sent twice if the server had no memory for it at first.
            if let Some(request) = request.filter(|request| !request.is_sent.swap(true, Relaxed)) {
                *backlog -= request.payload.len();
            }
        })
    }

    async fn read_batches(
        &self,
        mut reader: BatchReader<impl ReadWrite>,
        context: &StreamContext,
    ) -> Result<(), ChannelError> {
        loop {
            let mut batch = reader.receive(context.timeout).await?;
            let state = &mut *lock(&self.state);
            while !batch.is_empty() {
                self.handle(state, Entry::read(&mut batch, context.limits.max_user_bytes)?)?;
            }
        }
    }

    /// Handles an entry of the server. Entries for requests whose callers have given up are ignored.
    fn handle(&self, state: &mut State, entry: Entry) -> Result<(), StreamError> {
        match entry {
            Entry::Start(Start { id, value, payload: Some(answer), .. }) => {
                self.deliver(state, id, value, answer);
            }
            Entry::Start(Start { id, value, size, payload: None }) => {
                if let Some(request) = state.requests.get_mut(&id) {
                    request.answer = Some((value, Pieces::new(size)));
                }
            }
            Entry::Piece(id, piece) => {
                let answer = state.requests.get_mut(&id).and_then(|it| it.answer.as_mut());
                let Some((status, pieces)) = answer else { return Ok(()) };
                let status = *status;
                if let Some(answer) = pieces.add(&piece)? {
                    self.deliver(state, id, status, answer);
                }
            }
            Entry::GoOn(id) => {
                if let Some(request) = state.requests.get(&id) {
                    state.outbox.send_in_pieces(id, request.payload.clone());
                    self.has_output.notify_one();
                }
            }
            Entry::End(first_id) => self.end(state, first_id, |_, _| RETRY),
            Entry::Done(_) => {
                return Err(StreamError::Malformed("a server sent a client's entry"));
            }
        }
        Ok(())
    }

    fn deliver(&self, state: &mut State, id: u32, status: u32, body: Bytes) {
        if let Some(request) = self.remove(state, id) {
            let result = result_of(&self.peer, u8::try_from(status).unwrap_or(u8::MAX), body);
            // An error means that the caller has just given up.
            let _ = request.reply.send(result.map_err(Failure::Final));
        }
    }
}

/// Opens a stream. No request has left this node before the server has accepted it.
async fn open<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    opening: &Opening,
) -> Result<Channel<T::Stream>, Failure> {
    let mut channel = context.open(transport, peer).await.map_err(RequestError::NotDelivered)?;
    let error =
        match channel.call(MessageFrames::request(topics::MULTIPLEX, opening.encode())).await {
            Ok(StreamItem::Response { status: DONE, .. }) => return Ok(channel),
            Ok(StreamItem::Response { status: WRONG_NODE, .. }) => wrong_node(peer),
            Ok(other) => unexpected(peer, &other),
            Err(ChannelError::Refused(text))
                if Refused::parse(&text) == Refused::UnknownTopic(topics::MULTIPLEX) =>
            {
                return Err(Failure::Unsupported);
            }
            // A server far above its limits closes streams without an answer.
            Err(ChannelError::Busy(_) | ChannelError::Eof | ChannelError::Reset(_)) => {
                return Err(RETRY);
            }
            Err(error) => error.into_exchange_error(peer.clone()),
        };
    Err(RequestError::NotDelivered(error).into())
}
