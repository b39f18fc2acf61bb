//! The sender of reliable messages.

use std::convert::Infallible;

use bytes::Bytes;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::wire::{Dialect, topics};
use memberlist_protocol::{ExchangeError, Peer};
use memberlist_transport::{Backoff, ReadWrite, Transport};
use tokio::time::{Instant, sleep};

use super::id::MessageId;
use super::state::{MessageForm, RETRY_HEADS_AFTER};
use super::{GO_ON, Head, KEPT, NO_APPLICATION, TAKEN, WRONG_NODE};
use crate::error::SendError;
use crate::exchange::Shared;
use crate::stream::channel::{Channel, WAIT};
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::lanes::{Lane, Lanes};
use crate::stream::open::unexpected;
use crate::stream::refused::{Refused, busy_delay};

/// The reason why a message with a head has no receipt.
enum Failure {
    /// The peer may have delivered the message, or is busy.
    Unconfirmed(ExchangeError),
    /// The peer does not support heads.
    HeadUnsupported,
    Refused(ExchangeError),
}

/// See [`Memberlist::send_reliable`](crate::Memberlist::send_reliable).
pub(crate) async fn send_reliable<T: Transport>(
    transport: &T,
    shared: &Shared,
    lanes: &Lanes<T::Stream>,
    to: Peer,
    id: Option<MessageId>,
    payload: Bytes,
) -> Result<(), SendError> {
    let (len, limit) = (payload.len(), shared.context.limits.max_user_bytes);
    if len > limit {
        return Err(SendError::TooLarge { len, limit });
    }
    let dialect = shared.dialect_for(&to).await?;
    let sending = async {
        let _turn = lanes.wait_for_turn(&to).await;
        let sent = send(transport, shared, lanes, &to, dialect, id, payload).await;
        if sent.as_ref().is_err_and(|error| !matches!(error, ExchangeError::Refused { .. })) {
            lanes.release(&to);
        }
        sent
    };
    let warning = async {
        sleep(shared.context.timeout).await;
        shared.reliable.report_delay(&to, shared.context.timeout);
        std::future::pending::<Infallible>().await
    };
    let sent = tokio::select! {
        biased;
        sent = sending => sent,
        never = warning => match never {},
    };
    if let Err(error) = &sent {
        shared.count_layer_error(error).await;
    }
    Ok(sent?)
}

/// Sends a message of the application and waits for its receipt.
///
/// If a stream breaks without a receipt, this retries for `stream_timeout`. It retries for as long as the peer is busy.
/// `id` is set if the application may have used the identifier before.
pub(super) async fn send<T: Transport>(
    transport: &T,
    shared: &Shared,
    lanes: &Lanes<T::Stream>,
    peer: &Peer,
    dialect: Dialect,
    id: Option<MessageId>,
    payload: Bytes,
) -> Result<(), ExchangeError> {
    let Shared { context, reliable, .. } = shared;
    let form = peer.name.as_ref().map(|name| (name, reliable.supported_form(name)));
    let (to, form) = match (dialect, form) {
        (Dialect::Hashicorp, _) | (_, None | Some((_, Some(MessageForm::WithoutHead { .. })))) => {
            return send_without_head(transport, context, peer, dialect, payload).await;
        }
        (Dialect::Native, Some((name, form))) => (name.clone(), form),
    };
    let waits = id.is_some() || form.is_none();
    let id = id.unwrap_or_else(|| reliable.new_id()).towards(&to);
    let reuses = transport.streams_need_connections();
    let mut head = Head { waits, reuses, id, from: context.own.clone(), to };
    let (mut give_up_at, mut backoff) = (None, Backoff::default());
    loop {
        // The cause of a failed attempt may have broken the other streams to this peer, too.
        let sent = match lanes.take_or_open(transport, context, peer, give_up_at.is_none()).await {
            Ok(lane) => send_with_head(lane, peer, &head, payload.clone()).await,
            Err(error) if give_up_at.is_none() => return Err(error),
            Err(error) => Err(Failure::Unconfirmed(error)),
        };
        let error = match sent {
            Ok(kept) => {
                if let Some(lane) = kept {
                    lanes.keep(peer, lane);
                }
                reliable.remember(&head.to, MessageForm::WithHead);
                return Ok(());
            }
            Err(Failure::HeadUnsupported) => {
                send_without_head(transport, context, peer, dialect, payload).await?;
                let until = Instant::now() + RETRY_HEADS_AFTER;
                reliable.remember(&head.to, MessageForm::WithoutHead { until });
                return Ok(());
            }
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Unconfirmed(error)) => error,
        };
        if let Some(delay) = busy_delay(&error) {
            // A busy peer is alive, so the time for retries starts again.
            sleep(delay.max(backoff.next_delay())).await;
            give_up_at = Some(Instant::now() + context.timeout);
        } else {
            let delay = backoff.next_delay();
            let give_up_at = *give_up_at.get_or_insert_with(|| Instant::now() + context.timeout);
            if Instant::now() + delay >= give_up_at {
                return Err(error);
            }
            sleep(delay).await;
        }
        // A message that was already delivered need not be sent again.
        head.waits = true;
    }
}

