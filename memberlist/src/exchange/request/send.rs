//! The sender of requests.

use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::wire::{Dialect, WireFormat};
use memberlist_protocol::{ExchangeError, Member, Peer};
use memberlist_transport::Transport;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{
    ANSWERED, ANSWERED_AND_KEPT, DROPPED, EXPIRED, Head, MAX_HEAD_BYTES, NO_HANDLER, RequestError,
    TOPIC, WAIT, WRONG_NODE,
};
use crate::command::Command;
use crate::error::Closed;
use crate::handle::{Inner, Memberlist};
use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;
use crate::stream::lanes::Lane;
use crate::stream::memory::Share;
use crate::stream::open::{open, unexpected};

impl<T: Transport> Memberlist<T> {
    /// Sends a request to the application of a live member, and returns its answer.
    ///
    /// The member reads requests from the queue of [`Builder::requests`](crate::Builder::requests). The member may be
    /// this node. The request is delivered at most once. The payload has at most 20 MiB less 517 bytes.
    ///
    /// `timeout` covers the whole call. At most 32 requests and reliable messages to one member are on their way, and
    /// further calls wait. TCP and QUIC also end a stream after their own `stream_timeout`, 5 min by default.
    ///
    /// [The manual](crate::guide::applications#requests) has an example.
    ///
    /// # Errors
    /// [`RequestError`] lists the cases. Go nodes have no handler, and neither have some
    /// [older releases](crate::guide::upgrading).
    pub async fn request(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        self.check_open()?;
        let payload = payload.into();
        let limit = self.inner.context.limits.max_user_bytes.saturating_sub(MAX_HEAD_BYTES);
        if payload.len() > limit {
            return Err(RequestError::TooLarge { len: payload.len(), limit });
        }
        let member = self.member(name).filter(|member| member.state.is_live());
        let member = member.ok_or_else(|| RequestError::NotAMember(name.to_owned()))?;
        let mut is_sent = false;
        let asking = tokio::time::timeout(
            timeout,
            self.inner.request(&member, payload, timeout, &mut is_sent),
        );
        let result = tokio::select! {
            biased;
            () = self.inner.commands.closed() => return Err(Closed.into()),
            result = asking => result,
        };
        match result {
            Ok(Err(RequestError::NotDelivered(error))) => {
                self.inner.count_layer_error(Some(&error)).await;
                Err(RequestError::NotDelivered(error))
            }
            Ok(result) => result,
            Err(_) if is_sent => Err(RequestError::Timeout(timeout)),
            Err(_) => Err(RequestError::NotDelivered(ExchangeError::Timeout {
                peer: peer_of(&member),
                timeout,
            })),
        }
    }
}

impl<T: Transport> Inner<T> {
    /// Sets `is_sent` before the first byte of the request can leave this node.
    async fn request(
        &self,
        member: &Member,
        payload: Bytes,
        timeout: Duration,
        is_sent: &mut bool,
    ) -> Result<Bytes, RequestError> {
        let Self { context, transport, lanes, .. } = self;
        let began = Instant::now();
        let from = context.own.clone();
        if *member.id() == from {
            *is_sent = true;
            return context
                .handler
                .ask(from, payload, Share::default(), context.limits.max_user_bytes)
                .await;
        }
        let peer = peer_of(member);
        self.check_format(&peer).await?;
        let _turn = lanes.wait_for_turn(&peer).await;
        let mut lane = match lanes.take(&peer, transport.advertise_addr()) {
            Some(lane) => lane,
            None => {
                // The box keeps the memory of a handshake out of each request's future.
                let opening = Box::pin(open(
                    &**transport,
                    context,
                    &peer,
                    Dialect::Native,
                    context.timeout,
                    None,
                ));
                Lane::new(
                    opening.await.map_err(RequestError::NotDelivered)?,
                    transport.advertise_addr(),
                )
            }
        };
        let head = Head {
            reuses: transport.streams_need_connections(),
            timeout: timeout.saturating_sub(began.elapsed()),
            from,
            to: member.id().clone(),
        };
        *is_sent = true;
        let request = MessageFrames::request(TOPIC, head.encode(&payload));
        lane.channel.ask(request).await.map_err(|error| failure(&peer, error))?;
        let (answer, is_kept) = read_answer(&mut lane.channel, &peer, timeout).await?;
        if is_kept && head.reuses {
            // The answer belongs to the caller now. An idle stream must not hold its share of the memory limit.
            drop(lane.channel.take_share());
            lanes.keep(&peer, lane);
        }
        Ok(answer)
    }

    /// Checks that the member reads the native format. Go's format has no requests.
    async fn check_format(&self, peer: &Peer) -> Result<(), RequestError> {
        if self.context.format == WireFormat::Mixed
            && self.dialect_for(peer).await? != Dialect::Native
        {
            // A member shows its format in its acks, and may not have been probed yet.
            let (reply, rtt) = oneshot::channel();
            self.commands
                .send(Command::Ping { peer: peer.clone(), reply }.into())
                .await
                .map_err(|_| Closed)?;
            if rtt.await.map_err(|_| Closed)?.is_none() {
                let timeout = self.config.protocol.probe_timeout;
                return Err(RequestError::NotDelivered(ExchangeError::Timeout {
                    peer: peer.clone(),
                    timeout,
                }));
            }
        }
        match self.dialect_for(peer).await? {
            Dialect::Native => Ok(()),
            Dialect::Hashicorp => Err(RequestError::NoHandler),
        }
    }
}

fn peer_of(member: &Member) -> Peer {
    Peer::named(member.addr(), member.id().clone())
}

/// Returns the answer, and whether the receiver keeps the stream.
async fn read_answer<S>(
    channel: &mut Channel<S>,
    peer: &Peer,
    timeout: Duration,
) -> Result<(Bytes, bool), RequestError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        return match channel.receive().await.map_err(|error| failure(peer, error))? {
            StreamItem::Response { status: WAIT, .. } => continue,
            StreamItem::Response { status: ANSWERED, body } => Ok((body, false)),
            StreamItem::Response { status: ANSWERED_AND_KEPT, body } => Ok((body, true)),
            StreamItem::Response { status: NO_HANDLER, .. } => Err(RequestError::NoHandler),
            // Earlier releases name a topic that they do not know.
            StreamItem::Error(text) if text.ends_with(&format!("topic {TOPIC}")) => {
                Err(RequestError::NoHandler)
            }
            StreamItem::Error(text) => Err(failure(peer, ChannelError::Refused(text))),
            StreamItem::Response { status: DROPPED, .. } => Err(RequestError::Dropped),
            StreamItem::Response { status: EXPIRED, .. } => Err(RequestError::Timeout(timeout)),
            StreamItem::Response { status: WRONG_NODE, .. } => {
                let message = "another node has this address now".to_owned();
                Err(RequestError::NotDelivered(ExchangeError::Refused {
                    peer: peer.clone(),
                    message,
                }))
            }
            other => Err(RequestError::Interrupted(unexpected(peer, &other))),
        };
    }
}

fn failure(peer: &Peer, error: ChannelError) -> RequestError {
    match error {
        ChannelError::Busy(_) | ChannelError::Refused(_) => {
            RequestError::NotDelivered(error.into_exchange_error(peer.clone()))
        }
        _ => RequestError::Interrupted(error.into_exchange_error(peer.clone())),
    }
}
