//! The receiver of reliable messages.

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{StreamError, StreamItem};
use memberlist_protocol::{DropReason, Peer};
use memberlist_transport::ReadWrite;
use tokio::sync::mpsc::error::SendError;

use super::delivered::Source;
use super::inbox::{Delivery, Inbox};
use super::{GO_ON, Head, KEPT, NO_APPLICATION, TAKEN, WRONG_NODE};
use crate::delegate::UserMessage;
use crate::exchange::{Outcome, Shared};
use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;

/// Receives the message of a head, and delivers it unless it was delivered before.
pub(crate) async fn serve(
    channel: &mut Channel<impl ReadWrite>,
    shared: &Shared,
    peer: &Peer,
    body: Bytes,
    may_keep: bool,
    inbox: &Inbox,
) -> Result<Outcome, ChannelError> {
    let Shared { context, reliable, .. } = shared;
    let mut head = Head::decode(&body)?;
    head.reuses = head.reuses && may_keep && channel.reserve_descriptor();
    if head.to != context.own {
        channel.respond(WRONG_NODE, "").await?;
        return Ok(Outcome::Ended(Some(DropReason::WrongNode)));
    }
    if reliable.delivered.contains(head.id) {
        context.drops.repeated.add_one();
        return channel.respond(TAKEN, "").await.map(|()| Outcome::Ended(None));
    }
    if head.waits {
        channel.respond(GO_ON, "").await?;
    }
    let StreamItem::User(payload) = channel.receive().await? else {
        return Err(
            StreamError::Malformed("no message follows the head of a reliable message").into()
        );
    };
    let origin = peer.name.clone().unwrap_or(head.from);
    let message = UserMessage { payload, from: peer.addr, origin: Some(origin), reliable: true };
    let message = Delivery { message, _share: channel.take_share() };
    let delivering = async {
        let Some(delivery) = reliable.delivered.begin(head.id, Source::of(peer)) else {
            context.drops.repeated.add_one();
            return Ok::<(), SendError<_>>(());
        };
        let mut is_first = false;
        let delivered = delivery.get_or_try_init(|| {
            is_first = true;
            inbox.send(message.into())
        });
        delivered.await?;
        match is_first {
            true => reliable.delivered.finish(head.id),
            false => context.drops.repeated.add_one(),
        }
        Ok(())
    };
    let receipt = if head.reuses { KEPT } else { &[] };
    match confirm(channel, delivering, receipt).await? {
        true if head.reuses => Ok(Outcome::Kept),
        true => Ok(Outcome::Ended(None)),
        false => channel.respond(NO_APPLICATION, "").await.map(|()| Outcome::Ended(None)),
    }
}

/// Delivers a message without a head, as Go nodes and nodes of release 0.1.0 send it.
pub(crate) async fn serve_without_head(
    channel: &mut Channel<impl ReadWrite>,
    peer: &Peer,
    payload: Bytes,
    inbox: &Inbox,
) -> Result<(), ChannelError> {
    let origin = peer.name.clone();
    let message = UserMessage { payload, from: peer.addr, origin, reliable: true };
    let message = Delivery { message, _share: channel.take_share() };
    match confirm(channel, inbox.send(message.into()), &[]).await? {
        true => Ok(()),
        false => channel.send_error("this node's application no longer accepts messages").await,
    }
}

/// Sends the receipt when the application has the message. Returns whether there is an application.
async fn confirm<E>(
    channel: &mut Channel<impl ReadWrite>,
    delivering: impl Future<Output = Result<(), E>>,
    receipt: &'static [u8],
) -> Result<bool, ChannelError> {
    let is_delivered = matches!(channel.keep_peer_waiting(delivering, false).await?, Some(Ok(())));
    // In Go's format the end of the stream is the receipt.
    if is_delivered && channel.dialect() == Dialect::Native {
        channel.respond(TAKEN, receipt).await?;
    }
    Ok(is_delivered)
}
