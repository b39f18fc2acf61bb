//! Sends key requests to a member, and carries out the key requests of other members.

use bytes::Bytes;
use memberlist_protocol::keys::{Answering, Asking, KeyResult};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, RemoteState, StreamItem};
use memberlist_protocol::{ExchangeError, Peer, Shown};
use memberlist_security::{Fingerprint, SecretKey};
use memberlist_transport::{ReadWrite, Transport, lock};

use super::change::apply;
use super::local::LocalKeys;
use super::{HeldKey, KeyFailure, KeyRequest, TOPIC, spread};
use crate::command::Newcomer;
use crate::log::macros::{info, warn};
use crate::stream::challenge::random_nonce;
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;
use crate::stream::open::unexpected;
use crate::stream::refused::Refused;

/// Sends a key request to a member over an encrypted stream.
///
/// `key` is used instead of the primary key, as long as it is in the keyring.
pub(crate) async fn ask<T: Transport>(
    transport: &T,
    context: &StreamContext,
    peer: &Peer,
    key: Option<Fingerprint>,
    request: &KeyRequest,
) -> Result<Vec<HeldKey>, KeyFailure> {
    // Key requests are always encrypted, even if `encrypt_outgoing` is off.
    let key = key.or_else(|| context.layers.sealing.primary());
    let mut channel =
        context.open_with(transport, peer, Dialect::Native, context.timeout, key).await?;
    ask_over(&mut channel, peer, request).await
}

/// Sends a request over an open stream: see [`Asking`].
pub(crate) async fn ask_over(
    channel: &mut Channel<impl ReadWrite>,
    peer: &Peer,
    request: &KeyRequest,
) -> Result<Vec<HeldKey>, KeyFailure> {
    let bad = |_| KeyFailure::BadAnswer;
    let Some(to) = &peer.name else { return Err(ExchangeError::Cancelled.into()) };
    let greeting = random_nonce().map_err(|error| error.into_exchange_error(peer.clone()))?;
    let asking = Asking::new(greeting);
    let (status, body) = exchange(channel, peer, TOPIC, asking.greeting()).await?;
    let request = request.try_map(|key| Some(key.expose_bytes())).ok_or(KeyFailure::BadAnswer)?;
    let request = asking.request(status, &body, to, &request).map_err(bad)?;
    let (status, body) = exchange(channel, peer, TOPIC, request).await?;
    match asking.read_answer(status, &body).map_err(bad)? {
        KeyResult::Done(keys) => keys
            .iter()
            .map(HeldKey::from_reported)
            .collect::<Option<_>>()
            .ok_or(KeyFailure::BadAnswer),
        KeyResult::Refused(text) => Err(KeyFailure::Refused(text)),
        KeyResult::NotSaved(text) => Err(KeyFailure::NotSaved(text)),
    }
}

/// Returns whether a peer has rejected a request because its release lacks the topic.
pub(super) fn is_unknown_topic(failure: &KeyFailure, topic: u16) -> bool {
    matches!(failure, KeyFailure::Refused(text) if Refused::parse(text) == Refused::UnknownTopic(topic))
}

pub(crate) async fn exchange(
    channel: &mut Channel<impl ReadWrite>,
    peer: &Peer,
    topic: u16,
    body: Vec<u8>,
) -> Result<(u8, Bytes), KeyFailure> {
    let failed = |error: ChannelError| error.into_exchange_error(peer.clone());
    let message = MessageFrames::request(topic, body.into());
    channel.ask(message).await.map_err(failed)?;
    match channel.receive().await.map_err(failed)? {
        // Without encryption, any node could have sent the answer.
        StreamItem::Response { status, body } if channel.opened_with().is_some() => {
            Ok((status, body))
        }
        StreamItem::Error(message) => Err(KeyFailure::Refused(message)),
        other => Err(unexpected(peer, &other).into()),
    }
}

/// Carries out a peer's key request, which must come over an encrypted stream.
pub(crate) async fn serve(
    channel: &mut Channel<impl ReadWrite>,
    keys: Option<&LocalKeys>,
    peer: &Peer,
    body: &[u8],
) -> Result<(), ChannelError> {
    let Some(keys) = keys.filter(|_| channel.opened_with().is_some()) else {
        let text = "key requests are accepted over encrypted streams only";
        return channel.send_error(text).await;
    };
    let Some(answering) = Answering::new(body, random_nonce()?) else {
        let text = "a key request must begin with a greeting";
        return channel.send_error(text).await;
    };
    let (status, body) = answering.challenge();
    channel.respond(status, body).await?;
    let StreamItem::Request { topic: TOPIC, body } = channel.receive().await? else {
        let text = "only a key request may follow the challenge";
        return channel.send_error(text).await;
    };
    let request = answering.read_request(&body, &keys.roster.own);
    let request =
        request.and_then(|request| request.try_map(|key| SecretKey::from_bytes(key).ok()));
    let done = match request {
        Some(request) => {
            let done = apply(keys, &request).await;
            if request != KeyRequest::List {
                note_change(keys, peer, &request, &done);
            }
            done
        }
        None => Err(KeyFailure::Refused(
            "the key request is unknown, or meant for another stream or member".to_owned(),
        )),
    };
    let result = match done {
        Ok(keys) => KeyResult::Done(keys.into_iter().map(HeldKey::to_reported).collect()),
        Err(KeyFailure::NotSaved(text)) => KeyResult::NotSaved(text),
        Err(KeyFailure::Refused(text)) => KeyResult::Refused(text),
        Err(other) => KeyResult::Refused(other.to_string()),
    };
    let (status, body) = answering.answer(&result);
    channel.respond(status, body).await
}

