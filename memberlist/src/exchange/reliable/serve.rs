//! The receiver of reliable messages.

use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamError, StreamItem};
use memberlist_protocol::{DropReason, Peer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::{self, error::SendError};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::delivered::Source;
use super::{GO_ON, Head, KEPT, NO_APPLICATION, TAKEN, TOPIC, WAIT, WRONG_NODE, answer};
use crate::delegate::UserMessage;
use crate::exchange::reliable::inbox::Delivery;
use crate::exchange::request;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::lanes::MAX_IDLE;

/// The queue of the application.
pub(crate) type Application = mpsc::Sender<Box<Delivery>>;

/// How long the receiver waits for the next message. The sender gives up the stream earlier, so the two do not race.
/// Only a shortage of file descriptors ends the wait sooner.
const MAX_WAIT: Duration = MAX_IDLE.saturating_mul(2);

/// Limits the streams with messages. They can wait for a slow application, so they do not use the protocol's streams.
pub(crate) struct MessageSlots {
    free: Semaphore,
    total: usize,
}

impl MessageSlots {
    pub(crate) fn new(total: usize) -> Self {
        let total = total.min(Semaphore::MAX_PERMITS);
        Self { free: Semaphore::new(total), total }
    }

    pub(crate) fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.free.try_acquire().ok()
    }

    pub(crate) fn used(&self) -> usize {
        self.total - self.free.available_permits()
    }

    /// Returns whether a stream may wait for another message. Half of the slots stay free for other senders.
    fn allow_reuse(&self) -> bool {
        self.used() <= self.total / 2
    }
}

/// The state of a stream after a message.
pub(crate) enum Outcome {
    Kept,
    /// The stream ends. A rejected message has a reason.
    Ended(Option<DropReason>),
}

/// Receives the messages and requests of a stream, which begins with `body` on that topic. Returns the reason if one of
/// them was rejected.
pub(crate) async fn serve<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    (mut topic, mut body): (u16, Bytes),
    application: &Application,
    slots: &MessageSlots,
) -> Result<Option<DropReason>, ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        if context.reliable.is_closed() {
            return Ok(None);
        }
        let outcome = match topic {
            request::TOPIC => {
                request::serve_one(channel, context, peer, body, slots.allow_reuse()).await?
            }
            _ => {
                let mut head = Head::decode(&body)?;
                head.reuses = head.reuses && slots.allow_reuse() && channel.reserve_descriptor();
                serve_one(channel, context, peer, head, application).await?
            }
        };
        if let Outcome::Ended(reason) = outcome {
            return Ok(reason);
        }
        (topic, body) = match channel.receive_next(MAX_WAIT).await {
            Ok(StreamItem::Request { topic: topic @ (TOPIC | request::TOPIC), body }) => {
                (topic, body)
            }
            Ok(_) => {
                return Err(StreamError::Malformed("no head follows a reliable message").into());
            }
            Err(ChannelError::Eof | ChannelError::Stalled(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
    }
}

/// Receives the message of a head, and delivers it unless it was delivered before.
async fn serve_one<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    head: Head,
    application: &Application,
) -> Result<Outcome, ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let reliable = &context.reliable;
    if head.to != context.own {
        channel.send(answer(WRONG_NODE)).await?;
        return Ok(Outcome::Ended(Some(DropReason::WrongNode)));
    }
    if reliable.delivered.contains(head.id) {
        context.drops.repeated.add_one();
        return channel.send(answer(TAKEN)).await.map(|()| Outcome::Ended(None));
    }
    if head.waits {
        channel.send(answer(GO_ON)).await?;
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
            application.send(message.into())
        });
        delivered.await?;
        match is_first {
            true => reliable.delivered.finish(head.id),
            false => context.drops.repeated.add_one(),
        }
        Ok(())
    };
    let receipt = if head.reuses { KEPT } else { &[] };
    match confirm(channel, context, delivering, receipt).await? {
        true if head.reuses => Ok(Outcome::Kept),
        true => Ok(Outcome::Ended(None)),
        false => channel.send(answer(NO_APPLICATION)).await.map(|()| Outcome::Ended(None)),
    }
}

/// Delivers a message without a head, as Go nodes and nodes of release 0.1.0 send it.
pub(crate) async fn deliver_without_head<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    payload: Bytes,
    application: &Application,
) -> Result<(), ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let origin = peer.name.clone();
    let message = UserMessage { payload, from: peer.addr, origin, reliable: true };
    let message = Delivery { message, _share: channel.take_share() };
    match confirm(channel, context, application.send(message.into()), &[]).await? {
        true => Ok(()),
        false => channel.send_error("this node's application no longer accepts messages").await,
    }
}

/// Sends the receipt when the application has the message. Until then, the sender gets requests to wait.
/// Returns whether there is an application.
async fn confirm<S, E>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    delivering: impl Future<Output = Result<(), E>>,
    receipt: &'static [u8],
) -> Result<bool, ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // In Go's format the end of the stream is the receipt.
    let receipts = channel.dialect() == Dialect::Native;
    let mut delivering = std::pin::pin!(delivering);
    loop {
        match timeout(context.timeout / 3, &mut delivering).await {
            Ok(Ok(())) if receipts => {
                let receipt = MessageFrames::response(TAKEN, Bytes::from_static(receipt));
                return channel.send(receipt).await.map(|()| true);
            }
            Ok(delivered) => return Ok(delivered.is_ok()),
            Err(_) if receipts => channel.send(answer(WAIT)).await?,
            Err(_) => {}
        }
    }
}
