//! The exchanges that this node starts over streams, and functions for all streams.
//!
//! Every exchange has its own task, so that a large state or a slow peer does not block the node. The side
//! that opens a stream chooses the format, and the answer uses the same one: see `docs/WIRE.md`.

use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use memberlist_protocol::message::{Ping, PingSource};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, PushPullStart, SnapshotRecord, StreamItem};
use memberlist_protocol::wire::sync::SyncBody;
use memberlist_protocol::{ExchangeError, NodeId, Peer, SYNC_TOPIC, StreamResponse};
use memberlist_transport::{Destination, OpenError, Transport};
use tokio::time::{Instant, timeout};

use crate::layers::KeyName;
use crate::log::macros::error;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;

/// The status of a successful response.
pub(crate) const DONE: u8 = 0;

/// Opens a stream to a peer. `key` replaces the primary key for encryption.
pub(crate) async fn open<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    within: Duration,
    key: Option<KeyName>,
) -> Result<Channel<T::Stream>, ExchangeError> {
    let opened = transport.open_stream(&destination(peer), within).await;
    let stream = opened.map_err(|error| open_failed(peer, &error))?;
    let mut channel = Channel::dialled(stream, context.clone(), dialect, key);
    channel.dialled_at = Some(peer.addr);
    Ok(channel)
}

pub(crate) fn destination(peer: &Peer) -> Destination {
    Destination { addr: peer.addr, name: peer.name.as_ref().map(NodeId::to_eco_string) }
}

fn open_failed(peer: &Peer, error: &OpenError) -> ExchangeError {
    let peer = peer.clone();
    match error {
        OpenError::Timeout { timeout, .. } => ExchangeError::Timeout { peer, timeout: *timeout },
        OpenError::Closed => ExchangeError::Cancelled,
        OpenError::Io { source, .. } => {
            let refused = source.kind() == io::ErrorKind::ConnectionRefused;
            ExchangeError::Io { peer, message: source.to_string(), refused }
        }
        error => ExchangeError::Io { peer, message: error.to_string(), refused: false },
    }
}

/// Exchanges states with a peer: sends this node's state and reads the peer's.
pub(crate) async fn push_pull<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    join: bool,
    records: Vec<SnapshotRecord>,
) -> Result<StreamResponse, ExchangeError> {
    let began = Instant::now();
    let mut channel = open(transport, context, peer, dialect, context.timeout, None).await?;
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    let own = own_state(context, dialect, peer.name.clone(), join, records).map_err(failed)?;
    let answer = match channel.ask(own).await {
        Ok(()) => channel.receive().await,
        Err(error) => Err(error),
    };
    match answer {
        Ok(StreamItem::PushPull(state)) => {
            channel.meter_push_pull(began);
            Ok(StreamResponse::PushPull(state))
        }
        Ok(StreamItem::Error(message)) => {
            Err(ExchangeError::Refused { peer: peer.clone(), message })
        }
        Ok(other) => Err(unexpected(peer, &other)),
        Err(ChannelError::Busy(busy)) => Ok(StreamResponse::Busy(busy)),
        Err(other) => Err(failed(other)),
    }
}

/// Sends one step of a delta sync and reads the answer.
pub(crate) async fn sync<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    body: Bytes,
) -> Result<StreamResponse, ExchangeError> {
    let (mut channel, body) =
        ask_once(transport, context, peer, dialect, (SYNC_TOPIC, body)).await?;
    let mut body = SyncBody::read(&body, &context.sync_limits);
    channel.hold_sync(&mut body).await.map_err(|error| error.into_exchange_error(peer.clone()))?;
    Ok(StreamResponse::Sync(body))
}

/// Sends one request on a new stream. Returns the stream, and the body of the successful response.
pub(crate) async fn ask_once<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    (topic, body): (u16, Bytes),
) -> Result<(Channel<T::Stream>, Bytes), ExchangeError> {
    let mut channel = open(transport, context, peer, dialect, context.timeout, None).await?;
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    channel.ask(MessageFrames::request(topic, body)).await.map_err(failed)?;
    match channel.receive().await.map_err(failed)? {
        StreamItem::Response { status: DONE, body } => Ok((channel, body)),
        StreamItem::Error(message) => Err(ExchangeError::Refused { peer: peer.clone(), message }),
        other => Err(unexpected(peer, &other)),
    }
}

