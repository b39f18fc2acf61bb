//! Offers of keys that are replayed, malformed or outdated.

use memberlist_protocol::wire::stream::StreamError;
use memberlist_protocol::wire::topics::{KEY_OFFER, KEY_STATUS};

use super::*;
use crate::keys::fuzzing::{check_offer, sample_offer};
use crate::keys::state::offer::Offer;

type Taken = Result<(), ChannelError>;

pub(super) fn offer_of(numbers: &[u8]) -> Vec<u8> {
    let keys = numbers.iter().map(|number| key(*number)).collect();
    Offer { from: "seed".parse().unwrap(), keys, summary: Default::default() }.encode()
}

/// Takes an offer on a stream that this side has opened or accepted.
async fn take(side: &Side, stream: DuplexStream, opens: bool) -> Taken {
    let client =
        KeyClient { transport: &unused_transport(), context: &side.context, keys: &side.keys };
    if opens {
        let mut channel =
            Channel::dialled(Box::new(stream), side.context.clone(), Dialect::Native, None);
        let request = MessageFrames::request(KEY_STATUS, "".into());
        return client.call(&mut channel, request, true).await.map(drop);
    }

    let mut channel = Channel::accepted(Box::new(stream), side.context.clone());
    let StreamItem::Request { body, .. } = channel.receive_fresh().await? else { unreachable!() };
    client.take_offer(&mut channel, &body, false).await
}

/// The other side of [`take`].
async fn give(stream: DuplexStream, opens: bool, body: Vec<u8>) -> Taken {
    let context = side("seed", &[1]).context;
    let offer = MessageFrames::request(KEY_OFFER, body.into());
    if opens {
        return Channel::dialled(Box::new(stream), context, Dialect::Native, None)
            .call(offer)
            .await
            .map(drop);
    }

    let mut channel = Channel::accepted(Box::new(stream), context);
    channel.receive_fresh().await?;
    channel.call(offer).await?;
    channel.respond(0, "").await
}

/// Makes an offer under key 1. Returns the taker's result, and the bytes that it has received.
async fn offer_to(taker: &Side, taker_opens: bool, body: Vec<u8>) -> (Taken, Vec<u8>) {
    let (near, far, recording) = tap();
    let (taken, given, [_, received]) =
        tokio::join!(take(taker, near, taker_opens), give(far, !taker_opens, body), recording);
    assert_eq!(taken.is_ok(), given.is_ok(), "{taken:?}, {given:?}");
    (taken, received)
}

#[tokio::test]
async fn a_replayed_offer_installs_no_key() {
    for opens in [true, false] {
        let first = side("host", &[1]);
        let (taken, recording) = offer_to(&first, opens, offer_of(&[2])).await;
        assert!(taken.is_ok() && holds(&first, 2));

        let restarted = side("host", &[1]);
        let (near, mut far) = duplex(1 << 16);
        far.write_all(&recording).await.unwrap();
        let error = take(&restarted, near, opens).await.unwrap_err();
        assert!(matches!(error, ChannelError::Replayed | ChannelError::Layer(_)), "{error}");
        assert!(!holds(&restarted, 2));
    }
}

#[tokio::test]
async fn a_malformed_offer_installs_none_of_its_keys() {
    let valid = offer_of(&[2, 3]).to_vec();
    let truncated = (0..valid.len()).map(|len| valid[..len].to_vec());
    let mut odd_key = valid.clone();
    odd_key[valid.len() - 33] = 31;
    let no_text = [&valid[..], &[0xff]].concat();
    let too_many = offer_of(&Vec::from_iter(2..=66));

    for body in truncated.chain([odd_key, no_text, too_many]) {
        for opens in [true, false] {
            let host = side("host", &[1]);
            let (taken, _) = offer_to(&host, opens, body.clone()).await;
            assert!(matches!(taken, Err(ChannelError::Content(StreamError::Malformed(_)))));
            assert_eq!(host.keys.keyring.list().len(), 1);
        }
    }
}

#[tokio::test]
async fn an_offer_undoes_neither_a_removal_nor_a_retirement() {
    let host = side("host", &[1, 2, 3]);
    host.keys.apply(&KeyRequest::Remove(name(2).to_bytes(), None), Network).await.unwrap();
    host.keys.apply(&KeyRequest::Retire(name(3).to_bytes()), Network).await.unwrap();

    offer_to(&host, true, offer_of(&[2, 3, 4])).await.0.unwrap();
    let held = host.keys.keyring.list().into_iter().map(|held| (held.fingerprint, held.retired));
    assert_eq!(Vec::from_iter(held), [(name(1), false), (name(3), true), (name(4), false)]);
}

#[tokio::test]
async fn the_sender_learns_that_its_offer_does_not_fit_into_the_keyring() {
    let host = side("host", &Vec::from_iter(1..=64));
    let (near, far) = duplex(1 << 16);
    let (_, given) = tokio::join!(take(&host, near, false), give(far, true, offer_of(&[65])));
    assert!(
        matches!(&given, Err(ChannelError::Refused(text)) if text.contains("full")),
        "{given:?}"
    );
}

#[test]
fn the_sample_of_the_fuzz_target_is_valid() {
    assert!(check_offer(&sample_offer()));
}

#[tokio::test(start_paused = true)]
async fn no_offer_is_sent_after_the_removal_of_its_key() {
    let network = MemoryNetwork::new(1);
    let _receiver = network.bind(peer("member").addr).unwrap();
    let transport = network.bind("10.0.0.2:7946".parse().unwrap()).unwrap();
    let host = side("host", &[2, 1]);
    host.keys.apply(&KeyRequest::Remove(name(1).to_bytes(), None), Network).await.unwrap();

    let client = KeyClient { transport: &transport, context: &host.context, keys: &host.keys };
    let sent = client.offer(&peer("member"), name(1), vec![key(3)]).await;
    assert_eq!(sent, Err(memberlist_protocol::ExchangeError::Cancelled.into()));
}

#[tokio::test]
async fn a_host_that_declines_the_primary_key_does_not_catch_up() {
    let summary = side("seed", &[2, 1]).keys.state().summary();
    let offer = Offer { from: "seed".parse().unwrap(), keys: vec![key(2)], summary };
    let host = side("host", &[1]);
    offer_to(&host, false, offer.encode()).await.0.unwrap();
    assert!(host.keys.state().catches_up(&offer));

    host.keys.apply(&KeyRequest::Remove(name(2).to_bytes(), None), Network).await.unwrap();
    offer_to(&host, false, offer.encode()).await.0.unwrap();
    assert!(!host.keys.state().catches_up(&offer));
}
