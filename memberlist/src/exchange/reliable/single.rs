//! Sends a reliable message on a stream of its own, to Go nodes and to members of releases up to
//! 0.1.3.

use std::sync::atomic::Ordering::Relaxed;

use memberlist_protocol::Peer;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::wire::{Dialect, topics};
use tokio::time::Instant;

use super::state::{MessageForm, RETRY_HEADS_AFTER};
use super::{GO_ON, Head, MessageId};
use crate::exchange::call::{ACCEPTED, Call, Failure};
use crate::exchange::caller::Caller;
use crate::stream::channel::{Channel, WAIT};
use crate::stream::error::ChannelError;
use crate::stream::open::unexpected;
use crate::stream::refused::busy_delay;

/// Makes one attempt in the native format, and returns the status of the receipt.
///
/// If the member may have the message already, the payload waits until the member has checked the
/// identifier.
pub(super) async fn send_with_head(
    caller: &Caller<'_>,
    call: &Call,
    id: MessageId,
    may_be_delivered: bool,
) -> Result<u8, Failure> {
    let context = &caller.shared.context;
    let reliable = &caller.shared.reliable;
    let form = reliable.supported_form(&call.to.id);
    // The member has recently rejected a head.
    if let Some(MessageForm::WithoutHead { .. }) = form {
        return Err(Failure::Unsupported);
    }

    let peer = &call.peer();
    let failed = |error| Failure::of(error, topics::RELIABLE, peer);
    let mut channel =
        context.open(&**caller.transport, peer).await.map_err(Failure::Unreachable)?;
    // A member of unknown release may reject the head, and then needs the message without one.
    let waits = may_be_delivered || form.is_none();
    let head = Head { waits, id, from: context.own.clone(), to: call.to.id.clone() };
    let head = MessageFrames::request(topics::RELIABLE, head.encode());

    let mut status = GO_ON;
    if waits {
        channel.ask(head).await.map_err(failed)?;
        status = next_status(&mut channel, peer).await?;
    } else {
        channel.hold_back(head).map_err(failed)?;
    }

    // Any other answer to the head is the receipt already, so the payload is not needed.
    if status == GO_ON {
        let message = MessageFrames::user(Dialect::Native, call.payload.clone());
        channel.ask(message).await.map_err(failed)?;
        call.progress.is_sent.store(true, Relaxed);
        status = next_status(&mut channel, peer).await?;
    }
    reliable.remember(&call.to.id, MessageForm::WithHead);
    Ok(status)
}

async fn next_status(channel: &mut Channel, peer: &Peer) -> Result<u8, Failure> {
    loop {
        match channel.receive_answer().await {
            Ok(StreamItem::Response { status: WAIT, .. }) => {}
            Ok(StreamItem::Response { status, .. }) => return Ok(status),
            Ok(other) => return Err(Failure::Refused(unexpected(peer, &other))),
            Err(error) => return Err(Failure::of(error, topics::RELIABLE, peer)),
        }
    }
}

/// Makes one attempt without a head, and returns the status of the receipt.
///
/// The receiver can't deduplicate such a message, so every failure counts as a refusal unless the
/// peer is busy.
pub(super) async fn send_without_head(
    caller: &Caller<'_>,
    call: &Call,
    dialect: Dialect,
) -> Result<u8, Failure> {
    let context = &caller.shared.context;
    let reliable = &caller.shared.reliable;
    let peer = &call.peer();
    let failed = |error: ChannelError| {
        let error = error.into_exchange_error(peer.clone());
        busy_delay(&error).map_or(Failure::Refused(error), Failure::Busy)
    };

    let opening = context.open_with(&**caller.transport, peer, dialect, context.timeout, None);
    let mut channel = opening.await.map_err(Failure::Refused)?;
    channel.ask(MessageFrames::user(dialect, call.payload.clone())).await.map_err(failed)?;
    call.progress.is_sent.store(true, Relaxed);
    if dialect == Dialect::Hashicorp {
        channel.finish().await.map_err(failed)?;
    }

    // A slow receiver sends `WAIT` until its application has the message.
    loop {
        match channel.receive_answer().await {
            Ok(StreamItem::Response { status: ACCEPTED, .. }) => break,
            Ok(StreamItem::Response { status: WAIT, .. }) => {}
            Ok(other) => return Err(Failure::Refused(unexpected(peer, &other))),
            // Go's format has no receipts: the peer has read the message when it closes the stream.
            Err(ChannelError::Eof) if dialect == Dialect::Hashicorp => return Ok(ACCEPTED),
            Err(error) => return Err(failed(error)),
        }
    }

    // A stored time limit is not renewed. Otherwise a node that sends often would never try a head
    // again, and would miss an upgrade of the member.
    if !matches!(reliable.supported_form(&call.to.id), Some(MessageForm::WithoutHead { .. })) {
        let until = Instant::now() + RETRY_HEADS_AFTER;
        reliable.remember(&call.to.id, MessageForm::WithoutHead { until });
    }
    Ok(ACCEPTED)
}
