//! The members that matter for key changes, including failed and reaped ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use memberlist_protocol::wire::Dialect;
use memberlist_protocol::{NodeId, NodeState, Peer};
use tokio::sync::{mpsc, oneshot};

use crate::command::Command;
use crate::exchange::shared::Shared;
use crate::layers::KnownMember;

/// Reads members from the node's task, without keeping the node alive. After a shutdown, there are none.
#[derive(Clone)]
pub(crate) struct Roster {
    pub(crate) shared: Arc<Shared>,
    pub(crate) commands: mpsc::WeakSender<Box<Command>>,
}

impl Roster {
    pub(crate) async fn send(&self, command: Command) {
        if let Some(commands) = self.commands.upgrade() {
            // An error means that the node is shut down.
            let _ = commands.send(command.into()).await;
        }
    }

    pub(super) async fn all(&self) -> Vec<KnownMember> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::KnownMembers { reply }).await;
        answer.await.unwrap_or_default()
    }

    pub(super) async fn reconnect_timeout(&self) -> Option<Duration> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Settings { reply }).await;
        answer.await.ok().map(|settings| settings.reconnect_timeout)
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
        let (reply, answer) = oneshot::channel();
        self.send(Command::Dialect { peer: peer.clone(), reply }).await;
        answer.await == Ok(Dialect::Native)
    }
}
