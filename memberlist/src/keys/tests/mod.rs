//! Key requests, and attacks by a third party that has recorded some.

mod handover;
mod mismatches;
mod offers;
mod streams;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use memberlist_protocol::keys::{Asking, TOPIC};
use memberlist_protocol::wire::Dialect;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::{NodeId, Peer};
use memberlist_security::{
    FRAME_HEAD, Fingerprint, FramePlace, Keyring, KeyringFile, Label, Version, frame_nonce,
    seal_frame_at,
};
use memberlist_transport::memory::{MemoryNetwork, MemoryTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::exchange::{KeyClient, requests, status};
use super::local::LocalKeys;
use super::roster::Roster;
use super::state::Origin::{Network, Operator};
use super::*;
use crate::config::Encryption;
use crate::dyn_transport::DynTransport;
use crate::layers::{LayerError, Sealing};
use crate::stream::channel::Channel;
use crate::stream::context::StreamContext;
use crate::stream::error::ChannelError;

impl LocalKeys {
    pub(crate) fn testing(own: &str, encryption: &Encryption) -> Self {
        let own = own.parse().unwrap();
        let format = Default::default();
        let roster = Roster { own, format, hub: Arc::default(), commands: Default::default() };
        Self::new(encryption, roster, Duration::from_secs(1), rand::SeedableRng::seed_from_u64(0))
    }
}

fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32]).unwrap()
}

fn name(n: u8) -> Fingerprint {
    key(n).fingerprint()
}

/// The streams and the keys of a node without a driver.
#[derive(Clone)]
struct Side {
    context: StreamContext,
    keys: Arc<LocalKeys>,
}

fn side(name: &str, keys: &[u8]) -> Side {
    let mut keys = keys.iter().map(|n| key(*n));
    let encryption = Encryption::new(Keyring::with_keys(keys.next().unwrap(), keys).unwrap());
    let context = StreamContext::testing(name, Sealing::new(Some(&encryption), Version::V1));
    Side { context, keys: Arc::new(LocalKeys::testing(name, &encryption)) }
}

fn peer(name: &str) -> Peer {
    Peer::named("10.0.0.1:7946".parse().unwrap(), NodeId::new(name).unwrap())
}

fn unused_transport() -> MemoryTransport {
    MemoryNetwork::new(1).bind(peer("any").addr).unwrap()
}

fn holds(side: &Side, n: u8) -> bool {
    side.keys.keyring.contains(&key(n).fingerprint())
}

/// Makes a node send and accept plaintext, as it does while keys are being introduced.
fn use_plaintext(context: &StreamContext) {
    let sealing = context.layers.sealing.keys().unwrap();
    sealing.encrypt_outgoing.store(false, Ordering::Relaxed);
    sealing.verify_incoming.store(false, Ordering::Relaxed);
}

/// Answers one key request.
async fn answer(stream: DuplexStream, side: Side) {
    let mut channel = Channel::accepted(Box::new(stream), side.context);
    while let Ok(StreamItem::Request { topic: TOPIC, body }) = channel.receive().await {
        if requests::serve(&mut channel, &side.keys, &peer("asker"), &body).await.is_err() {
            return;
        }
    }
}

