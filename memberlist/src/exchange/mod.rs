//! The exchanges over streams: one module for each kind, and the two matches that choose among them.
//!
//! An exchange of the protocol, such as a push/pull, has a stream and a task of its own. So neither a large state nor a
//! slow peer delays the node. Reliable messages are sent in the caller's task, and one stream can carry many of them in
//! turn. A stream of requests carries many at the same time.
//!
//! [`start`] runs the exchanges that the state machine requests. [`Server::answer`] serves those that peers start, within
//! the limits of [`accept`]. Three [`topics`] do not reach that match: `accept` takes idle and multiplexed streams, and
//! `stream::channel` handles challenges. `docs/ARCHITECTURE.md` shows how to add a kind.

pub(crate) mod accept;
pub(crate) mod app_state;
pub(crate) mod idle;
pub(crate) mod large_packet;
mod ping;
mod push_pull;
pub(crate) mod reliable;
pub(crate) mod request;
pub(crate) mod shared;
mod slots;
mod sync;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::stream::{SnapshotRecord, StreamError, StreamItem};
use memberlist_protocol::wire::topics;
use memberlist_protocol::{
    DropReason, ExchangeError, Peer, StreamQuestion, StreamRequest, StreamRequestKind,
    StreamResponse,
};
use memberlist_transport::{ReadWrite, Transport};

use self::reliable::inbox::Inbox;
use self::request::multiplex::server::RequestServer;
use self::shared::Shared;
use self::slots::{MessageSlots, Outcome};
use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;
use crate::stream::lanes::MAX_IDLE;
use crate::stream::refused::UNKNOWN_TOPIC;

/// How long a receiver waits for the next message. The sender gives up the stream earlier, so the two do not race.
/// Only a shortage of file descriptors ends the wait sooner.
const MAX_WAIT: Duration = MAX_IDLE.saturating_mul(2);

/// Runs an exchange that the state machine has requested. `records` is this node's state, for a push/pull.
pub(crate) async fn start(
    transport: &impl Transport,
    shared: &Shared,
    request: StreamRequest,
    records: Vec<SnapshotRecord>,
) -> Result<StreamResponse, ExchangeError> {
    let StreamRequest { to, dialect, kind, timeout, .. } = request;
    let context = &shared.context;
    match kind {
        StreamRequestKind::PushPull { join } => {
            push_pull::ask(transport, shared, &to, dialect, join, records).await
        }
        StreamRequestKind::Ping { sequence, timeout } => {
            ping::ask(transport, context, &to, dialect, sequence, timeout).await
        }
        StreamRequestKind::Dial => ping::check_process(transport, &to, timeout).await,
        StreamRequestKind::Sync { body } => sync::ask(transport, context, &to, dialect, body).await,
        StreamRequestKind::MemberState { body } => {
            let mut channel = context.open(transport, &to).await?;
            channel.request(&to, topics::MEMBER_STATE, body).await.map(StreamResponse::MemberState)
        }
        StreamRequestKind::UserState => app_state::exchange(transport, shared, &to).await,
        _ => Err(ExchangeError::Cancelled),
    }
}

/// Answers the streams that peers open.
pub(crate) struct Server {
    shared: Arc<Shared>,
    inbox: Inbox,
    slots: MessageSlots,
    requests: RequestServer,
}

impl Server {
    /// Creates a server for this number of streams with messages, and as many with requests.
    pub(crate) fn new(shared: Arc<Shared>, inbox: Inbox, max_streams: usize) -> Self {
        let requests = RequestServer::new(Arc::clone(&shared), max_streams);
        Self { shared, inbox, slots: MessageSlots::new(max_streams), requests }
    }

    /// Answers the first message of a stream. Returns the reason if the peer was rejected.
    ///
    /// The caller counts the reason. If the content was malformed, it also sends the error to the peer.
    async fn answer(
        &self,
        channel: &mut Channel<impl ReadWrite>,
        peer: &Peer,
        item: StreamItem,
    ) -> Result<Option<DropReason>, ChannelError> {
        let shared = &*self.shared;
        match StreamQuestion::read(item, &shared.context.sync_limits).map_err(|item| *item) {
            Ok(question) => push_pull::answer(channel, shared, peer, question).await?,
            Err(StreamItem::User(payload)) => {
                reliable::serve_without_head(channel, peer, payload, &self.inbox).await?
            }
            Err(StreamItem::Request { topic, body }) => match topic {
                topics::RELIABLE | topics::REQUEST => {
                    return self.serve_lane(channel, peer, topic, body).await;
                }
                topics::APP_STATE => return app_state::serve(channel, shared, peer, &body).await,
                topics::LARGE_PACKET => large_packet::serve(channel, shared, peer, body).await?,
                #[cfg(feature = "encryption")]
                topics::KEYS => {
                    crate::keys::exchange::requests::serve(
                        channel,
                        shared.keys.as_ref(),
                        peer,
                        &body,
                    )
                    .await?
                }
                #[cfg(feature = "encryption")]
                topics::KEY_STATUS => {
                    crate::keys::exchange::status::serve(channel, shared.keys.as_ref(), peer, &body)
                        .await?
                }
                #[cfg(feature = "encryption")]
                topics::KEY_HISTORY => {
                    crate::keys::exchange::history::serve(channel, shared.keys.as_ref(), &body)
                        .await?
                }
                _ => channel.send_error(&format!("{UNKNOWN_TOPIC}{topic}")).await?,
            },
            Err(_) => channel.send_error("a stream cannot begin with this message").await?,
        }
        Ok(None)
    }

    /// Receives the reliable messages and requests of one stream. Returns the reason if one of them was rejected.
    async fn serve_lane(
        &self,
        channel: &mut Channel<impl ReadWrite>,
        peer: &Peer,
        mut topic: u16,
        mut body: Bytes,
    ) -> Result<Option<DropReason>, ChannelError> {
        let shared = &*self.shared;
        while !shared.reliable.is_closed() {
            let may_keep = self.slots.allow_reuse();
            let outcome = match topic {
                topics::REQUEST => {
                    request::single::serve(channel, shared, peer, body, may_keep).await?
                }
                _ => reliable::serve(channel, shared, peer, body, may_keep, &self.inbox).await?,
            };
            if let Outcome::Ended(reason) = outcome {
                return Ok(reason);
            }
            (topic, body) = match channel.receive_next(MAX_WAIT).await {
                Ok(StreamItem::Request {
                    topic: topic @ (topics::RELIABLE | topics::REQUEST),
                    body,
                }) => (topic, body),
                Ok(_) => {
                    return Err(StreamError::Malformed("no head follows a reliable message").into());
                }
                Err(ChannelError::Eof | ChannelError::Stalled(_)) => break,
                Err(error) => return Err(error),
            };
        }
        Ok(None)
    }
}
