//! The limits on recorded key mismatches, which any host can cause, and what a recovery activates.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::advance;

use super::*;
use crate::keys::mismatches::{Mismatch, Mismatches};
use crate::keys::recovery::prepare_retry;

fn addr(host: u8) -> SocketAddr {
    ([10, 0, 0, host], 7946).into()
}

#[test]
fn the_queue_of_mismatches_is_limited() {
    let mismatches = Mismatches::default();
    for host in 0..100 {
        mismatches.push(Mismatch::Packet(addr(host)));
    }
    assert_eq!(std::iter::from_fn(|| mismatches.next().now_or_never()).count(), 16);
}

#[tokio::test(start_paused = true)]
async fn mismatches_with_many_peers_are_limited_and_the_first_ones_last() {
    let mismatches = Mismatches::default();
    for host in 0..100 {
        mismatches.remember(addr(host));
    }
    let lasting = mismatches.lasting();
    assert_eq!(lasting.len(), 16);
    assert!(lasting.contains(&addr(0)), "{lasting:?}");
}

#[tokio::test(start_paused = true)]
async fn a_mismatch_that_recurs_much_later_gets_new_time_for_its_recovery() {
    for (seconds, is_lasting) in [(60, true), (600, false)] {
        let mismatches = Mismatches::new(Duration::from_secs(5));
        mismatches.remember(addr(1));
        advance(Duration::from_secs(seconds)).await;
        mismatches.remember(addr(1));
        assert_eq!(mismatches.lasting().contains(&addr(1)), is_lasting, "after {seconds} s");
    }
}

/// Lets the seed respond to one request under key 1, and returns whether the member would retry.
async fn compare_keys(member: &Side, seed: &Side) -> bool {
    let network = MemoryNetwork::new(1);
    let [far, near] = [1, 2].map(|host| network.bind(addr(host)).unwrap());
    let serving = async {
        let (stream, _) = far.accept_stream().await.unwrap();
        let mut channel = Channel::accepted(Box::new(stream), seed.context.clone());
        let Ok(StreamItem::Request { body, .. }) = channel.receive_fresh().await else {
            panic!("expected a request");
        };
        status::serve(&mut channel, &seed.keys, name(1), &peer("member"), &body).await.unwrap();
    };
    let client = KeyClient { transport: &near, context: &member.context, keys: &member.keys };
    let to = peer("seed");
    tokio::join!(serving, prepare_retry(client, &to)).1
}

/// A seed that has missed a rotation may offer its replaced key, which then looks like a newer one.
#[tokio::test(start_paused = true)]
async fn a_recovery_does_not_return_to_a_key_in_its_grace_period() {
    for (is_replaced, primary) in [(false, 1), (true, 2)] {
        let seed = side("seed", &[1]);
        let member = side("member", &[2]);
        member.keys.apply(&KeyRequest::Install(key(1)), Network).await.unwrap();
        if is_replaced {
            member.keys.state().begin_grace(name(1), Duration::from_secs(3600));
        }

        compare_keys(&member, &seed).await;
        assert_eq!(member.keys.keyring.primary(), name(primary), "replaced: {is_replaced}");
    }
}

/// When a cluster starts, another joiner may bring the seed up to date just after our rejection.
#[tokio::test(start_paused = true)]
async fn a_rejected_join_is_retried_if_the_seed_has_received_the_primary_key_meanwhile() {
    for (seeds_keys, may_retry) in [(&[2, 1][..], true), (&[1], false)] {
        let seed = side("seed", seeds_keys);
        let member = side("member", &[2, 1]);
        assert_eq!(compare_keys(&member, &seed).await, may_retry);
    }
}
