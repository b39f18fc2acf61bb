//! The receiver of reliable messages.

use std::pin::pin;

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{StreamError, StreamItem};
use memberlist_protocol::{DropReason, Peer};
use tokio::time::timeout;

use super::delivered::Source;
use super::inbox::{Delivery, Inbox};
use super::{GO_ON, Head, MessageId, NO_ROOM};
use crate::delegate::UserMessage;
use crate::exchange::Shared;
use crate::exchange::call::{ACCEPTED, NO_APPLICATION, reject_wrong_node};
use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;

/// Runs `enqueue`, unless a copy of the message was delivered. Returns the status of the receipt.
pub(crate) async fn deliver<E>(
    shared: &Shared,
    peer: &Peer,
    id: MessageId,
    enqueue: impl Future<Output = Result<(), E>>,
) -> u8 {
    if shared.reliable.rejects(id) {
        return NO_ROOM;
    }

    let delivered = &shared.reliable.delivered;
    let mut is_first_copy = false;
    if let Some(delivery) = delivered.begin(id, Source::of(peer)) {
        // Only one copy runs this closure at a time. The other copies wait for its result.
        let queued = delivery.get_or_try_init(|| {
            is_first_copy = true;
            enqueue
        });
        if queued.await.is_err() {
            return NO_APPLICATION;
        }
    }

    if is_first_copy {
        delivered.finish(id, Source::of(peer));
    } else {
        shared.context.drops.repeated.add_one();
    }
    ACCEPTED
}

/// Receives and delivers the message of a head. Returns the reason if the message was rejected.
pub(crate) async fn serve(
    channel: &mut Channel,
    shared: &Shared,
    peer: &Peer,
    head: &[u8],
    inbox: &Inbox,
) -> Result<Option<DropReason>, ChannelError> {
    let head = Head::decode(head)?;
    if head.to != shared.context.own {
        return reject_wrong_node(channel).await;
    }
    // The sender has missed the receipt, and gets it again without sending the payload.
    if shared.reliable.is_delivered(head.id) {
        shared.context.drops.repeated.add_one();
        channel.respond(ACCEPTED, "").await?;
        return Ok(None);
    }

    if head.waits {
        channel.respond(GO_ON, "").await?;
    }
    let StreamItem::User(payload) = channel.receive().await? else {
        let error = StreamError::Malformed("no message follows the head of a reliable message");
        return Err(error.into());
    };

    let origin = peer.name.clone().unwrap_or(head.from);
    let message = UserMessage { payload, from: peer.addr, origin: Some(origin), reliable: true };
    let message = Delivery { message, _share: channel.take_share() };
    let delivering = deliver(shared, peer, head.id, inbox.send(message.into()));
    let status = channel.keep_peer_waiting(delivering, false).await?;
    // This form has no `NO_ROOM`. Its senders retry if the stream ends without a receipt.
    if status == Some(NO_ROOM) {
        return Ok(None);
    }
    // `status` is never `None`, since this wait does not end with the stream.
    channel.respond(status.unwrap_or(NO_APPLICATION), "").await?;
    Ok(None)
}

/// Delivers a message without a head, as Go nodes and nodes of release 0.1.0 send it.
pub(crate) async fn serve_without_head(
    channel: &mut Channel,
    shared: &Shared,
    peer: &Peer,
    payload: Bytes,
    inbox: &Inbox,
) -> Result<(), ChannelError> {
    let origin = peer.name.clone();
    let message = UserMessage { payload, from: peer.addr, origin, reliable: true };
    let message = Delivery { message, _share: channel.take_share() };
    let mut enqueue = pin!(inbox.send(message.into()));

    let queued = if channel.dialect() == Dialect::Native {
        channel.keep_peer_waiting(enqueue, false).await?
    } else if let Ok(queued) = timeout(shared.context.timeout / 3, &mut enqueue).await {
        Some(queued)
    } else {
        // Go's format has no `WAIT`, so the stream ends before the sender's timeout does. The
        // message keeps its slot until it is in the queue, or the application drops the queue.
        let (finished, _queued) = tokio::join!(channel.finish(), enqueue);
        return finished;
    };
    let Some(Ok(())) = queued else {
        return channel.send_error("this node's application no longer accepts messages").await;
    };

    // In Go's format, the end of the stream is the receipt.
    if channel.dialect() == Dialect::Native {
        channel.respond(ACCEPTED, "").await?;
    }
    Ok(())
}
