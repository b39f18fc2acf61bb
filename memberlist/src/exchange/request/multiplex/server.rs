//! The server of multiplexed streams: its limits, and one task for each open request.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::stream::StreamError;
use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::{ReadWrite, descriptors, lock};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::entry::{Entry, Opening, Pieces, Start};
use super::outbox::Outbox;
use super::{MAX_KEEPALIVE_INTERVAL, write_batches};
use crate::exchange::request::response_to;
use crate::exchange::slots::MessageSlots;
use crate::exchange::{MAX_WAIT, Shared};
use crate::log::macros::debug;
use crate::stream::channel::Channel;
use crate::stream::channel::duplex::BatchReader;
use crate::stream::error::ChannelError;
use crate::stream::memory::{Share, StreamMemory};
use crate::stream::open::DONE;

/// The number of open requests of all clients together.
pub(super) const MAX_OPEN_REQUESTS: usize = 65_536;
/// The memory for payloads that fit a start, in bytes. Large payloads cannot take it.
pub(super) const SMALL_PAYLOADS_BYTES: usize = 16 << 20;
/// The bytes of incomplete payloads from which a stream reserves no further memory. So a slow client with many
/// requests leaves memory for other clients.
const MAX_RESERVED_AHEAD_BYTES: usize = 2 << 20;
/// The time without a byte after which the client's host counts as lost.
const MAX_SILENCE: Duration = MAX_KEEPALIVE_INTERVAL.saturating_mul(3);
/// How long an ended stream stays open for its last entry while the process is out of file descriptors.
const SHORTAGE_LINGER: Duration = Duration::from_millis(10);

/// The limits that all multiplexed streams of a node share.
pub(crate) struct RequestServer {
    shared: Arc<Shared>,
    pub(crate) slots: MessageSlots,
    open_requests: Arc<Semaphore>,
    small_payloads: Arc<StreamMemory>,
}

/// The reason why a stream is not served.
pub(crate) enum Rejection {
    Busy,
    WrongNode,
    Malformed(StreamError),
}

/// A stream with a place among the inbound streams.
pub(crate) struct Admitted<'a> {
    server: &'a RequestServer,
    stream: Arc<ServerStream>,
    _slot: SemaphorePermit<'a>,
}

struct ServerStream {
    shared: Arc<Shared>,
    origin: NodeId,
    small_payloads: Arc<StreamMemory>,
    reserved_ahead: Semaphore,
    state: Mutex<State>,
    has_output: Notify,
    /// Wakes the stream's task when its last request has ended.
    is_unused: Notify,
}

#[derive(Default)]
struct State {
    /// The lowest number that a new request may have.
    next_id: u32,
    has_ended: bool,
    /// A request is open until the client is done with it, or its time is over.
    requests: BTreeMap<u32, Request>,
    /// The payloads that the server has asked for: their first pieces, and the way to each request's task.
    incomplete: BTreeMap<u32, (Pieces, oneshot::Sender<Bytes>)>,
    /// The time since which the server waits for the next piece. It has no meaning while `incomplete` is empty.
    awaits_piece_since: Option<Instant>,
    outbox: Outbox,
}

struct Request {
    task: AbortHandle,
    _place: OwnedSemaphorePermit,
}

impl RequestServer {
    pub(crate) fn new(shared: Arc<Shared>, max_streams: usize) -> Self {
        let small_payloads = StreamMemory::new(SMALL_PAYLOADS_BYTES, shared.context.timeout);
        Self {
            shared,
            slots: MessageSlots::new(max_streams),
            open_requests: Arc::new(Semaphore::new(MAX_OPEN_REQUESTS)),
            small_payloads: Arc::new(small_payloads),
        }
    }

    /// Decides whether to serve the stream with this opening.
    pub(crate) fn admit(&self, opening: &[u8], peer: &Peer) -> Result<Admitted<'_>, Rejection> {
        let opening = Opening::decode(opening).map_err(Rejection::Malformed)?;
        if opening.to != self.shared.context.own {
            return Err(Rejection::WrongNode);
        }
        let slot = self.slots.take().ok_or(Rejection::Busy)?;
        let is_unwanted = opening.is_extra && !self.slots.allow_reuse();
        if is_unwanted || self.open_requests.available_permits() == 0 {
            return Err(Rejection::Busy);
        }
        let stream = Arc::new(ServerStream {
            shared: Arc::clone(&self.shared),
            origin: peer.name.clone().unwrap_or(opening.from),
            small_payloads: Arc::clone(&self.small_payloads),
            reserved_ahead: Semaphore::new(MAX_RESERVED_AHEAD_BYTES),
            state: Mutex::default(),
            has_output: Notify::new(),
            is_unused: Notify::new(),
        });
        Ok(Admitted { server: self, stream, _slot: slot })
    }
}

