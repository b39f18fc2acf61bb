//! Brings back members that have missed a rotation.
//!
//! A node that cannot decrypt a member's packet, or whose stream a peer cannot decrypt, requests
//! the peer's status under each of its own keys. The peer offers its newer keys on these streams.
//! If the peer lacks this node's primary key, the newer key wins:
//!
//! - If this node's primary key is newer than a common key, the node sends it under that key.
//! - Otherwise, the node activates the peer's primary key, if it has received that key after its
//!   own.
//!
//! This also works if both sides of a partition have rotated.
//!
//! A restarted seed has no members, so it neither sends packets nor reacts to those that it cannot
//! decrypt. The seed checks of the other nodes therefore start a comparison too.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use memberlist_protocol::keys::KeyId;
use memberlist_protocol::{ExchangeError, Peer, Shown};
use memberlist_security::KeyInfo;
use tokio::time::sleep;

use super::exchange::{KeyClient, status};
use super::handover::send_primary_key;
use super::local::LocalKeys;
use super::mismatches::Mismatch;
use super::state::Origin;
use super::{KeyFailure, KeyRequest};
use crate::log::macros::{debug, info};

const CONCURRENCY: usize = 4;
/// A pause after each mismatch, which limits the work that forged packets can cause.
const SPACING: Duration = Duration::from_millis(500);

pub(super) async fn run(client: KeyClient<'_>) {
    let mismatches = stream::repeat(()).then(|()| client.keys.mismatches.next());
    let handle = |mismatch| async move {
        handle_mismatch(client, mismatch).await;
        sleep(SPACING).await;
    };
    mismatches.for_each_concurrent(CONCURRENCY, handle).await;
}

async fn handle_mismatch(client: KeyClient<'_>, mismatch: Mismatch) {
    let keys = client.keys;
    let is_certain = !matches!(mismatch, Mismatch::AbsentSeed(_));
    let mut candidates = keys.keyring.list();
    let peer = match mismatch {
        Mismatch::Packet(addr) => {
            // Anyone could have sent the packet, so only act on a known member's address.
            let Some(name) = keys.roster.at(addr).await else { return };
            Peer::named(addr, name)
        }
        Mismatch::Rejected(peer) => {
            // The peer already rejected our primary key, which is first in the list.
            candidates.remove(0);
            peer
        }
        Mismatch::AbsentSeed(peer) => {
            // Try only older keys, because the seed would report a newer one as a mismatch.
            candidates.retain(|held| keys.state().newer_primary(held.fingerprint).is_some());
            if candidates.is_empty() {
                return;
            }
            peer
        }
    };

    // An absent seed may just be down, so keep it out of `health` and `explain`.
    if is_certain {
        let is_new = keys.mismatches.remember(peer.addr);
        // Every packet from the peer reports the mismatch again, but one comparison is enough.
        if !is_new {
            return;
        }
    }

    if !keys.roster.may_be_native(&peer).await {
        return;
    }
    if compare(client, &peer, candidates, false).await {
        keys.roster.commands.check_seeds(vec![peer]).await;
    }
}

/// Compares keys with a peer that rejected our primary key. Returns whether a retry may succeed.
pub(crate) fn prepare_retry<'a>(client: KeyClient<'a>, peer: &'a Peer) -> BoxFuture<'a, bool> {
    let other_keys = client.keys.keyring.list().split_off(1);
    compare(client, peer, other_keys, true)
}

/// Requests the peer's status under each candidate key, and reconciles our keyrings. Returns
/// whether a failed join is now worth retrying. With `was_rejected`, that includes a peer that
/// already has our primary key.
fn compare<'a>(
    client: KeyClient<'a>,
    peer: &'a Peer,
    mut candidates: Vec<KeyInfo>,
    was_rejected: bool,
) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        let keys = client.keys;
        let former_keys = keys.state().traffic_keys();
        // The peer logs every request that it can't decrypt, so try the likeliest keys first: the
        // primary, then the join keys. Its first response lists the rest.
        let join_keys = keys.state().join_keys().to_vec();
        candidates.sort_by_key(|held| (!held.primary, !join_keys.contains(&held.fingerprint)));
        let mut peers_keys: Vec<KeyId> = Vec::new();

        for held in candidates {
            let key = held.fingerprint;
            let is_unlisted = !peers_keys.is_empty() && !peers_keys.contains(&key.to_bytes());
            let peer_lacks_key = is_unlisted && !join_keys.contains(&key);
            // Merging the peer's history may also have removed this key.
            if peer_lacks_key || !keys.keyring.contains(&key) {
                continue;
            }

            let answer = status::ask_with_key(client, peer, key).await;
            let primary = keys.keyring.primary().to_bytes();
            // The peer's name, if it has this key but may lack our primary key.
            let lacking = match answer {
                Ok(status) => {
                    peers_keys = status.keys.iter().map(|key| key.id).collect();
                    let is_lacking = !peers_keys.contains(&primary);
                    let is_peers_primary = status
                        .keys
                        .iter()
                        .any(|theirs| theirs.primary && theirs.id == key.to_bytes());
                    // If the peer encrypts with a newer key, we missed the activation.
                    if is_lacking && is_peers_primary {
                        let has_activated = activate_if_newer(keys, &held).await;
                        if has_activated {
                            // We now share a primary key with the peer, so a join can succeed.
                            keys.mismatches.resolve(|_| true);
                            return true;
                        }
                    }
                    is_lacking.then_some(status.name)
                }
                // The peer may lack this key, but have the next one.
                Err(KeyFailure::Exchange(ExchangeError::Refused { .. })) => None,
                Err(failure) => {
                    debug!(failure = %Shown(failure), "could not compare keys with a member");
                    break;
                }
            };

            // The primary key is only sent under an older key. If this one is newer, try the next.
            if let Some(name) = lacking {
                let peer = Peer::named(peer.addr, name);
                if send_primary_key(client, &peer, key).await {
                    return true;
                }
            }
        }
        // Another member may have sent the peer our primary key since it rejected us.
        let has_primary = peers_keys.contains(&keys.keyring.primary().to_bytes());
        (was_rejected && has_primary) || keys.state().traffic_keys() != former_keys
    })
}

/// Activates `held` if it is newer than our primary key. Returns whether it is now the primary.
async fn activate_if_newer(keys: &LocalKeys, held: &KeyInfo) -> bool {
    let key = held.fingerprint;
    let is_newer = keys.state().succeeds_primary(key);
    // Don't go back to a replaced key. It can look newer if a seed that missed a rotation offered
    // it after we got the current one.
    let is_replaced = |key| keys.state().grace_left(&key).is_some();
    let is_step_back = is_replaced(key) && !is_replaced(keys.keyring.primary());
    if !is_newer || is_step_back || keys.state().newer_primary(key).is_some() {
        return false;
    }

    let request = KeyRequest::Activate(key.to_bytes(), Some(held.revision));
    match keys.apply(&request, Origin::Network).await {
        Ok(_) => info!(%key, "activated a newer key, because a member lacks the primary key"),
        Err(failure) => debug!(%key, failure = %Shown(failure), "could not activate a newer key"),
    }
    keys.keyring.primary() == key
}
