//! Sends packets that are too large for some paths.
//!
//! A path may lose large packets without an error, because its MTU is small, fragments are dropped, and no ICMP message
//! arrives. So this node checks whether large packets arrive. A moment after it has sent a large packet, it sends a
//! copy over a stream, and the receiver answers whether the packet had arrived. If the path carries large packets, it
//! is not checked again for ten minutes. If the path loses them, large packets are sent over streams only. Small
//! packets need no check.

pub(crate) mod paths;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::{ExchangeError, Peer, Shown};
use memberlist_transport::Transport;
use tokio::time::sleep;

use crate::exchange::large_packet::paths::Place;
use crate::log::macros::debug;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::{open, unexpected};

/// The topic of requests that contain a packet.
pub(crate) const TOPIC: u16 = 5;

/// Status of an answer: the packet had already arrived.
const ARRIVED: u8 = 0;
/// Status of an answer: the packet had not arrived, and was accepted from the stream.
const TAKEN: u8 = 1;

/// The time that a packet has to arrive before it is checked.
const CHECK_AFTER: Duration = Duration::from_millis(200);

/// Creates the answer to a request that contains a packet.
pub(crate) fn answer(was_taken: bool) -> MessageFrames {
    MessageFrames::response(if was_taken { TAKEN } else { ARRIVED }, Bytes::new())
}

/// Sends a large packet over a stream, instead of the packet or to check whether the packet arrived.
pub(crate) async fn send<T: Transport>(
    transport: Arc<T>,
    context: StreamContext,
    to: Peer,
    packet: Vec<u8>,
    place: Place,
) {
    let large = &context.large_packets;
    if place.is_check {
        sleep(CHECK_AFTER).await;
    }
    // The semaphore is never closed.
    let Ok(_turn) = large.streams.acquire().await else { return };
    if place.is_check && large.carries(to.addr.ip()) == Some(true) {
        return;
    }
    let mut body = transport.advertise_addr().port().to_be_bytes().to_vec();
    body.extend_from_slice(&packet);
    match exchange(&*transport, &context, &to, body.into()).await {
        Ok(ARRIVED) => large.note_arrival(to.addr.ip()),
        Ok(_) if place.is_check => large.note_loss(&to),
        Ok(_) => {}
        // Nodes of release 0.1.0 do not support this request.
        Err(ExchangeError::Refused { .. }) => large.note_arrival(to.addr.ip()),
        Err(error) => {
            debug!(error = %Shown(error), "could not check whether a large packet arrived")
        }
    }
}

async fn exchange<T: Transport>(
    transport: &T,
    context: &StreamContext,
    to: &Peer,
    body: Bytes,
) -> Result<u8, ExchangeError> {
    let mut channel = open(transport, context, to, Dialect::Native, context.timeout, None).await?;
    let failed = |error: ChannelError| error.into_exchange_error(to.clone());
    channel.ask(MessageFrames::request(TOPIC, body)).await.map_err(failed)?;
    match channel.receive().await.map_err(failed)? {
        StreamItem::Response { status, .. } => Ok(status),
        StreamItem::Error(message) => Err(ExchangeError::Refused { peer: to.clone(), message }),
        other => Err(unexpected(to, &other)),
    }
}
