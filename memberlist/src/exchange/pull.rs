//! Pulls member state. A pull is a call on the member's [multiplexed stream](super::multiplex) if
//! there is one, or if pulls are frequent.
//!
//! Large and slow pulls get their own stream, so that they and the application's calls don't delay
//! each other.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::topics;
use memberlist_protocol::{Capability, ExchangeError, Peer};
use memberlist_transport::lock;
use tokio::time::{Instant, timeout};

use super::Shared;
use super::call::{ACCEPTED, Call, Response};
use super::multiplex::pool::CallStreams;
use super::multiplex::{PIECE_BYTES, Purpose};
use crate::dyn_transport::DynTransport;

/// Response status: repeat the pull on its own stream.
const REJECTED: u8 = 5;
const RECENT: Duration = Duration::from_secs(10);
/// After this many recent pulls from a member, the next one opens a multiplexed stream. For fewer,
/// its keepalives would cost more than the dials.
const FREQUENT_PULLS: usize = 2;

/// Each pull's source, its end, and whether it suited a multiplexed stream.
#[derive(Default)]
pub(crate) struct RecentPulls(Mutex<Vec<(Peer, Instant, bool)>>);

impl RecentPulls {
    /// Returns the number of recent pulls, or `None` if any didn't suit a multiplexed stream.
    fn count(&self, peer: &Peer) -> Option<usize> {
        let mut pulls = lock(&self.0);
        pulls.retain(|(_, at, _)| at.elapsed() < RECENT);
        let from_peer = pulls.iter().filter(|(source, ..)| source == peer);
        from_peer.map(|(.., is_suitable)| is_suitable.then_some(1)).sum()
    }
}

pub(super) async fn ask(
    transport: &Arc<dyn DynTransport>,
    shared: &Arc<Shared>,
    streams: &CallStreams,
    peer: &Peer,
    body: Bytes,
) -> Result<Bytes, ExchangeError> {
    let note = |is_suitable| {
        lock(&shared.recent_pulls.0).push((peer.clone(), Instant::now(), is_suitable))
    };
    if let Some(recent) = shared.recent_pulls.count(peer)
        && let Some(member) = peer.name.as_ref().and_then(|name| shared.hub.member(name))
        && member.node.supports(Capability::MultiplexesPulls)
        && body.len() <= PIECE_BYTES
        && (recent >= FREQUENT_PULLS || streams.is_answering(&member.node))
    {
        let call = Call::new(member.node, body.clone());
        // The stream may be dead, although a dial would work. Pulls are safe to repeat.
        let attempt = streams.send(transport, shared, &call, Purpose::Pull);
        if let Ok(Ok(Response { status: ACCEPTED, body })) =
            timeout(shared.probe_timeout, attempt).await
        {
            note(true);
            return Ok(body);
        }
        note(false);
    }

    let mut channel = shared.context.open(&**transport, peer).await?;
    let began = Instant::now();
    let response = channel.request(peer, topics::MEMBER_STATE, body).await?;
    note(response.len() <= PIECE_BYTES && began.elapsed() < shared.probe_timeout);
    Ok(response)
}

/// Serves a pull on a multiplexed stream.
pub(super) async fn serve(shared: &Shared, peer: &Peer, body: Bytes) -> Response {
    let peer = peer.clone();
    let served =
        shared.commands.call(move |machine, now| machine.serve_member_state(&peer, &body, now));
    match served.await {
        Ok(Ok(body)) if body.len() <= PIECE_BYTES => Response { status: ACCEPTED, body },
        _ => Response { status: REJECTED, body: Bytes::new() },
    }
}
