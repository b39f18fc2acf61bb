//! The confirmation of a leave.
//!
//! A leave message that was sent can still be lost: the shutdown may close its connection, or its receivers may leave
//! too. The remaining members would then declare this node dead. So the node pings members with its leave message, until
//! one that stays has answered.

use futures_util::stream::{FuturesUnordered, StreamExt};
use memberlist_protocol::Peer;
use memberlist_transport::Transport;

use super::Memberlist;
use crate::command::Command;

impl<T: Transport> Memberlist<T> {
    /// Waits until a member that stays has the leave message, for at most two probe timeouts.
    pub(super) async fn confirm_leave(&self) {
        for is_retry in [false, true] {
            let chosen =
                self.commands().call(move |machine, now| machine.leave_witnesses(is_retry, now));
            // After a shutdown, no member can be asked.
            let peers = chosen.await.unwrap_or_default();

            let mut pings: FuturesUnordered<_> =
                peers.into_iter().map(|peer| self.answers_and_stays(peer)).collect();
            while let Some(has_confirmed) = pings.next().await {
                if has_confirmed {
                    return;
                }
            }
        }
    }

    async fn answers_and_stays(&self, peer: Peer) -> bool {
        let Some(name) = peer.name.clone() else { return false };
        let round_trip = self.commands().ask(|reply| Command::Ping(peer, reply)).await;
        // A member that has left adds its own leave message to its ack.
        matches!(round_trip, Ok(Some(_))) && self.live_peer(&name).is_some()
    }
}