impl Admitted<'_> {
    /// Serves the stream until it closes. Its open requests end with it.
    pub(crate) async fn serve(self, channel: Channel<impl ReadWrite>) {
        let error = match self.exchange(channel).await {
            Ok(()) | Err(ChannelError::Eof) => return,
            Err(error) => error,
        };
        if let ChannelError::Content(error) = &error {
            self.server.shared.commands.count_drop(error.reason()).await;
        }
        debug!(origin = %self.stream.origin, %error, "a stream of requests ended early");
    }

    async fn exchange(&self, mut channel: Channel<impl ReadWrite>) -> Result<(), ChannelError> {
        channel.respond(DONE, "").await?;
        let (reader, writer) = channel.split();
        let ServerStream { shared, state, has_output, .. } = &*self.stream;
        let next_batch = || lock(state).outbox.next_batch(|_| {});
        tokio::select! {
            biased;
            error = write_batches(writer, shared.context.timeout, has_output, next_batch) => Err(error),
            result = self.read_batches(reader) => result,
            () = self.wait_until_unused() => Ok(()),
        }
    }

    /// Returns when the stream has ended without requests, and the client has had time to close it.
    async fn wait_until_unused(&self) {
        let stream = &*self.stream;
        let context = &stream.shared.context;
        let mut spare = None;
        let mut is_short = false;
        loop {
            tokio::select! {
                biased;
                () = stream.is_unused.notified() => {
                    let may_stay = self.server.slots.allow_reuse() && context.reserve_descriptor(&mut spare);
                    if may_stay && !lock(&stream.state).has_ended {
                        continue;
                    }
                }
                () = sleep(MAX_WAIT) => {}
                () = descriptors::shortage(), if spare.is_some() => is_short = true,
            }
            let state = &mut *lock(&stream.state);
            if state.requests.is_empty() {
                stream.end(state);
                break;
            }
        }
        sleep(if is_short { SHORTAGE_LINGER } else { context.timeout }).await;
    }

    async fn read_batches(
        &self,
        mut reader: BatchReader<impl ReadWrite>,
    ) -> Result<(), ChannelError> {
        let Shared { context, reliable, .. } = &*self.server.shared;
        let mut tasks = JoinSet::new();
        loop {
            let mut batch = reader.receive(MAX_SILENCE).await?;
            while tasks.try_join_next().is_some() {}
            let state = &mut *lock(&self.stream.state);
            if reader.has_removed_key() || reliable.is_closed() {
                self.stream.end(state);
            }
            while !batch.is_empty() {
                match Entry::read(&mut batch, context.limits.max_user_bytes)? {
                    Entry::Start(start) => self.accept(state, &mut tasks, start)?,
                    Entry::Piece(id, piece) => state.add_piece(id, &piece)?,
                    Entry::Done(id) => self.stream.remove(state, id),
                    Entry::GoOn(_) | Entry::End(_) => {
                        return Err(StreamError::Malformed("a client sent a server's entry").into());
                    }
                }
            }
            // Keepalives alone must not hold reserved memory until the timeout that the client has chosen.
            if state.is_piece_overdue(context.timeout) {
                return Err(ChannelError::Stalled(context.timeout));
            }
        }
    }

    /// Starts the task of a request, unless the stream has ended.
    fn accept(
        &self,
        state: &mut State,
        tasks: &mut JoinSet<()>,
        start: Start,
    ) -> Result<(), StreamError> {
        let id = start.id;
        if id < state.next_id || id == u32::MAX {
            return Err(StreamError::Malformed("the numbers of requests do not ascend"));
        }
        let place = Arc::clone(&self.server.open_requests).try_acquire_owned();
        let Some(place) = place.ok().filter(|_| !state.has_ended) else {
            self.stream.end(state);
            return Ok(());
        };
        state.next_id = id + 1;
        let within = Duration::from_millis(start.value.into());
        let is_small = start.payload.is_some();
        let received = start.payload.and_then(|payload| {
            Some((payload, self.server.small_payloads.try_reserve(start.size)?))
        });
        let stream = Arc::clone(&self.stream);
        let task = tasks.spawn(async move {
            let answering = async {
                let (payload, share) = match received {
                    Some(received) => received,
                    None => Box::pin(stream.fetch(id, start.size, is_small)).await,
                };
                stream.answer(id, payload, share).await;
            };
            let _expired = timeout(within, answering).await;
            stream.remove(&mut lock(&stream.state), id);
        });
        state.requests.insert(id, Request { task, _place: place });
        Ok(())
    }
}

