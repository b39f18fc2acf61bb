//! The work of the node's task for keys.

use std::sync::Arc;
use std::time::Instant;

use memberlist_protocol::NodeState;
use memberlist_transport::Transport;
use tracing::Instrument;

use super::Driver;
use crate::command::{Command, Newcomer};
use crate::keys::roster::Roster;
use crate::layers::KnownMember;

impl<T: Transport> Driver<T> {
    fn roster(&self) -> Roster {
        Roster { shared: Arc::clone(&self.shared), commands: self.sender.clone() }
    }

    /// Starts the task that follows the keyring file and repairs key mismatches.
    pub(super) fn maintain_keys(&mut self) {
        if self.context.layers.sealing.has_keys() {
            let task = crate::keys::maintain(
                Arc::clone(&self.transport),
                self.context.clone(),
                self.roster(),
            );
            self.streams.spawn(task.in_current_span());
        }
    }

    pub(super) fn known_members(&self, now: Instant) -> Vec<KnownMember> {
        let timeout = self.machine.config().reconnect_timeout;
        let members = self.machine.members().map(|member| (member.node, member.state, true));
        let reaped = self.machine.tombstones().map(|tombstone| {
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

    /// Sends the primary key to a peer. A failed member is then joined at once, without waiting for a reconnect.
    pub(super) fn send_primary_key(&mut self, newcomer: Newcomer) {
        // If too many keys are being sent, this peer gets none now. Its next mismatch causes another attempt.
        let Ok(permit) = Arc::clone(&self.key_transfers).try_acquire_owned() else { return };
        let peer = newcomer.peer.clone();
        let state = peer.name.as_ref().and_then(|name| match self.machine.member(name) {
            Some(member) => Some(member.state),
            None => self.machine.tombstone(name).map(|tombstone| tombstone.state),
        });
        let transport = Arc::clone(&self.transport);
        let context = self.context.clone();
        let roster = self.roster();
        let task = async move {
            let _permit = permit;
            let is_sent = crate::keys::send_primary_key(&*transport, &context, newcomer).await;
            if is_sent && state == Some(NodeState::Dead) {
                roster.send(Command::CheckSeeds(vec![peer])).await;
            }
        };
        self.streams.spawn(task.in_current_span());
    }
}
