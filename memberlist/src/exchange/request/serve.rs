//! The receiver of requests.

use bytes::Bytes;
use memberlist_protocol::{DropReason, Peer};
use memberlist_transport::ReadWrite;
use tokio::time::timeout;

use super::{
    ANSWERED, ANSWERED_AND_KEPT, DROPPED, EXPIRED, Head, NO_HANDLER, RequestError, WRONG_NODE,
};
use crate::exchange::{Outcome, Shared};
use crate::stream::channel::Channel;
use crate::stream::error::ChannelError;

/// Passes a request to the application, and sends its answer. Meanwhile, `WAIT` keeps the stream from timing out.
pub(crate) async fn serve(
    channel: &mut Channel<impl ReadWrite>,
    shared: &Shared,
    peer: &Peer,
    body: Bytes,
    may_keep: bool,
) -> Result<Outcome, ChannelError> {
    let (head, payload) = Head::decode(&body)?;
    drop(body);
    if head.to != shared.context.own {
        channel.respond(WRONG_NODE, "").await?;
        return Ok(Outcome::Ended(Some(DropReason::WrongNode)));
    }
    let origin = peer.name.clone().unwrap_or(head.from);
    let asking = shared.handler.ask(
        origin,
        payload,
        channel.take_share(),
        shared.context.limits.max_user_bytes,
    );
    // A sender that has given up must not keep a place among the inbound streams.
    let Some(result) = channel.keep_peer_waiting(timeout(head.timeout, asking), true).await? else {
        return Ok(Outcome::Ended(None));
    };
    let is_kept = head.reuses && may_keep && channel.reserve_descriptor();
    let (status, answer) = match result {
        Ok(Ok(answer)) if is_kept => (ANSWERED_AND_KEPT, answer),
        Ok(Ok(answer)) => (ANSWERED, answer),
        Ok(Err(RequestError::NoHandler)) => (NO_HANDLER, Bytes::new()),
        Ok(Err(_)) => (DROPPED, Bytes::new()),
        Err(_) => (EXPIRED, Bytes::new()),
    };
    channel.respond(status, answer).await?;
    Ok(if status == ANSWERED_AND_KEPT { Outcome::Kept } else { Outcome::Ended(None) })
}