impl State {
    /// Adds a piece to its request. The piece of an expired request is ignored.
    fn add_piece(&mut self, id: u32, piece: &[u8]) -> Result<(), StreamError> {
        if !self.requests.contains_key(&id) {
            return Ok(());
        }
        let unasked = StreamError::Malformed("a piece of a payload came without a request for it");
        let (mut pieces, done) = self.incomplete.remove(&id).ok_or(unasked)?;
        self.awaits_piece_since = Some(Instant::now());
        match pieces.add(piece)? {
            // An error means that the request has just expired.
            Some(payload) => drop(done.send(payload)),
            None => drop(self.incomplete.insert(id, (pieces, done))),
        }
        Ok(())
    }

    /// Returns whether the client owes a piece for longer than `limit`. Payloads wait for each other, so a piece of any
    /// payload is progress.
    fn is_piece_overdue(&self, limit: Duration) -> bool {
        !self.incomplete.is_empty()
            && self.awaits_piece_since.is_some_and(|it| it.elapsed() > limit)
    }
}

impl ServerStream {
    /// Accepts no further requests on this stream.
    fn end(&self, state: &mut State) {
        if !std::mem::replace(&mut state.has_ended, true) {
            state.outbox.signal(Entry::End(state.next_id));
            self.has_output.notify_one();
        }
    }

    fn remove(&self, state: &mut State, id: u32) {
        let Some(request) = state.requests.remove(&id) else { return };
        request.task.abort();
        state.incomplete.remove(&id);
        state.outbox.withdraw(id);
        if state.requests.is_empty() {
            self.is_unused.notify_one();
        }
    }

    /// Waits for memory, and then asks the client for the payload. Never returns if the request is removed.
    async fn fetch(&self, id: u32, size: usize, is_small: bool) -> (Bytes, Share) {
        let ahead = size.min(MAX_RESERVED_AHEAD_BYTES) as u32;
        let (share, _ahead) = if is_small {
            (self.small_payloads.reserve(size).await, None)
        } else {
            // The semaphore is never closed.
            let ahead = self.reserved_ahead.acquire_many(ahead).await.ok();
            (self.shared.context.application_memory.reserve(size).await, ahead)
        };
        let (done, payload) = oneshot::channel();
        self.send_if_open(id, |state| {
            if state.incomplete.is_empty() {
                state.awaits_piece_since = Some(Instant::now());
            }
            state.incomplete.insert(id, (Pieces::new(size), done));
            state.outbox.signal(Entry::GoOn(id));
        });
        match payload.await {
            Ok(payload) => (payload, share),
            Err(_) => pending().await,
        }
    }

    /// Passes a request to the application, and sends its answer. The answer is pending until this future is dropped.
    async fn answer(&self, id: u32, payload: Bytes, share: Share) {
        let limit = self.shared.context.limits.max_user_bytes;
        let result = self.shared.handler.ask(self.origin.clone(), payload, share, limit).await;
        let (status, body) = response_to(&result);
        self.send_if_open(id, |State { outbox, .. }| {
            let start = Start::new(id, status.into(), &body);
            if start.payload.is_none() {
                outbox.send_in_pieces(id, body);
            }
            outbox.start(start);
        });
        pending().await
    }

    /// Adds entries for a request, unless another thread has just removed it.
    fn send_if_open(&self, id: u32, add: impl FnOnce(&mut State)) {
        let state = &mut *lock(&self.state);
        if state.requests.contains_key(&id) {
            add(state);
            self.has_output.notify_one();
        }
    }
}
