//! Serves the streams that peers open.
//!
//! In a join burst, a seed serves a limited number of streams at a time, and asks the other peers to retry. The treatment of a
//! new stream depends on the number of open ones:
//!
//! | streams | treatment |
//! |---|---|
//! | the first `max_inbound_streams` | The node reads and answers the request. A push/pull may wait in the [queue](crate::driver). |
//! | the next 2 × `max_inbound_streams` | The node reads up to 72 KiB of the request, and answers `busy` with a retry delay. It still answers pings, since it would be suspected otherwise. |
//! | any further ones | The stream waits up to 50 ms for another one to end. If none ends, the stream is closed. |
//!
//! Streams of reliable messages and requests have a limit of their own, so they leave room for the protocol. For a push/pull, the state
//! machine chooses the retry delay, and the members that the `busy` answer names.
//!
//! A push/pull in the native format waits in the queue for up to a thirtieth of `stream_timeout`, and then gets `busy`. Go nodes
//! cannot read this answer. So their push/pulls wait for up to a third of `stream_timeout`, and then get an error. That
//! leaves most of the 10 s that a Go node allows for the exchange. The Go node's application decides whether to retry.
//!
//! Joins that got a `busy` answer count in `Stats::joins_deferred`. Other rejected push/pulls, also those of Go nodes, count as
//! `DropReason::TooManyPushPulls`. All other rejected requests, and those above 72 KiB, count in `Memberlist::streams_refused`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::membership::BUSY_TEXT;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{
    Busy, MessageFrames, RemoteState, SnapshotRecord, StreamItem,
};
use memberlist_protocol::{DropReason, NodeId, Peer, StreamAnswer, StreamQuestion, WATCH_TOPIC};
use memberlist_transport::{Backoff, RateLimit, RecvError, Source, Transport};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, debug_span};

#[cfg(feature = "encryption")]
use crate::command::Newcomer;
use crate::command::{Command, Question, QueuedPushPull};
use crate::exchange::app_state;
use crate::exchange::large_packet;
use crate::exchange::reliable::inbox::Delivery;
use crate::exchange::reliable::{self, MessageSlots};
use crate::exchange::request;
use crate::exchange::shared::{Shared, peer_of};
#[cfg(feature = "encryption")]
use crate::keys::roster::Roster;
use crate::layers::LayerError;
#[cfg(feature = "encryption")]
use crate::layers::{KeyName, StreamKeys};
use crate::log::macros::{debug, warn};
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::{catch_panic, own_state};

/// The number of streams above the limit that get a busy answer at the same time, for each stream that may be served.
const BUSY_PER_SERVED: usize = 2;
/// The maximum number of bytes that are read from a stream above the limit. One encrypted frame fits, which shows the
/// format and the key for the busy answer.
const MAX_BUSY_REQUEST_BYTES: usize = 72 * 1024;
/// The maximum time for reading the request on a stream above the limit.
const MAX_BUSY_REQUEST_TIME: Duration = Duration::from_secs(2);
/// How long an accepted stream waits until another one ends, before it is closed without an answer. In a join burst,
/// streams may arrive faster than busy answers are sent.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(50);
/// The retry delay in busy answers to requests other than push/pulls.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The state that every stream task needs.
struct Server {
    context: StreamContext,
    commands: mpsc::WeakSender<Box<Command>>,
    messages: mpsc::Sender<Box<Delivery>>,
    message_slots: MessageSlots,
    shared: Arc<Shared>,
}

/// How this node treats an accepted stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    /// The request is read and answered.
    Serve,
    /// Too many streams are being served. Only a short request is read. A ping is still answered. Other peers are
    /// usually asked to retry.
    AnswerBusy,
}

