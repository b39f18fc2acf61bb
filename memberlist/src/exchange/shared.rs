//! The state that the handle and the tasks of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::{Destination, Source};

use crate::events::subscription::Hub;
use crate::exchange::idle::Watchers;
use crate::metrics::Meter;

/// The counters and the published view of a node. The node's tasks write them, and the handle reads them.
pub(crate) struct Shared {
    pub(crate) hub: Arc<Hub>,
    pub(crate) id: NodeId,
    pub(crate) health: AtomicU32,
    pub(crate) watchers: Arc<Watchers>,
}

impl Shared {
    pub(crate) fn new(id: NodeId, meter: Meter) -> Self {
        Self {
            hub: Arc::new(Hub::new(meter, Arc::default())),
            id,
            health: AtomicU32::new(0),
            watchers: Arc::default(),
        }
    }
}

/// Converts the source of a packet or stream into a peer.
///
/// Returns `None` if the transport has verified a name that no member can have. Without the name, the peer
/// would count as unverified, and could send messages in the name of any member.
pub(crate) fn peer_of(source: &Source) -> Option<Peer> {
    let name = source.authenticated_name.as_deref().map(NodeId::new).transpose().ok()?;
    Some(Peer { name, ..Peer::from(source.addr) })
}

/// Converts a peer into the destination of a packet or stream.
pub(crate) fn destination(peer: &Peer) -> Destination {
    Destination { addr: peer.addr, name: peer.name.as_ref().map(|name| name.to_eco_string()) }
}
