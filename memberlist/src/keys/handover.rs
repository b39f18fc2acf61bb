//! Sends the primary key to a peer that has only an older key.

use memberlist_protocol::wire::stream::RemoteState;
use memberlist_protocol::{ExchangeError, Peer, Shown};
use memberlist_security::Fingerprint;
use memberlist_transport::Transport;

use super::exchange::history;
use super::exchange::requests::ask;
use super::local::LocalKeys;
use super::{KeyFailure, KeyRequest};
use crate::command::Newcomer;
use crate::log::macros::{info, warn};
use crate::stream::context::StreamContext;

/// Returns the sender of a push/pull, if it has used another key than this node's primary key.
pub(crate) async fn newcomer(
    keys: &LocalKeys,
    used: Option<Fingerprint>,
    state: &RemoteState,
) -> Option<Newcomer> {
    let key = used.filter(|key| *key != keys.keyring.primary())?;
    let record = state.nodes.iter().find(|record| Some(&record.node.id) == state.from.as_ref())?;
    let transfer = keys.transfers.begin().await;
    Some(Newcomer {
        peer: Peer::of(&record.node),
        key,
        _transfer: Some(transfer),
        joins: state.join,
    })
}

/// Sends this node's primary key to a peer that uses an older key, so that the peer can decrypt the messages of the
/// others.
///
/// Such a peer has joined or returned during a rotation. If it joins, it is also asked to encrypt with the new key,
/// because the node that runs the rotation may not know the peer in time. Returns whether the key was sent.
pub(crate) async fn send_primary_key<T: Transport>(
    transport: &T,
    context: &StreamContext,
    keys: &LocalKeys,
    newcomer: Newcomer,
) -> bool {
    if keys.state().newer_primary(newcomer.key).is_none() {
        return false;
    }
    let given = install_primary_key(transport, context, keys, &newcomer).await;
    if matches!(given, Err(KeyFailure::Exchange(ExchangeError::Cancelled))) {
        return false;
    }
    let Some(more) = keys.transfer_log.allow() else { return given.is_ok() };
    let peer = Shown(&newcomer.peer);
    match &given {
        Ok(()) => info!(%peer, more, "sent the primary key to a member that used an older one"),
        Err(failure) => {
            warn!(%peer, failure = %Shown(failure), more, "could not send the primary key to a member");
        }
    }
    given.is_ok()
}

async fn install_primary_key<T: Transport>(
    transport: &T,
    context: &StreamContext,
    keys: &LocalKeys,
    newcomer: &Newcomer,
) -> Result<(), KeyFailure> {
    // An installation would undo a removal of the key that this node has missed.
    let peer = &newcomer.peer;
    let under = Some(newcomer.key);
    let own = keys.state().summary();
    history::ask(transport, context, keys, peer, under, own).await?;

    let primary = keys.state().newer_primary(newcomer.key).ok_or(ExchangeError::Cancelled)?;
    let name = primary.fingerprint();
    let held = ask(transport, context, peer, under, &KeyRequest::Install(primary)).await?;

    let given = held.iter().find(|held| held.fingerprint == name && !held.primary);
    // No member removes a key with which another member encrypts. So the peer can encrypt with the key as long as this
    // node does.
    let uses_join_key =
        held.iter().any(|held| held.primary && keys.state().is_join_key(&held.fingerprint));
    let wanted = (newcomer.joins || uses_join_key) && keys.keyring.primary() == name;
    let (Some(given), true) = (given, wanted) else { return Ok(()) };
    let request = KeyRequest::Activate(name.to_bytes(), Some(given.revision));
    ask(transport, context, peer, Some(name), &request).await.map(drop)
}