/// Accepts streams until the transport is closed. If the future is dropped, all open streams end.
pub(crate) async fn accept_streams<T: Transport>(
    transport: Arc<T>,
    context: StreamContext,
    commands: mpsc::WeakSender<Box<Command>>,
    messages: mpsc::Sender<Box<Delivery>>,
    max_streams: usize,
    shared: Arc<Shared>,
) {
    let message_slots = MessageSlots::new(max_streams);
    let server = Arc::new(Server { context, commands, messages, message_slots, shared });
    let has_room = |serving: &JoinSet<()>| {
        serving.len().saturating_sub(server.message_slots.used()) < max_streams
    };
    let mut serving = JoinSet::new();
    let mut answering_busy = JoinSet::new();
    let max_busy = max_streams.saturating_mul(BUSY_PER_SERVED);
    let warning_limit = RateLimit::default();
    let mut backoff = Backoff::default();
    loop {
        let accepted = transport.accept_stream().await;
        if accepted.is_ok() {
            backoff.reset();
        }
        while serving.try_join_next().is_some() {}
        while answering_busy.try_join_next().is_some() {}
        if accepted.is_ok() && !has_room(&serving) && answering_busy.len() >= max_busy {
            let any_end = async {
                tokio::select! {
                    biased;
                    Some(_) = serving.join_next() => {}
                    Some(_) = answering_busy.join_next() => {}
                }
            };
            // The branches below check again whether there is room.
            let _ = tokio::time::timeout(MAX_QUEUE_TIME, any_end).await;
        }
        match accepted {
            Ok((stream, source)) if has_room(&serving) => {
                let span = debug_span!("stream", from = %source.addr);
                let task = serve(
                    stream,
                    source,
                    Treatment::Serve,
                    Arc::clone(&server),
                    Arc::clone(&transport),
                );
                serving.spawn(task.instrument(span).in_current_span());
            }
            Ok((stream, source)) if answering_busy.len() < max_busy => {
                let span = debug_span!("stream", from = %source.addr, busy = true);
                let task = serve(
                    stream,
                    source,
                    Treatment::AnswerBusy,
                    Arc::clone(&server),
                    Arc::clone(&transport),
                );
                answering_busy.spawn(task.instrument(span).in_current_span());
            }
            Ok((_, source)) => {
                server.count_limited_stream();
                let open = serving.len() + answering_busy.len();
                debug!(from = %source.addr, open, "closed a stream without an answer: too many streams are open");
            }
            Err(RecvError::Closed) => return,
            Err(error) => {
                if let Some(more) = warning_limit.allow() {
                    warn!(%error, more, "could not accept a stream");
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

async fn serve<T: Transport>(
    stream: T::Stream,
    source: Source,
    treatment: Treatment,
    server: Arc<Server>,
    transport: Arc<T>,
) {
    let Some(peer) = peer_of(&source) else {
        debug!(from = %source.addr, "closed a stream at once: its verified name is not a valid node name");
        return server.count_drop(DropReason::IdentityMismatch).await;
    };
    let is_busy = treatment == Treatment::AnswerBusy;
    let mut context = server.context.clone();
    if is_busy {
        context.timeout = (context.timeout / 3).min(MAX_BUSY_REQUEST_TIME);
        context.max_question_bytes = MAX_BUSY_REQUEST_BYTES;
    }
    let max_time = context.timeout;
    let mut channel = Channel::accepted(stream, context);
    let received = match treatment {
        Treatment::Serve => channel.receive_fresh().await,
        // `receive` extends its time limit while bytes arrive. Here, one limit applies to the whole request.
        Treatment::AnswerBusy => match tokio::time::timeout(max_time, channel.receive()).await {
            Ok(received) => received,
            Err(_) => Err(ChannelError::Stalled(max_time)),
        },
    };
    let is_too_long = matches!(received, Err(ChannelError::TooMuch));
    // A reliable message begins with a head. The sender may already have sent the rest, which must be read before the
    // stream is closed.
    let is_message_head =
        matches!(received, Ok(StreamItem::Request { topic: reliable::TOPIC, .. }));
    let is_request = matches!(received, Ok(StreamItem::Request { topic: request::TOPIC, .. }));
    let is_message = is_message_head || is_request || matches!(received, Ok(StreamItem::User(_)));
    let slot = (is_message && !is_busy).then(|| server.message_slots.take());
    let is_busy = is_busy || matches!(slot, Some(None));
    let has_unread_bytes = is_too_long || (is_busy && is_message_head);
    if is_busy && received.is_err() && !is_too_long {
        server.count_limited_stream();
    }
    if let (Treatment::Serve, Ok(StreamItem::Request { topic: WATCH_TOPIC, body })) =
        (treatment, &received)
    {
        return server.keep_idle(&*transport, channel, &peer, body).await;
    }
    let outcome = match received {
        Ok(item) if is_busy => server.answer_busy(&mut channel, &peer, Some(item)).await,
        Ok(item) => server.answer(&mut channel, &peer, item).await,
        Err(ChannelError::TooMuch) => server.answer_busy(&mut channel, &peer, None).await,
        Err(ChannelError::Eof) => return,
        Err(ChannelError::Replayed) => return server.count_drop(DropReason::Replayed).await,
        Err(ChannelError::Layer(error)) => {
            server.context.layers.warn(peer.addr, "rejected a stream", &error);
            server.count_drop(error.reason()).await;
            server.explain_rejection(&mut channel, &error).await.and(Err(error.into()))
        }
        Err(ChannelError::Content(error)) => {
            server.count_drop(error.reason()).await;
            // As in Go, the peer gets the reason.
            channel.refuse(&error.to_string()).await.and(Err(error.into()))
        }
        Err(error) => Err(error),
    };
    let finished = match &outcome {
        Ok(()) if has_unread_bytes => channel.finish_refused().await,
        Ok(()) => channel.finish().await,
        Err(ChannelError::Layer(_) | ChannelError::Content(_)) => channel.finish_refused().await,
        Err(_) => Ok(()),
    };
    if let Err(ChannelError::NoMemory(_) | ChannelError::GaveWay) = outcome {
        server.count_limited_stream();
    }
    if let Err(error) = outcome.and(finished) {
        debug!(%peer, %error, "stream ended early");
    }
}

impl Server {
    /// Keeps the idle stream of another member. This task ends, so the stream does not count as served.
    async fn keep_idle<T: Transport>(
        &self,
        transport: &T,
        mut channel: Channel<T::Stream>,
        peer: &Peer,
        name: &[u8],
    ) {
        let name = std::str::from_utf8(name).ok().and_then(|name| NodeId::new(name).ok());
        let is_verified =
            |name: &NodeId| peer.name.as_ref().is_none_or(|verified| verified == name);
        let Some(watcher) = name.filter(is_verified) else {
            return self.count_drop(DropReason::IdentityMismatch).await;
        };
        if !transport.shows_crashes() || !self.shared.watchers.have_room() {
            self.count_limited_stream();
            let _ = channel.send_error("this node accepts no further idle streams").await;
            return;
        }
        let opening = async {
            channel.send(MessageFrames::response(0, Bytes::new())).await?;
            Ok::<_, ChannelError>(transport.make_idle(channel.into_stream(), None).await?)
        };
        match opening.await {
            Ok(stream) => self.shared.watchers.keep(stream, watcher, self.commands.clone()),
            Err(error) => debug!(%peer, %error, "an idle stream could not be opened"),
        }
    }

    async fn answer<S>(
        &self,
        channel: &mut Channel<S>,
        peer: &Peer,
        item: StreamItem,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let item = match StreamQuestion::read(item, &self.context.sync_limits) {
            Ok(question) => return self.answer_question(channel, peer, question).await,
            Err(item) => *item,
        };
        match item {
            StreamItem::User(payload) => {
                let (context, application) = (&self.context, &self.messages);
                reliable::deliver_without_head(channel, context, peer, payload, application).await
            }
            StreamItem::Request { topic: topic @ (reliable::TOPIC | request::TOPIC), body } => {
                let (context, application) = (&self.context, &self.messages);
                let slots = &self.message_slots;
                let served =
                    reliable::serve(channel, context, peer, (topic, body), application, slots)
                        .await;
                self.count_rejection(channel, served).await
            }
            #[cfg(feature = "encryption")]
            StreamItem::Request { topic: crate::keys::TOPIC, body } => {
                crate::keys::serve(channel, &self.context, peer, &body).await
            }
            #[cfg(feature = "encryption")]
            StreamItem::Request { topic: memberlist_protocol::keys::status::TOPIC, body } => {
                let roster =
                    Roster { shared: Arc::clone(&self.shared), commands: self.commands.clone() };
                let served =
                    crate::keys::status::serve(channel, &self.context, roster, peer, &body).await;
                self.count_rejection(channel, served.map(|()| None)).await
            }
            StreamItem::Request { topic: app_state::TOPIC, body } => {
                let served = app_state::serve(channel, &self.context, peer, &body).await;
                self.count_rejection(channel, served).await
            }
            StreamItem::Request { topic: large_packet::TOPIC, body } => {
                let served = self.take_large_packet(channel, peer, body).await.map(|()| None);
                self.count_rejection(channel, served).await
            }
            StreamItem::Request { topic, .. } => {
                let text = format!("this node does not support requests with topic {topic}");
                channel.send_error(&text).await
            }
            _ => {
                let text = "a stream cannot begin with this message";
                channel.send_error(text).await
            }
        }
    }

    /// Handles the copy of a large packet that a peer has sent over a stream, unless the packet itself has already
    /// arrived. The answer reports which of the two applies.
    async fn take_large_packet<S>(
        &self,
        channel: &mut Channel<S>,
        peer: &Peer,
        body: Bytes,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let packet = self.context.large_packets.read(peer, body)?;
        let answer = large_packet::answer(packet.is_some());
        if let (Some((from, packet)), Some(commands)) = (packet, self.commands.upgrade()) {
            // An error means that the node is shut down.
            let _ = commands.send(Command::LargePacket { from, packet }.into()).await;
        }
        channel.send(answer).await
    }

    /// Counts the reason if a request handler has rejected the peer. If the content was malformed, the peer has no
    /// answer yet, so this also sends the reason.
    async fn count_rejection<S>(
        &self,
        channel: &mut Channel<S>,
        served: Result<Option<DropReason>, ChannelError>,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match served {
            Ok(Some(reason)) => {
                self.count_drop(reason).await;
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(ChannelError::Content(error)) => {
                self.count_drop(error.reason()).await;
                channel.refuse(&error.to_string()).await.and(Err(error.into()))
            }
            Err(error) => Err(error),
        }
    }

    /// Counts a stream that was closed or got a busy answer because of a limit.
    fn count_limited_stream(&self) {
        self.context.drops.streams.add_one();
    }

    /// Answers a request on a stream above the limit. `item` is `None` if the request was too long to be read.
    ///
    /// A ping gets its ack, and a push/pull for another node gets an error. In all other cases, the peer gets a busy
    /// answer, which asks it to retry.
    async fn answer_busy<S>(
        &self,
        channel: &mut Channel<S>,
        peer: &Peer,
        item: Option<StreamItem>,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        match item {
            // An ack costs no more than a busy answer. Without an ack, the peer may suspect this node.
            Some(item @ StreamItem::Ping { .. }) => self.answer(channel, peer, item).await,
            Some(StreamItem::PushPull(state)) => {
                self.answer_question(channel, peer, StreamQuestion::excess(&state)).await
            }
            _ => {
                self.count_limited_stream();
                // This node has not checked for which node the request is meant. The peer may belong to another
                // cluster. So the answer names no members that the peer could ask instead.
                let busy = Busy { retry_after: RETRY_AFTER, others: Vec::new() };
                match channel.dialect() {
                    _ if channel.is_unproven() => channel.refuse_in_plaintext(BUSY_TEXT).await,
                    Dialect::Native => channel.send(MessageFrames::busy(&busy)).await,
                    Dialect::Hashicorp => channel.send_error(BUSY_TEXT).await,
                }
            }
        }
    }

    /// Explains to a peer why its label or encryption was rejected, without revealing the right label or key.
    ///
    /// The peer's users read the text. So the words "the peer" in it mean this node.
    async fn explain_rejection<S>(
        &self,
        channel: &mut Channel<S>,
        error: &LayerError,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let text = match error {
            LayerError::PlaintextRefused => {
                "the peer accepts only encrypted streams; use the cluster's keyring"
            }
            LayerError::NoKey => "the stream is encrypted, but the peer has no keys",
            LayerError::WrongKey => crate::layers::WRONG_KEY_TEXT,
            LayerError::Label(_) if !self.context.layers.sealing.seals_outgoing() => {
                "the peer expects another label"
            }
            // Other errors get no answer, and neither does a wrong label if this node encrypts. The peer then reports
            // that the stream was closed without an answer, and names another label or key as a possible cause.
            _ => return Ok(()),
        };
        channel.refuse_in_plaintext(text).await
    }

    async fn count_drop(&self, reason: DropReason) {
        if let Some(commands) = self.commands.upgrade() {
            // An error means that the node is shut down.
            let _ = commands.send(Command::CountDrop { reason }.into()).await;
        }
    }

    /// Sends the state machine's answer to a request.
    async fn answer_question<S>(
        &self,
        channel: &mut Channel<S>,
        peer: &Peer,
        mut question: StreamQuestion,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if let StreamQuestion::Sync(body) = &mut question {
            channel.hold_sync(body).await?;
        }
        let answer = match question {
            // A state for another node is rejected at once, so it needs no place in the queue.
            StreamQuestion::PushPull(state)
                if state.to.as_ref().is_none_or(|to| *to == self.context.own) =>
            {
                self.ask_via_queue(peer, channel.dialect(), state).await
            }
            question => self.ask(peer, channel.dialect(), question).await,
        };
        match answer {
            Some(StreamAnswer::Send(message)) => channel.send(message).await,
            Some(StreamAnswer::SendState { records, merge }) => {
                self.send_state(channel, peer, records, merge).await
            }
            Some(StreamAnswer::Close) | None => Ok(()),
        }
    }

    /// Answers a push/pull with this node's state from before the merge, then merges the peer's state.
    async fn send_state<S>(
        &self,
        channel: &mut Channel<S>,
        peer: &Peer,
        records: Vec<SnapshotRecord>,
        state: RemoteState,
    ) -> Result<(), ChannelError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let began = Instant::now();
        let answer = answer_with_own_state(channel, &self.context, &state, records);
        let sent = catch_panic(answer, |error| error).await;
        if sent.is_ok() {
            channel.meter_push_pull(began);
        }
        #[cfg(feature = "encryption")]
        self.request_key_transfer(channel.opened_with(), channel.keys_at_start(), &state).await;
        let state = sent.is_ok().then_some(state);
        if let Some(commands) = self.commands.upgrade() {
            // An error means that the node is shut down.
            let _ =
                commands.send(Command::FinishPushPull { peer: peer.clone(), state }.into()).await;
        }
        sent
    }

    /// Asks the node's task, which runs the [`Driver`](crate::driver::Driver), to send the primary key to a peer that
    /// used another key.
    #[cfg(feature = "encryption")]
    async fn request_key_transfer(
        &self,
        asked_with: Option<KeyName>,
        keys_at_start: StreamKeys,
        state: &RemoteState,
    ) {
        let primary = self.context.layers.sealing.keys().map(|keys| keys.keyring.primary());
        let key = asked_with.filter(|key| Some(*key) != primary);
        let peer_record =
            state.nodes.iter().find(|record| Some(&record.node.id) == state.from.as_ref());
        let (Some(key), Some(peer_record)) = (key, peer_record) else { return };
        let peer = Peer::named(peer_record.node.addr, peer_record.node.id.clone());
        if let Some(commands) = self.commands.upgrade() {
            // An error means that the node is shut down.
            let newcomer = Newcomer { peer, key, keys_at_start, joins: state.join };
            let _ = commands.send(Command::SendPrimaryKey(newcomer).into()).await;
        }
    }

    /// Returns the state machine's answer to a push/pull, which may wait in the queue. Returns `None` after shutdown.
    ///
    /// Only the time in the queue has a limit. A delegate that needs longer to decide would otherwise make each attempt
    /// end as "busy".
    async fn ask_via_queue(
        &self,
        peer: &Peer,
        dialect: Dialect,
        state: RemoteState,
    ) -> Option<StreamAnswer> {
        let max_wait = match dialect {
            // A native peer can be asked to retry, so it waits only for a short time. In Go's format, the answer is
            // only an error text, and the join of the peer fails.
            Dialect::Native => self.context.timeout / 30,
            Dialect::Hashicorp => self.context.timeout / 3,
        };
        let excess = StreamQuestion::excess(&state);
        let (reply, answer) = oneshot::channel();
        let (started, mut start) = oneshot::channel();
        let question = StreamQuestion::PushPull(state);
        let question = Question { peer: peer.clone(), dialect, question, reply };
        let command = Command::ServePushPull(QueuedPushPull { question, started });
        self.commands.upgrade()?.send(command.into()).await.ok()?;
        if tokio::time::timeout(max_wait, &mut start).await.is_err() {
            // The start may have come just after the timeout.
            start.close();
            if start.try_recv().is_err() {
                return self.ask(peer, dialect, excess).await;
            }
        }
        answer.await.ok()
    }

    /// Returns the state machine's answer to a request. Returns `None` after shutdown.
    async fn ask(
        &self,
        peer: &Peer,
        dialect: Dialect,
        question: StreamQuestion,
    ) -> Option<StreamAnswer> {
        let (reply, answer) = oneshot::channel();
        let question = Question { peer: peer.clone(), dialect, question, reply };
        self.commands.upgrade()?.send(Command::Answer(question).into()).await.ok()?;
        answer.await.ok()
    }
}

/// Answers a push/pull with this node's state. `request` is the state that the peer has sent.
async fn answer_with_own_state<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    request: &RemoteState,
    records: Vec<SnapshotRecord>,
) -> Result<(), ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match own_state(context, channel.dialect(), request.from.clone(), request.join, records) {
        Ok(own) => channel.send(own).await,
        Err(error) => {
            let sent = channel.send_error(&error.to_string()).await;
            sent.and(Err(error))
        }
    }
}
