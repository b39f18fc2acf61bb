//! Exchanges the applications' states with a peer over one stream.
//!
//! [`memberlist_protocol::user_state`] has the messages and the rules.
//!
//! The state machine requests this stream at a `push_pull_interval` without a push/pull. It never stores the application's
//! state: the stream's task gets it from `Delegate::local_state`.

pub(crate) mod merged;

use std::io;

use bytes::Bytes;
use memberlist_protocol::user_state::{Question, Reply, Request};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamError, StreamItem};
use memberlist_protocol::{DropReason, ExchangeError, Peer, StreamResponse};
use memberlist_transport::Transport;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::{application_state, open, unexpected};

#[cfg(test)]
mod tests;

pub(crate) use memberlist_protocol::user_state::TOPIC;

/// The status of every response. Rejections are errors instead.
const DONE: u8 = 0;

/// Returns the state of this node's application.
fn own_state(context: &StreamContext) -> Result<Bytes, ChannelError> {
    let state = application_state(context, false)?;
    let (len, limit) = (state.len(), context.limits.max_user_bytes);
    if len > limit {
        // Without this check, the peer would read the whole state before it rejects the state.
        let text = format!("the state of this node's application has {len} bytes, over {limit}");
        return Err(io::Error::other(text).into());
    }
    Ok(state)
}

/// Exchanges the applications' states with a member. A node without a state opens no stream.
pub(crate) async fn exchange<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
) -> Result<StreamResponse, ExchangeError> {
    let state = own_state(context).map_err(|error| error.into_exchange_error(peer.clone()))?;
    if !state.is_empty() {
        let within = context.timeout;
        let mut channel = open(transport, context, peer, Dialect::Native, within, None).await?;
        ask(&mut channel, context, peer, state).await?;
    }
    Ok(StreamResponse::UserState)
}

async fn ask<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    state: Bytes,
) -> Result<(), ExchangeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    let bad = |message: &str| ExchangeError::BadAnswer {
        peer: peer.clone(),
        message: message.to_owned(),
    };
    // Merged states are remembered by name.
    let Some(to) = peer.name.clone() else { return Err(ExchangeError::Cancelled) };
    let merged = context.user_states.held(&to);
    let Some(request) = Request::new(context.own.clone(), to.clone(), state, merged) else {
        return Ok(());
    };
    channel.ask(MessageFrames::request(TOPIC, request.body())).await.map_err(failed)?;
    let answer = response(channel, peer).await?;
    let next = request.read_answer(&answer).map_err(|error| bad(&error.to_string()))?;
    if let Some(digest) = next.follows {
        let state = response(channel, peer).await?;
        if !digest.matches(&state) {
            return Err(bad("the application state does not match its digest"));
        }
        // If there is no room, the drop is counted, and the state arrives again.
        let _ = context.user_states.merge(&to, digest, state);
    }
    if let Some(state) = next.wanted {
        channel.ask(MessageFrames::request(TOPIC, state)).await.map_err(failed)?;
        if !response(channel, peer).await?.is_empty() {
            return Err(bad("unexpected data in the receipt for an application state"));
        }
    }
    Ok(())
}

async fn response<S>(channel: &mut Channel<S>, peer: &Peer) -> Result<Bytes, ExchangeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match channel.receive().await {
        Ok(StreamItem::Response { status: DONE, body }) => Ok(body),
        Ok(StreamItem::Error(message)) => {
            Err(ExchangeError::Refused { peer: peer.clone(), message })
        }
        Ok(other) => Err(unexpected(peer, &other)),
        Err(error) => Err(error.into_exchange_error(peer.clone())),
    }
}

/// Answers a request about application states, and receives the peer's state if it is needed.
///
/// Returns the reason if the peer was rejected. The caller handles malformed content.
pub(crate) async fn serve<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    body: &[u8],
) -> Result<Option<DropReason>, ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let question = Question::decode(body)?;
    if let Err((reason, text)) = question.check(&context.own, peer) {
        return channel.send_error(&text).await.map(|()| Some(reason));
    }
    let Some(_serving) = context.user_states.serving(context.max_user_states) else {
        let text = "too many exchanges of application states are in progress; retry later";
        return channel.send_error(text).await.map(|()| Some(DropReason::TooManyPushPulls));
    };
    let state = match own_state(context) {
        Ok(state) => state,
        Err(error) => {
            let sent = channel.send_error(&error.to_string()).await;
            return sent.and(Err(error));
        }
    };
    let states = &context.user_states;
    // The reply drops the state unless it is sent. So the state uses no memory while this node waits for the peer.
    let Reply { answer, state, wanted } = Reply::new(&question, state, states.held(&question.from));
    channel.send(MessageFrames::response(DONE, answer)).await?;
    if let Some(state) = state {
        channel.send(MessageFrames::response(DONE, state)).await?;
    }
    let Some(digest) = wanted else { return Ok(None) };
    let StreamItem::Request { topic: TOPIC, body: state } = channel.receive().await? else {
        let text = "unexpected message in an exchange of application states";
        return channel.send_error(text).await.map(|()| Some(DropReason::UnknownKind));
    };
    if !digest.matches(&state) {
        let text = "an application state does not match its digest";
        return Err(StreamError::Malformed(text).into());
    }
    if !states.merge(&question.from, digest, state) {
        let text = "too many application states are queued at this node";
        return channel.send_error(text).await.map(|()| None);
    }
    channel.send(MessageFrames::response(DONE, Bytes::new())).await.map(|()| None)
}
