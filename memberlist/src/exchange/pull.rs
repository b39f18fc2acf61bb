//! Pulls member state. A pull is a call on the member's [multiplexed stream](super::multiplex) if
//! there is one, or if pulls are frequent. Otherwise it gets its own stream.

use std::sync::Arc;

use bytes::Bytes;
use memberlist_protocol::wire::topics;
use memberlist_protocol::{Capability, ExchangeError, Peer};

use super::Shared;
use super::call::{ACCEPTED, Call, Failure, Response};
use super::multiplex::pool::CallStreams;
use super::multiplex::{PIECE_BYTES, Purpose};
use crate::dyn_transport::DynTransport;

/// Response status: the pull was rejected. A stream of its own would report the reason.
const REJECTED: u8 = 5;

pub(super) async fn ask(
    transport: &Arc<dyn DynTransport>,
    shared: &Arc<Shared>,
    streams: &CallStreams,
    peer: &Peer,
    body: Bytes,
) -> Result<Bytes, ExchangeError> {
    if let Some(member) = peer.name.as_ref().and_then(|name| shared.hub.member(name))
        && member.node.supports(Capability::MultiplexesPulls)
        && body.len() <= PIECE_BYTES
        && streams.suits_pull(&member.node)
    {
        let call = Call::new(member.node, body.clone());
        match streams.send(transport, shared, &call, Purpose::Pull).await {
            Ok(Response { status: ACCEPTED, body }) => return Ok(body),
            // A second attempt would only double the wait.
            Err(
                Failure::Unreachable(error)
                | Failure::Broken(error @ ExchangeError::Timeout { .. }),
            ) => {
                return Err(error);
            }
            // Pulls are safe to repeat, and their own streams have separate limits.
            Ok(_) | Err(_) => {}
        }
    }

    let mut channel = shared.context.open(&**transport, peer).await?;
    channel.request(peer, topics::MEMBER_STATE, body).await
}

/// Serves a pull on a multiplexed stream.
pub(super) async fn serve(shared: &Shared, peer: &Peer, body: Bytes) -> Response {
    let peer = peer.clone();
    let served =
        shared.commands.call(move |machine, now| machine.serve_member_state(&peer, &body, now));
    match served.await {
        Ok(Ok(body)) => Response { status: ACCEPTED, body },
        Ok(Err(_)) | Err(_) => Response { status: REJECTED, body: Bytes::new() },
    }
}
