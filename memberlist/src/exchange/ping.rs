//! Pings over a stream.

use std::time::Duration;

use memberlist_protocol::message::{Ping, PingSource};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::{ExchangeError, NodeId, Peer, StreamResponse};
use tokio::time::timeout;

use crate::dyn_transport::DynTransport;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::unexpected;

pub(super) async fn ask(
    transport: &dyn DynTransport,
    context: &StreamContext,
    peer: &Peer,
    dialect: Dialect,
    sequence: u32,
    within: Duration,
) -> Result<StreamResponse, ExchangeError> {
    let addr = transport.advertise_addr();
    let exchange = async {
        let mut channel = context.open_with(transport, peer, dialect, within, None).await?;
        let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
        let node = peer.name.as_ref().map_or("", NodeId::as_str);
        let source = Some(PingSource { node: context.own.as_str(), addr });
        let native = context.format.announces_native();
        let ping = Ping { sequence, node, source, native };
        channel.ask(MessageFrames::ping(dialect, &ping)).await.map_err(failed)?;

        match channel.receive().await.map_err(failed)? {
            StreamItem::Ack { sequence: acked, .. } if acked == sequence => {
                if channel.announces_native() {
                    return Ok(StreamResponse::NativeAck { sequence });
                }
                Ok(StreamResponse::Ack { sequence })
            }
            other => Err(unexpected(peer, &other)),
        }
    };

    // Each step has its own timeout, but `within` must bound the whole ping.
    let late = || ExchangeError::Timeout { peer: peer.clone(), timeout: within };
    timeout(within, exchange).await.unwrap_or_else(|_| Err(late()))
}

#[cfg(test)]
mod tests {
    use memberlist_protocol::message::Ack;
    use memberlist_transport::memory::MemoryNetwork;

    use super::*;
    use crate::stream::channel::Channel;

    #[tokio::test(start_paused = true)]
    async fn an_ack_counts_only_with_the_sequence_number_of_its_ping() {
        let network = MemoryNetwork::new(1);
        let [a, b] = [1, 2].map(|host| network.bind(([10, 0, 0, host], 7946).into()).unwrap());
        let context = StreamContext::testing("a", Default::default());
        let peer = b.advertise_addr().into();

        for (sequence, is_accepted) in [(7, true), (8, false)] {
            let acking = async {
                let mut channel =
                    Channel::accepted(b.accept_stream().await.unwrap().0, context.clone());
                channel.receive().await.unwrap();
                let ack = Ack { sequence, payload: &[], native: false };
                channel.send(MessageFrames::ack(Dialect::Native, &ack)).await.unwrap();
            };
            let pinging = ask(&a, &context, &peer, Dialect::Native, 7, context.timeout);
            let (response, ()) = tokio::join!(pinging, acking);
            assert_eq!(response.is_ok(), is_accepted, "{response:?}");
        }
    }
}
