//! Brings back members that have missed a rotation.
//!
//! A node that cannot decrypt a member's packet, or whose stream a peer cannot decrypt, requests the peer's status under
//! each of its own keys. Under a common key, each side sends its primary key if that one is newer. This also works if
//! both sides of a partition have rotated.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use memberlist_protocol::{ExchangeError, Peer, Shown};
use memberlist_transport::Transport;
use tokio::time::sleep;

use super::newcomer::Newcomer;
use super::roster::Roster;
use super::{KeyFailure, status};
use crate::command::Command;
use crate::layers::Keys;
use crate::layers::mismatches::Mismatch;
use crate::log_macros::debug;
use crate::stream::context::StreamContext;

const CONCURRENCY: usize = 4;
/// The pause after each mismatch. It limits the work that forged packets can cause.
const SPACING: Duration = Duration::from_millis(500);

/// Handles mismatches until the future is dropped.
pub(super) async fn run<T: Transport>(
    transport: &T,
    context: &StreamContext,
    keys: &Keys,
    roster: &Roster,
) {
    let mismatches = stream::repeat(()).then(|()| keys.mismatches.next());
    let handle = |mismatch| async move {
        // After a rejection, only another key than the primary can help.
        let (peer, skipped) = match mismatch {
            Mismatch::Packet(addr) => {
                (roster.at(addr).await.map(|name| Peer::named(addr, name)), 0)
            }
            Mismatch::Rejected(peer) => (Some(peer), 1),
        };
        if let Some(peer) = peer.filter(|peer| keys.mismatches.remember(peer.addr)) {
            if roster.is_native(&peer).await {
                compare(transport, context, keys, roster, &peer, skipped).await;
            }
        }
        sleep(SPACING).await;
    };
    mismatches.for_each_concurrent(CONCURRENCY, handle).await;
}

async fn compare<T: Transport>(
    transport: &T,
    context: &StreamContext,
    keys: &Keys,
    roster: &Roster,
    peer: &Peer,
    skipped: usize,
) {
    for held in keys.keyring.list().into_iter().skip(skipped) {
        let key = held.fingerprint;
        let primary = keys.keyring.primary().to_bytes();
        let lacking = match status::ask(transport, context, peer, key, true).await {
            Ok(Some(status)) => {
                status.keys.iter().all(|key| key.id != primary).then_some(status.name)
            }
            // An earlier release sends its key only after a push/pull.
            Ok(None) if held.primary => {
                return roster.send(Command::CheckSeeds(vec![peer.clone()])).await;
            }
            Ok(None) => peer.name.clone(),
            Err(KeyFailure::Exchange(ExchangeError::Refused { .. })) => None,
            Err(failure) => {
                return debug!(failure = %Shown(failure), "could not compare keys with a member");
            }
        };
        if let Some(name) = lacking {
            let peer = Peer::named(peer.addr, name);
            roster
                .send(Command::SendPrimaryKey(Newcomer {
                    peer,
                    key,
                    keys_at_start: context.layers.sealing.begin_stream(),
                    joins: false,
                }))
                .await;
        }
    }
}