/// Makes one attempt. Returns the stream if the receiver keeps it.
async fn send_with_head<S: ReadWrite>(
    mut lane: Box<Lane<S>>,
    peer: &Peer,
    head: &Head,
    payload: Bytes,
) -> Result<Option<Box<Lane<S>>>, Failure> {
    let channel = &mut lane.channel;
    let failed = |error| failure(peer, error);
    let first = MessageFrames::request(topics::RELIABLE, head.encode());
    if !head.waits {
        channel.hold_back(first).map_err(failed)?;
    } else {
        channel.ask(first).await.map_err(failed)?;
        if receipt(channel, peer).await?.is_some() {
            return Ok(None);
        }
    }
    channel.ask(MessageFrames::user(Dialect::Native, payload)).await.map_err(failed)?;
    loop {
        if let Some(body) = receipt(channel, peer).await? {
            return Ok((head.reuses && body.starts_with(KEPT)).then_some(lane));
        }
    }
}

/// Reads the next answer of the receiver. Returns its body if the message was delivered.
async fn receipt(
    channel: &mut Channel<impl ReadWrite>,
    peer: &Peer,
) -> Result<Option<Bytes>, Failure> {
    let refused = |why: &str| {
        let (peer, message) = (peer.clone(), why.to_owned());
        Err(Failure::Refused(ExchangeError::Refused { peer, message }))
    };
    match channel.receive_answer().await.map_err(|error| failure(peer, error))? {
        StreamItem::Response { status: TAKEN, body } => Ok(Some(body)),
        StreamItem::Response { status: WAIT | GO_ON, .. } => Ok(None),
        StreamItem::Response { status: WRONG_NODE, .. } => {
            refused("another node has this address now")
        }
        StreamItem::Response { status: NO_APPLICATION, .. } => {
            refused("its application no longer accepts messages")
        }
        other => Err(Failure::Refused(unexpected(peer, &other))),
    }
}

fn failure(peer: &Peer, error: ChannelError) -> Failure {
    match error {
        ChannelError::Refused(text)
            if Refused::parse(&text) == Refused::UnknownTopic(topics::RELIABLE) =>
        {
            Failure::HeadUnsupported
        }
        // An earlier attempt may have been delivered, so the message must not be sent without its identifier.
        ChannelError::Refused(_) | ChannelError::Layer(_) | ChannelError::Content(_) => {
            Failure::Refused(error.into_exchange_error(peer.clone()))
        }
        _ => Failure::Unconfirmed(error.into_exchange_error(peer.clone())),
    }
}

/// Sends a message without a head, and repeats it only while the peer is busy.
async fn send_without_head<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    payload: Bytes,
) -> Result<(), ExchangeError> {
    let mut backoff = Backoff::default();
    loop {
        let sent = try_without_head(transport, context, peer, dialect, payload.clone()).await;
        match sent.as_ref().err().and_then(busy_delay) {
            Some(delay) => sleep(delay.max(backoff.next_delay())).await,
            None => return sent,
        }
    }
}

/// Makes one attempt. Go's format has no receipts: the peer has read the message when it closes the stream.
async fn try_without_head<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    payload: Bytes,
) -> Result<(), ExchangeError> {
    let mut channel = context.open_with(transport, peer, dialect, context.timeout, None).await?;
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    channel.ask(MessageFrames::user(dialect, payload)).await.map_err(failed)?;
    if dialect == Dialect::Hashicorp {
        channel.finish().await.map_err(failed)?;
    }
    loop {
        match channel.receive_answer().await {
            Ok(StreamItem::Response { status: TAKEN, .. }) => return Ok(()),
            Ok(StreamItem::Response { status: WAIT, .. }) => {}
            Ok(other) => return Err(unexpected(peer, &other)),
            Err(ChannelError::Eof) if dialect == Dialect::Hashicorp => return Ok(()),
            Err(error) => return Err(failed(error)),
        }
    }
}