/// Copies one direction of a stream, and returns its bytes.
async fn pass(
    from: &mut (impl AsyncReadExt + Unpin),
    to: &mut (impl AsyncWriteExt + Unpin),
) -> Vec<u8> {
    let mut recorded = Vec::new();
    let mut buf = [0; 4096];
    while let Ok(len @ 1..) = from.read(&mut buf).await {
        recorded.extend_from_slice(&buf[..len]);
        if to.write_all(&buf[..len]).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
    recorded
}

/// Returns the two ends of a stream, and a future that connects them and returns the bytes of each
/// end.
fn tap() -> (DuplexStream, DuplexStream, impl Future<Output = [Vec<u8>; 2]>) {
    let (near, tap_near) = duplex(1 << 16);
    let (tap_far, far) = duplex(1 << 16);
    let (mut near_in, mut near_out) = tokio::io::split(tap_near);
    let (mut far_in, mut far_out) = tokio::io::split(tap_far);
    let recording = async move {
        tokio::join!(pass(&mut near_in, &mut far_out), pass(&mut far_in, &mut near_out)).into()
    };
    (near, far, recording)
}

/// Sends a key request and records the traffic. Returns the answer and the bytes of both sides.
async fn tapped(
    asker: &Side,
    answerer: &Side,
    as_whom: &str,
    request: &KeyRequest,
) -> (Result<Vec<HeldKey>, KeyFailure>, [Vec<u8>; 2]) {
    let (near, far, recording) = tap();
    tokio::spawn(answer(far, answerer.clone()));
    let asking = async {
        let mut channel =
            Channel::dialled(Box::new(near), asker.context.clone(), Dialect::Native, None);
        let answer = requests::ask_over(&mut channel, &peer(as_whom), request).await;
        drop(channel);
        answer
    };
    tokio::join!(asking, recording)
}

#[tokio::test]
async fn captured_requests_cannot_be_replayed() {
    let asker = side("asker", &[1]);
    let member = side("member", &[1]);
    let (done, [asked, _]) = tapped(&asker, &member, "member", &KeyRequest::Install(key(2))).await;
    assert_eq!(done.unwrap().len(), 2);
    let ring = &member.keys.keyring;
    ring.remove(&name(2)).unwrap();
    // The attacker replays the same bytes.
    let (mut near, far) = duplex(1 << 16);
    let answering = tokio::spawn(answer(far, member.clone()));
    near.write_all(&asked).await.unwrap();
    near.shutdown().await.unwrap();
    answering.await.unwrap();
    assert!(!holds(&member, 2));
}

#[tokio::test]
async fn captured_answers_cannot_be_replayed() {
    let asker = side("asker", &[1]);
    let member = side("member", &[1]);
    let (_, [_, answered]) = tapped(&asker, &member, "member", &KeyRequest::List).await;
    let (near, mut far) = duplex(1 << 16);
    far.write_all(&answered).await.unwrap();
    let mut channel =
        Channel::dialled(Box::new(near), asker.context.clone(), Dialect::Native, None);
    let answer = requests::ask_over(&mut channel, &peer("member"), &KeyRequest::List).await;
    assert!(answer.is_err(), "{answer:?}");
}

#[tokio::test]
async fn a_plaintext_answer_is_rejected_even_while_plaintext_is_accepted() {
    let asker = side("asker", &[1]);
    let member = side("member", &[1]);
    tapped(&asker, &member, "member", &KeyRequest::List).await.0.unwrap();

    use_plaintext(&asker.context);
    use_plaintext(&member.context);
    let (answer, _) = tapped(&asker, &member, "member", &KeyRequest::List).await;
    assert!(matches!(answer, Err(KeyFailure::Exchange(_))), "{answer:?}");
}

#[tokio::test]
async fn a_request_is_accepted_only_by_its_receiver() {
    let (asker, other) = (side("asker", &[1]), side("other", &[1]));
    let (refused, _) = tapped(&asker, &other, "member", &KeyRequest::Install(key(2))).await;
    assert!(matches!(refused, Err(KeyFailure::Refused(_))), "{refused:?}");
    assert!(!holds(&other, 2));
}

/// The exchange has begun before the removal.
#[tokio::test]
async fn a_removed_key_cannot_change_keys() {
    let (thief, member) = (side("thief", &[1]), side("member", &[2, 1]));
    let (near, far) = duplex(1 << 16);
    tokio::spawn(answer(far, member.clone()));
    let mut channel =
        Channel::dialled(Box::new(near), thief.context.clone(), Dialect::Native, Some(name(1)));
    let request = |body: Vec<u8>| MessageFrames::request(TOPIC, body.into());
    let asking = Asking::new([7; 16]);
    channel.send(request(asking.greeting())).await.unwrap();
    let StreamItem::Response { status, body } = channel.receive().await.unwrap() else {
        panic!("expected a challenge");
    };
    let held = &member.keys;
    held.apply(&KeyRequest::Remove(name(1).to_bytes(), None), Network).await.unwrap();
    let (to, new) = (NodeId::new("member").unwrap(), key(6));
    let install = keys::KeyRequest::Install(new.expose_bytes());
    let asked = asking.request(status, &body, &to, &install).unwrap();
    channel.send(request(asked)).await.unwrap();
    assert!(matches!(channel.receive().await, Err(ChannelError::Eof)));
    assert!(!holds(&member, 6));
}

/// The operator's removal leaves no record, so only the keyring shows that key 1 is gone.
#[tokio::test]
async fn a_history_that_arrives_after_the_removal_of_its_key_is_ignored() {
    let sender = side("sender", &[1, 3]);
    sender.keys.apply(&KeyRequest::Remove(name(3).to_bytes(), None), Network).await.unwrap();
    let history = sender.keys.state().summary();
    let member = side("member", &[2, 1, 3]);
    member.keys.apply(&KeyRequest::Remove(name(1).to_bytes(), None), Operator).await.unwrap();

    member.keys.merge(&history, name(1)).await;
    assert!(holds(&member, 3));
    member.keys.merge(&history, name(2)).await;
    assert!(!holds(&member, 3));
}

#[tokio::test]
async fn removing_a_missing_key_succeeds() {
    let member = side("member", &[1, 2]);
    let keys = &member.keys;
    let name = name(2);
    for request in [
        KeyRequest::Remove(name.to_bytes(), None),
        KeyRequest::Remove(name.to_bytes(), None),
        KeyRequest::Remove(name.to_bytes(), Some(0)),
        KeyRequest::Retire(name.to_bytes()),
    ] {
        assert_eq!(keys.apply(&request, Network).await.unwrap().len(), 1, "{request:?}");
    }
}

/// Otherwise a member could report a key as removed, and load it again at its next start.
#[tokio::test]
async fn listing_keys_waits_for_the_file() {
    let dir = std::env::temp_dir().join(format!("memberlist-listed-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let file = dir.join("keyring.json");
    let encryption = Encryption::from_file(&file, vec![key(2), key(1)]).unwrap();
    let keys = &LocalKeys::testing("member", &encryption);
    // Another task writes the file.
    let turn = Arc::clone(&keys.store.as_ref().unwrap().writing).lock_owned().await;
    let remove = KeyRequest::Remove(name(1).to_bytes(), None);
    let mut removing = Box::pin(keys.apply(&remove, Network));
    assert!((&mut removing).now_or_never().is_none());
    assert_eq!(keys.keyring.list().len(), 1);
    let mut listing = Box::pin(keys.apply(&KeyRequest::List, Network));
    assert!((&mut listing).now_or_never().is_none());
    drop(turn);
    let (removed, listed) = tokio::join!(removing, listing);
    assert_eq!((removed.unwrap().len(), listed.unwrap().len()), (1, 1));
    assert_eq!(KeyringFile::load(&file).unwrap().keys.len(), 1);
    std::fs::remove_dir_all(&dir).unwrap();
}

/// The name leaves no room for a temporary file's suffix, which stops even root from replacing it.
#[cfg(unix)]
#[tokio::test]
async fn a_change_counts_as_saved_if_an_unwritable_file_already_has_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("k".repeat(245));
    let publish = |keys: &[SecretKey]| {
        let staged = directory.path().join("staged");
        KeyringFile::save(&staged, keys).unwrap();
        std::fs::rename(staged, &file).unwrap();
    };
    publish(&[key(1)]);
    let keys = LocalKeys::testing("member", &Encryption::from_file(&file, vec![]).unwrap());

    publish(&[key(1), key(2)]);
    keys.apply(&KeyRequest::Install(key(2)), Network).await.unwrap();
    let unsaved = keys.apply(&KeyRequest::Install(key(3)), Network).await;
    assert!(matches!(unsaved, Err(KeyFailure::NotSaved(_))), "{unsaved:?}");
}

/// The keyring of the stream's start has key 1 too, but the request has not used that key.
#[tokio::test]
async fn an_answer_under_another_removed_key_is_rejected() {
    let member = side("member", &[2, 1]);
    let (near, mut far) = duplex(1 << 16);
    let mut channel =
        Channel::dialled(Box::new(near), member.context.clone(), Dialect::Native, None);
    channel.send(MessageFrames::request(TOPIC, "question".into())).await.unwrap();
    let mut request = Vec::new();
    far.read_buf(&mut request).await.unwrap();
    member.keys.keyring.remove(&name(1)).unwrap();

    let mut frame = [&[0; FRAME_HEAD][..], b"M\x01\0\0\0\x08\0\0\0\0\x01\x16no"].concat();
    let place = FramePlace::Answer(frame_nonce(&request).unwrap());
    let thief = Keyring::new(key(1));
    let _ = seal_frame_at(&thief, None, Version::V1, &Label::none(), place, &mut frame, FRAME_HEAD)
        .unwrap();
    far.write_all(&frame).await.unwrap();
    let answer = channel.receive().await;
    assert!(matches!(answer, Err(ChannelError::Layer(LayerError::WrongKey))), "{answer:?}");
}

#[test]
fn futures_about_keys_can_be_spawned() {
    fn check<T: crate::Transport>(node: crate::Memberlist<T>, key: SecretKey) {
        fn spawnable(_: impl Future<Output = ()> + Send + 'static) {}
        let name = key.fingerprint();
        spawnable(async move {
            let Some(keys) = node.keys() else { return };
            let _ = keys.list().await;
            let _ = keys.install(key.clone()).await;
            let _ = keys.activate(name).await;
            let _ = keys.remove(name).await;
            let _ = keys.rotate().await;
            let _ = keys.give_up(&["a"]).await;
            let _ = keys.rotate_to(key).await;
        });
    }
    let _ = check::<MemoryTransport>;
}