fn note_change(
    keys: &LocalKeys,
    peer: &Peer,
    request: &KeyRequest,
    done: &Result<Vec<HeldKey>, KeyFailure>,
) {
    let Some(more) = keys.log_limits.changed.allow() else { return };
    let done = done.as_ref().map(|_| ()).map_err(ToString::to_string);
    info!(peer = %Shown(peer), request = request.name(), ?done, more, "a member changed the keys of this node");
}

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
    if newer_primary(keys, newcomer.key).is_none() {
        return false;
    }
    let given = install_primary_key(transport, context, keys, &newcomer).await;
    if matches!(given, Err(KeyFailure::Exchange(ExchangeError::Cancelled))) {
        return false;
    }
    let Some(more) = keys.log_limits.given.allow() else { return given.is_ok() };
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
    spread::ask(transport, context, keys, peer, under, spread::summary(keys)).await?;

    let primary = newer_primary(keys, newcomer.key).ok_or(ExchangeError::Cancelled)?;
    let name = primary.fingerprint();
    let held = ask(transport, context, peer, under, &KeyRequest::Install(primary)).await?;

    let given = held.iter().find(|held| held.fingerprint == name && !held.primary);
    // No member removes a key with which another member encrypts. So the peer can encrypt with the key as long as this
    // node does.
    let wanted = newcomer.joins && keys.keyring.primary() == name;
    let Some(given) = given.filter(|_| wanted) else { return Ok(()) };
    let request = KeyRequest::Activate(name.to_bytes(), Some(given.revision));
    ask(transport, context, peer, Some(name), &request).await.map(drop)
}

/// Returns the primary key if it is newer than the given key of the keyring, and was sent over the network.
///
/// A key from the configuration may have to stay secret from nodes that have the old keys. And a member that missed a
/// rotation must not send its old key to others.
pub(crate) fn newer_primary(keys: &LocalKeys, than: Fingerprint) -> Option<SecretKey> {
    let held = keys.keyring.list();
    let primary = held.first().filter(|primary| primary.fingerprint != than)?;
    let other = held.iter().find(|held| held.fingerprint == than)?;
    let name = primary.fingerprint;
    let changes = lock(&keys.changes);
    let older = changes.successors.older_than(&name).filter(|_| !changes.history.is_removed(&name));
    let succeeds = older?.contains(&than);
    let newer = succeeds || other.retired;
    let mut all = keys.keyring.keys().into_iter();
    all.find(|key| key.fingerprint() == name).filter(|_| newer)
}

/// Returns whether a key was installed after the primary key, and has encrypted nothing here. A member that failed since
/// then still has the primary key.
pub(crate) fn was_never_activated(keys: &LocalKeys, key: Fingerprint) -> bool {
    let is_unused =
        keys.keyring.list().iter().any(|held| held.fingerprint == key && held.sealed == 0);
    is_unused && succeeds_primary(keys, key)
}

/// Returns whether a key has arrived over the network after the primary key.
pub(crate) fn succeeds_primary(keys: &LocalKeys, key: Fingerprint) -> bool {
    lock(&keys.changes).successors.succeeds(&key, &keys.keyring.primary())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use memberlist_security::Keyring;
    use tracing::span;

    use super::*;
    use crate::keys::local::KEY_LINES;

    /// Counts log lines.
    struct Count(Arc<AtomicU64>);

    impl tracing::Subscriber for Count {
        fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
            true
        }
        fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
            span::Id::from_u64(1)
        }
        fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
        fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
        fn event(&self, _: &tracing::Event<'_>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        fn enter(&self, _: &span::Id) {}
        fn exit(&self, _: &span::Id) {}
    }

    #[test]
    fn log_lines_about_key_changes_are_limited() {
        let (lines, peer) = (
            Arc::<AtomicU64>::default(),
            Peer::from(std::net::SocketAddr::from(([10, 0, 0, 1], 1))),
        );
        let key = SecretKey::generate(memberlist_security::KeySize::Bits128).unwrap();
        let request = KeyRequest::Install(key.clone());
        let keys = &LocalKeys::testing("a", &crate::Encryption::new(Keyring::new(key)));
        tracing::subscriber::with_default(Count(Arc::clone(&lines)), || {
            (0..1000).for_each(|_| note_change(keys, &peer, &request, &Ok(Vec::new())));
        });
        assert_eq!(lines.load(Ordering::Relaxed), KEY_LINES);
    }
}