/// Creates the message with this node's state, including that of the application.
///
/// If the application panics, this function fails. An empty state would count as the application's answer.
pub(crate) fn own_state(
    context: &StreamContext,
    dialect: Dialect,
    to: Option<NodeId>,
    join: bool,
    records: Vec<SnapshotRecord>,
) -> Result<MessageFrames, ChannelError> {
    let start = PushPullStart { from: context.own.clone(), to, join };
    let user_state = application_state(context, join)?;
    Ok(MessageFrames::push_pull(dialect, start, records.into(), user_state))
}

/// Returns the application's state.
pub(crate) fn application_state(
    context: &StreamContext,
    join: bool,
) -> Result<Bytes, ChannelError> {
    let asked = catch_unwind(AssertUnwindSafe(|| context.delegate.local_state(join)));
    asked.map_err(|_| {
        if let Some(more) = context.panics.allow() {
            error!(
                more,
                "the application's delegate panicked in local_state; no states were exchanged"
            );
        }
        ChannelError::NoState
    })
}

/// Runs an exchange and turns a panic into an error, so that its caller gets a result.
pub(crate) async fn catch_panic<R, E>(
    exchange: impl Future<Output = Result<R, E>>,
    into_error: impl FnOnce(ChannelError) -> E,
) -> Result<R, E> {
    AssertUnwindSafe(exchange).catch_unwind().await.unwrap_or_else(|_| {
        error!("an exchange over a stream panicked");
        Err(into_error(ChannelError::Panicked))
    })
}

/// Pings a peer over a stream.
pub(crate) async fn stream_ping<T: Transport>(
    transport: &T,
    context: &StreamContext,
    (peer, dialect): (&Peer, Dialect),
    sequence: u32,
    source: SocketAddr,
    within: Duration,
) -> Result<StreamResponse, ExchangeError> {
    let exchange = async {
        let mut channel = open(transport, context, peer, dialect, within, None).await?;
        let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
        let node = peer.name.as_ref().map_or("", NodeId::as_str);
        let source = Some(PingSource { node: context.own.as_str(), addr: source });
        let native = context.format.announces_native();
        let ping = Ping { sequence, node, source, native };
        channel.ask(MessageFrames::ping(dialect, &ping)).await.map_err(failed)?;
        match channel.receive().await.map_err(failed)? {
            StreamItem::Ack { sequence: acked, .. } if acked == sequence => {
                Ok(StreamResponse::Ack { sequence })
            }
            other => Err(unexpected(peer, &other)),
        }
    };
    let late = || ExchangeError::Timeout { peer: peer.clone(), timeout: within };
    timeout(within, exchange).await.unwrap_or_else(|_| Err(late()))
}

/// Checks whether a process listens at the peer's address.
pub(crate) async fn check_process<T: Transport>(
    transport: &T,
    peer: &Peer,
    within: Duration,
) -> Result<StreamResponse, ExchangeError> {
    let checked = transport.check_process(&destination(peer), within).await;
    checked.map(|()| StreamResponse::Connected).map_err(|error| open_failed(peer, &error))
}

pub(crate) fn unexpected(peer: &Peer, item: &StreamItem) -> ExchangeError {
    let what = match item {
        StreamItem::Ping { .. } => "ping",
        StreamItem::Ack { .. } => "ack",
        StreamItem::PushPull(_) => "state",
        StreamItem::User(_) => "user message",
        StreamItem::Request { .. } => "request",
        StreamItem::Response { .. } => "response",
        StreamItem::Error(_) => "error",
        StreamItem::Busy(_) => "busy message",
        _ => "message of an unknown kind",
    };
    ExchangeError::BadAnswer { peer: peer.clone(), message: format!("unexpected {what}") }
}
