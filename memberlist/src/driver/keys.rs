//! The work of the node's task for keys.

use std::sync::Arc;

use futures_util::FutureExt;
use memberlist_protocol::{ExchangeError, NodeState, StreamResponse};
use tracing::Instrument;

use super::Driver;
use crate::command::PeerWithOtherKey;
use crate::keys::{self, mismatches::Mismatch};
use crate::stream::refused::Refused;

impl Driver {
    /// Starts the task that follows the keyring file, repairs key mismatches and spreads the history of the keys.
    pub(super) fn maintain_keys(&mut self) {
        if self.shared.keys.is_none() {
            return;
        }
        let transport = Arc::clone(&self.transport);
        let shared = Arc::clone(&self.shared);
        let task = async move {
            let Some(local) = &shared.keys else { return };
            keys::maintain(&*transport, &shared.context, local).await;
        };
        self.streams.spawn(task.boxed().in_current_span());
    }

    /// Starts a comparison of keys if no key of the peer has opened a stream of this node.
    pub(super) fn note_rejected_key(&self, response: &StreamResponse) {
        let StreamResponse::Failed(ExchangeError::Refused { message, peer }) = response else {
            return;
        };
        let Some(keys) = &self.shared.keys else { return };
        if Refused::parse(message) == Refused::WrongKey {
            keys.mismatches.push(Mismatch::Rejected(peer.clone()));
        }
    }

    /// Sends the primary key to a peer. A failed member is then joined at once, without waiting for a reconnect.
    pub(super) fn send_primary_key(&mut self, receiver: PeerWithOtherKey) {
        // If too many keys are being sent, this peer gets none now. Its next mismatch causes another attempt.
        let Ok(permit) = Arc::clone(&self.key_transfers).try_acquire_owned() else { return };

        let peer = receiver.peer.clone();
        let state = peer.name.as_ref().and_then(|name| match self.machine.member(name) {
            Some(member) => Some(member.state),
            None => self.machine.tombstone(name).map(|tombstone| tombstone.state),
        });
        let transport = Arc::clone(&self.transport);
        let shared = Arc::clone(&self.shared);
        let task = async move {
            let _permit = permit;
            let Some(local) = &shared.keys else { return };
            let is_sent =
                keys::send_primary_key(&*transport, &shared.context, local, receiver).await;
            if is_sent && state == Some(NodeState::Dead) {
                shared.commands.check_seeds(vec![peer]).await;
            }
        };
        self.streams.spawn(task.boxed().in_current_span());
    }
}
