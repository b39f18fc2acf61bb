//! Pulls member state. A pull is a call on the member's [multiplexed stream](super::multiplex) if
//! there is one, or if pulls are frequent.
//!
//! Large and slow pulls get their own stream, so that they and the application's calls don't delay
//! each other.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use memberlist_protocol::wire::topics;
use memberlist_protocol::{ExchangeError, Node, Peer};
use memberlist_transport::lock;
use tokio::time::{Instant, timeout};

use super::Shared;
use super::call::{ACCEPTED, Call, Response};
use super::multiplex::pool::CallStreams;
use super::multiplex::{PIECE_BYTES, Purpose};
use crate::dyn_transport::DynTransport;

/// Response status: repeat the pull on its own stream.
const REJECTED: u8 = 5;
/// A second pull from a member within this time opens a multiplexed stream. For rarer ones, its
/// keepalives would cost more than the dials.
const RECENT: Duration = Duration::from_secs(10);

/// Each pull's source, its end, and whether it suited a multiplexed stream.
#[derive(Default)]
pub(crate) struct RecentPulls(Mutex<Vec<(Peer, Instant, bool)>>);

impl RecentPulls {
    fn add(&self, peer: &Peer, is_suitable: bool) {
        lock(&self.0).push((peer.clone(), Instant::now(), is_suitable));
    }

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
    let Some(member) = member_to_call(shared, streams, peer, &body) else {
        return ask_on_own_stream(&**transport, shared, peer, body).await;
    };

    let call = Call::new(member, body.clone());
    let multiplexed = streams.send(transport, shared, &call, Purpose::Pull).map(|response| {
        response.ok().filter(|response| response.status == ACCEPTED).map(|response| response.body)
    });
    let multiplexed = multiplexed.shared();
    let prompt = timeout(shared.probe_timeout, multiplexed.clone()).await.ok().flatten();
    shared.recent_pulls.add(peer, prompt.is_some());

    // The stream may be dead although a dial would work, or the link may just be slow. Pulls are
    // safe to repeat, so take whichever response comes first.
    tokio::select! {
        biased;
        Some(response) = multiplexed.clone() => Ok(response),
        response = ask_on_own_stream(&**transport, shared, peer, body) => match response {
            Ok(response) => Ok(response),
            Err(error) => multiplexed.await.ok_or(error),
        },
    }
}

/// Returns the member if its pull should be multiplexed.
fn member_to_call(
    shared: &Shared,
    streams: &CallStreams,
    peer: &Peer,
    body: &[u8],
) -> Option<Arc<Node>> {
    let recent = shared.recent_pulls.count(peer)?;
    let member = shared.hub.member(peer.name.as_ref()?)?.node;
    let pays_off = recent > 0 || streams.is_answering(&member);
    (pays_off && body.len() <= PIECE_BYTES).then_some(member)
}

async fn ask_on_own_stream(
    transport: &dyn DynTransport,
    shared: &Shared,
    peer: &Peer,
    body: Bytes,
) -> Result<Bytes, ExchangeError> {
    let mut channel = shared.context.open(transport, peer).await?;
    let began = Instant::now();
    let response = channel.request(peer, topics::MEMBER_STATE, body).await;
    let is_small = response.as_ref().is_ok_and(|body| body.len() <= PIECE_BYTES);
    shared.recent_pulls.add(peer, is_small && began.elapsed() < shared.probe_timeout);
    response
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
