//! The sender of requests.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::wire::{Dialect, WireFormat, topics};
use memberlist_protocol::{ExchangeError, NodeId, NodeState, Peer};
use memberlist_transport::{ReadWrite, Transport};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    ANSWERED, ANSWERED_AND_KEPT, DROPPED, EXPIRED, Head, MAX_HEAD_BYTES, NO_HANDLER, RequestError,
    WRONG_NODE,
};
use crate::command::Command;
use crate::exchange::Shared;
use crate::stream::channel::{Channel, WAIT};
use crate::stream::error::ChannelError;
use crate::stream::lanes::Lanes;
use crate::stream::memory::Share;
use crate::stream::open::unexpected;
use crate::stream::refused::Refused;

/// How often a waiting request checks that its member is live. With a watch, each change of the view would wake all
/// requests.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// See [`Memberlist::request`](crate::Memberlist::request).
pub(crate) async fn send<T: Transport>(
    transport: &T,
    shared: &Shared,
    lanes: &Lanes<T::Stream>,
    name: &str,
    payload: Bytes,
    timeout: Duration,
) -> Result<Bytes, RequestError> {
    let Shared { context, hub, handler, .. } = shared;
    let limit = context.limits.max_user_bytes.saturating_sub(MAX_HEAD_BYTES);
    if payload.len() > limit {
        return Err(RequestError::TooLarge { len: payload.len(), limit });
    }
    let member = hub.member(name).filter(|member| member.state.is_live());
    let to = member.ok_or_else(|| RequestError::NotAMember(name.to_owned()))?.node;
    let peer = Peer::of(&to);
    let began = Instant::now();
    // This is set before the first byte of the request can leave this node.
    let is_sent = AtomicBool::new(false);
    let asking = async {
        let from = context.own.clone();
        if to.id == from {
            is_sent.store(true, Relaxed);
            return handler
                .ask(from, payload, Share::default(), context.limits.max_user_bytes)
                .await;
        }
        check_format(shared, &peer).await?;
        let _turn = lanes.wait_for_turn(&peer).await;
        let lane = lanes.take_or_open(transport, context, &peer, true).await;
        let mut lane = lane.map_err(RequestError::NotDelivered)?;
        let reuses = transport.streams_need_connections();
        let head = Head {
            reuses,
            timeout: timeout.saturating_sub(began.elapsed()),
            from,
            to: to.id.clone(),
        };
        is_sent.store(true, Relaxed);
        let request = MessageFrames::request(topics::REQUEST, head.encode(&payload));
        lane.channel.ask(request).await.map_err(|error| failure(&peer, error))?;
        let (answer, is_kept) = read_answer(&mut lane.channel, &peer, timeout).await?;
        if is_kept && reuses {
            // The answer belongs to the caller now. An idle stream must not hold its share of the memory limit.
            drop(lane.channel.take_share());
            lanes.keep(&peer, lane);
        }
        Ok(answer)
    };
    let answering = async {
        tokio::select! {
            biased;
            result = asking => result,
            error = loss_of_member(shared, &to.id, &peer, &is_sent) => Err(error),
        }
    };
    match tokio::time::timeout(timeout, answering).await {
        Ok(Err(RequestError::NotDelivered(error))) => {
            shared.count_layer_error(&error).await;
            Err(RequestError::NotDelivered(error))
        }
        Ok(result) => result,
        Err(_) if is_sent.load(Relaxed) => Err(RequestError::Timeout(timeout)),
        Err(_) => Err(RequestError::NotDelivered(ExchangeError::Timeout { peer, timeout })),
    }
}

/// Waits until the member can no longer answer, and returns the error for the caller.
///
/// A member that has left can still answer the requests that it has received.
async fn loss_of_member(
    shared: &Shared,
    name: &NodeId,
    peer: &Peer,
    is_sent: &AtomicBool,
) -> RequestError {
    loop {
        sleep(MEMBER_CHECK_INTERVAL).await;
        let state = shared.hub.member(name).map(|member| member.state);
        let error = |message: &str| ExchangeError::Io {
            peer: peer.clone(),
            message: message.to_owned(),
            refused: false,
        };
        match (state, is_sent.load(Relaxed)) {
            (Some(NodeState::Dead), true) => {
                return RequestError::Interrupted(error("the member was declared dead"));
            }
            (None | Some(NodeState::Dead | NodeState::Left), false) => {
                return RequestError::NotDelivered(error("the member has died or left"));
            }
            _ => {}
        }
    }
}

/// Checks that the member reads the native format. Go's format has no requests.
///
/// A member shows its format in its acks, and may not have been probed yet. This function pings it until it answers.
async fn check_format(shared: &Shared, peer: &Peer) -> Result<(), RequestError> {
    let is_mixed = shared.context.format == WireFormat::Mixed;
    while is_mixed && shared.dialect_for(peer).await? != Dialect::Native {
        let next_ping = Instant::now() + shared.probe_timeout;
        if shared.commands.ask(|reply| Command::Ping(peer.clone(), reply)).await?.is_some() {
            break;
        }
        sleep_until(next_ping).await;
    }
    match shared.dialect_for(peer).await? {
        Dialect::Native => Ok(()),
        Dialect::Hashicorp => Err(RequestError::NoHandler),
    }
}

/// Returns the answer, and whether the receiver keeps the stream.
async fn read_answer(
    channel: &mut Channel<impl ReadWrite>,
    peer: &Peer,
    timeout: Duration,
) -> Result<(Bytes, bool), RequestError> {
    loop {
        return match channel.receive_answer().await.map_err(|error| failure(peer, error))? {
            StreamItem::Response { status: WAIT, .. } => continue,
            StreamItem::Response { status: ANSWERED, body } => Ok((body, false)),
            StreamItem::Response { status: ANSWERED_AND_KEPT, body } => Ok((body, true)),
            StreamItem::Response { status: NO_HANDLER, .. } => Err(RequestError::NoHandler),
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
        ChannelError::Refused(text)
            if Refused::parse(&text) == Refused::UnknownTopic(topics::REQUEST) =>
        {
            RequestError::NoHandler
        }
        ChannelError::Busy(_) | ChannelError::Refused(_) => {
            RequestError::NotDelivered(error.into_exchange_error(peer.clone()))
        }
        _ => RequestError::Interrupted(error.into_exchange_error(peer.clone())),
    }
}
