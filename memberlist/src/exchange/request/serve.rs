//! The receiver of requests.

use std::pin::pin;

use bytes::Bytes;
use memberlist_protocol::wire::stream::MessageFrames;
use memberlist_protocol::{DropReason, Peer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::{
    ANSWERED, ANSWERED_AND_KEPT, DROPPED, EXPIRED, Head, NO_HANDLER, RequestError, WAIT, WRONG_NODE,
};
use crate::exchange::reliable::Outcome;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;

/// Passes a request to the application, and sends its answer. Meanwhile, `WAIT` keeps the stream from timing out.
pub(crate) async fn serve_one<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    peer: &Peer,
    body: Bytes,
    allows_reuse: bool,
) -> Result<Outcome, ChannelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (head, payload) = Head::decode(&body)?;
    drop(body);
    if head.to != context.own {
        channel.send(MessageFrames::response(WRONG_NODE, Bytes::new())).await?;
        return Ok(Outcome::Ended(Some(DropReason::WrongNode)));
    }
    let origin = peer.name.clone().unwrap_or(head.from);
    let asking =
        context.handler.ask(origin, payload, channel.take_share(), context.limits.max_user_bytes);
    let result = {
        let mut asking = pin!(timeout(head.timeout, asking));
        loop {
            tokio::select! {
                biased;
                result = &mut asking => break result,
                // A sender that has given up must not keep a place among the inbound streams.
                () = channel.wait_for_close() => return Ok(Outcome::Ended(None)),
                () = sleep(context.timeout / 3) => {}
            }
            channel.send(MessageFrames::response(WAIT, Bytes::new())).await?;
        }
    };
    let is_kept = head.reuses && allows_reuse && channel.reserve_descriptor();
    let (status, answer) = match result {
        Ok(Ok(answer)) if is_kept => (ANSWERED_AND_KEPT, answer),
        Ok(Ok(answer)) => (ANSWERED, answer),
        Ok(Err(RequestError::NoHandler)) => (NO_HANDLER, Bytes::new()),
        Ok(Err(_)) => (DROPPED, Bytes::new()),
        Err(_) => (EXPIRED, Bytes::new()),
    };
    channel.send(MessageFrames::response(status, answer)).await?;
    Ok(if status == ANSWERED_AND_KEPT { Outcome::Kept } else { Outcome::Ended(None) })
}
