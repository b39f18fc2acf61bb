//! Requests and serves the key status of a member.

use std::collections::BTreeSet;
use std::sync::Arc;

use memberlist_protocol::keys::status::{Question, Status, TOPIC};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamError};
use memberlist_protocol::{NodeId, Peer};
use memberlist_security::Fingerprint;
use memberlist_transport::{Transport, lock};
use tokio::io::{AsyncRead, AsyncWrite};

use super::newcomer::Newcomer;
use super::roster::Roster;
use super::serve::exchange;
use super::{HeldKey, KeyFailure};
use crate::command::Command;
use crate::layers::Keys;
use crate::log_macros::warn;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::exchange::{DONE, open};
use crate::stream::fault::StreamFault;

/// The status of the answer of a node with another name.
const WRONG_NODE: u8 = 1;

/// Requests the status of a peer under this key. Returns `None` if the peer has the key, but is of an earlier release.
pub(super) async fn ask<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    key: Fingerprint,
    lacks_key: bool,
) -> Result<Option<Status>, KeyFailure> {
    let lacks_key = lacks_key.then(|| (context.own.clone(), transport.advertise_addr()));
    let question = Question { to: peer.name.clone(), lacks_key };
    let mut channel =
        open(transport, context, peer, Dialect::Native, context.timeout, Some(key)).await?;
    match exchange(&mut channel, peer, TOPIC, question.encode()).await {
        Ok((DONE, body)) => Status::decode(&body).map(Some).ok_or(KeyFailure::BadAnswer),
        Ok(_) => Err(KeyFailure::Refused("another node has this address".to_owned())),
        Err(KeyFailure::Refused(_)) if channel.opened_with().is_some() => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns the status of this node.
pub(super) async fn own(keys: &Keys, roster: &Roster) -> Status {
    Status {
        name: roster.shared.id.clone(),
        is_saved: keys.file.is_some() && !keys.status().is_unsaved,
        keys: keys.keyring.list().into_iter().map(|key| HeldKey::from(key).to_reported()).collect(),
        failed: failed_members(keys, roster).await.into_iter().collect(),
    }
}

/// Returns the members that may return. During a rotation, the node stores them, so that a restart forgets none.
async fn failed_members(keys: &Keys, roster: &Roster) -> BTreeSet<NodeId> {
    let turn = Arc::clone(&keys.saving).lock_owned().await;
    let mut failed = lock(&keys.changes).successors.failed().clone();
    for known in roster.all().await {
        if known.may_return {
            failed.insert(known.name);
        } else {
            failed.remove(&known.name);
        }
    }
    let has_changed = lock(&keys.changes).successors.set_failed(&failed);
    if let Some(path) = keys.file.clone().filter(|_| has_changed) {
        let successors = lock(&keys.changes).successors.clone();
        let saving = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            successors.save(&path);
        });
        if let Err(error) = saving.await {
            warn!(%error, "could not store the failed members");
        }
    }
    failed
}

/// Answers a request, and starts a key transfer if the peer wants one.
pub(crate) async fn serve<S>(
    channel: &mut Channel<S>,
    context: &StreamContext,
    roster: Roster,
    peer: &Peer,
    body: &[u8],
) -> Result<(), StreamFault>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let Some((keys, key)) = context.layers.sealing.keys().zip(channel.opened_with()) else {
        return channel.send_error("key requests are accepted over encrypted streams only").await;
    };
    let question = Question::decode(body)
        .ok_or(StreamError::Malformed("invalid request for the key status"))?;
    if question.to.is_some_and(|to| to != context.own) {
        return channel.send(MessageFrames::response(WRONG_NODE, Vec::new().into())).await;
    }
    let sender = question
        .lacks_key
        .filter(|(name, _)| peer.name.as_ref().is_none_or(|verified| verified == name));
    if let Some((name, addr)) = sender {
        let peer = Peer::named(addr, name);
        let newcomer = Newcomer { peer, key, keys_at_start: channel.keys_at_start(), joins: false };
        roster.send(Command::SendPrimaryKey(newcomer)).await;
    }
    channel.send(MessageFrames::response(DONE, own(keys, &roster).await.encode().into())).await
}
