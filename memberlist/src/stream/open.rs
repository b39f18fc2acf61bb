//! Opens streams, reads responses, and converts between peers and transport addresses.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::{ExchangeError, NodeId, Peer};
use memberlist_transport::{Destination, HandshakeRejection, OpenError, Source};

use super::channel::Channel;
use super::context::StreamContext;
use super::error::ChannelError;
use crate::dyn_transport::DynTransport;
use crate::layers::KeyName;
use crate::log::macros::error;

/// Response status: success.
pub(crate) const DONE: u8 = 0;

impl StreamContext {
    /// Opens a stream in the native format.
    pub(crate) async fn open(
        &self,
        transport: &dyn DynTransport,
        peer: &Peer,
    ) -> Result<Channel, ExchangeError> {
        self.open_with(transport, peer, Dialect::Native, self.timeout, None).await
    }

    /// Opens a stream. `key` overrides the primary key.
    pub(crate) fn open_with<'a>(
        &'a self,
        transport: &'a dyn DynTransport,
        peer: &'a Peer,
        dialect: Dialect,
        within: Duration,
        key: Option<KeyName>,
    ) -> BoxFuture<'a, Result<Channel, ExchangeError>> {
        Box::pin(async move {
            let to = destination(peer);
            let opened = self.on_own_runtime(pin!(transport.open_stream(&to, within))).await;
            let stream = opened.map_err(|error| open_failed(peer, &error))?;
            let mut channel = Channel::dialled(stream, self.clone(), dialect, key);
            channel.dialled_at = Some(peer.addr);
            Ok(channel)
        })
    }
}

impl Channel {
    /// Sends a message and reads the response. An error reply becomes [`ChannelError::Refused`].
    pub(crate) async fn call(
        &mut self,
        message: MessageFrames,
    ) -> Result<StreamItem, ChannelError> {
        self.ask(message).await?;
        self.receive_answer().await
    }

    /// Reads the next response. An error reply becomes [`ChannelError::Refused`].
    pub(crate) async fn receive_answer(&mut self) -> Result<StreamItem, ChannelError> {
        match self.receive().await? {
            StreamItem::Error(text) => Err(ChannelError::Refused(text)),
            answer => Ok(answer),
        }
    }

    /// Sends a request and returns the response body. Any status but `DONE` is an error.
    pub(crate) async fn request(
        &mut self,
        peer: &Peer,
        topic: u16,
        body: Bytes,
    ) -> Result<Bytes, ExchangeError> {
        body_of(peer, self.call(MessageFrames::request(topic, body)).await)
    }

    pub(crate) async fn respond(
        &mut self,
        status: u8,
        body: impl Into<Bytes>,
    ) -> Result<(), ChannelError> {
        self.send(MessageFrames::response(status, body.into())).await
    }
}

pub(crate) fn body_of(
    peer: &Peer,
    answer: Result<StreamItem, ChannelError>,
) -> Result<Bytes, ExchangeError> {
    match answer.map_err(|error| error.into_exchange_error(peer.clone()))? {
        StreamItem::Response { status: DONE, body } => Ok(body),
        other => Err(unexpected(peer, &other)),
    }
}

/// Returns `None` if the transport verified a name that isn't a valid node name. Just dropping the
/// name would make the peer unverified, and so free to impersonate any member.
pub(crate) fn peer_of(source: &Source) -> Option<Peer> {
    let name = source.authenticated_name.as_deref().map(NodeId::new).transpose().ok()?;
    Some(Peer { name, ..Peer::from(source.addr) })
}

pub(crate) fn destination(peer: &Peer) -> Destination {
    Destination { addr: peer.addr, name: peer.name.as_ref().map(NodeId::to_eco_string) }
}

pub(crate) fn open_failed(peer: &Peer, error: &OpenError) -> ExchangeError {
    let peer = peer.clone();
    match error {
        OpenError::Timeout { timeout, .. } => ExchangeError::Timeout { peer, timeout: *timeout },
        OpenError::Closed => ExchangeError::Cancelled,
        OpenError::Io { source, .. } if HandshakeRejection::is_cause_of(source) => {
            ExchangeError::Denied { peer, message: source.to_string() }
        }
        OpenError::Io { source, .. } => {
            let refused = source.kind() == io::ErrorKind::ConnectionRefused;
            ExchangeError::Io { peer, message: source.to_string(), refused }
        }
        error => ExchangeError::Io { peer, message: error.to_string(), refused: false },
    }
}

/// Turns a panic in an exchange into an error, so that its caller still gets a result.
pub(crate) async fn fail_on_panic<R, E>(
    exchange: impl Future<Output = Result<R, E>>,
    into_error: impl FnOnce(ChannelError) -> E,
) -> Result<R, E> {
    AssertUnwindSafe(exchange).catch_unwind().await.unwrap_or_else(|_| {
        error!("an exchange over a stream panicked");
        Err(into_error(ChannelError::Panicked))
    })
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
