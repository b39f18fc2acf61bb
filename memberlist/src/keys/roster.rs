//! The members that matter for key changes, including failed and reaped ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memberlist_protocol::wire::Dialect;
use memberlist_protocol::{Membership, NodeId, NodeState, Peer};

use super::expected::KnownMember;
use crate::command::Commands;
use crate::events::hub::Hub;

/// Reads members from the node's task, without keeping the node alive. After a shutdown, there are none.
pub(crate) struct Roster {
    pub(crate) own: NodeId,
    pub(crate) hub: Arc<Hub>,
    pub(crate) commands: Commands,
}

impl Roster {
    /// Returns all members, including reaped ones.
    pub(crate) async fn all(&self) -> Vec<KnownMember> {
        self.commands.call(|machine, now| known_members(machine, now)).await.unwrap_or_default()
    }

    pub(super) async fn reconnect_timeout(&self) -> Option<Duration> {
        self.commands.call(|machine, _| machine.config().reconnect_timeout).await.ok()
    }

    /// Returns the member at this address, unless it has left.
    pub(super) async fn at(&self, addr: SocketAddr) -> Option<NodeId> {
        let there = self
            .all()
            .await
            .into_iter()
            .filter(|known| known.addr == addr && known.state != NodeState::Left);
        there.max_by_key(|known| known.state.is_live()).map(|known| known.name)
    }

    pub(super) async fn is_native(&self, peer: &Peer) -> bool {
        let peer = peer.clone();
        self.commands.call(move |machine, _| machine.dialect_for(&peer)).await
            == Ok(Dialect::Native)
    }
}

fn known_members(machine: &Membership, now: Instant) -> Vec<KnownMember> {
    let timeout = machine.config().reconnect_timeout;
    let members = machine.members().map(|member| (member.node, member.state, true));
    let reaped = machine.tombstones().map(|tombstone| {
        let is_recent = now.saturating_duration_since(tombstone.since) <= timeout;
        (Arc::clone(&tombstone.node), tombstone.state, is_recent)
    });
    let all = members.chain(reaped).map(|(node, state, is_recent)| KnownMember {
        name: node.id.clone(),
        addr: node.addr,
        state,
        may_return: state == NodeState::Dead && is_recent,
    });
    all.collect()
}
