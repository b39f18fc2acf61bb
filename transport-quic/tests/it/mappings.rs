//! Peers that send from another address than they advertise, and extreme timeouts.

use std::time::Duration;

use memberlist_transport::Transport;
use tokio::io::AsyncWriteExt;

use crate::common::relay::Relay;
use crate::common::{
    TIMEOUT, bind, bind_hidden, bind_with, ca, exchange, exchange_at, to, until, within,
};

#[tokio::test]
async fn a_silent_advertised_address_is_replaced_by_the_peers_connection() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let mapped = bind_hidden(ca.tls("node").unwrap());
    exchange(&mapped, &node, b"hello").await;
    exchange(&node, &mapped, b"ping").await;
    assert_eq!(exchange(&mapped, &node, b"ack").await.addr, mapped.advertise_addr());
    node.open_stream(&to(&mapped), TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_claim_takes_an_address_only_when_its_owner_is_silent() {
    let ca = ca();
    let [node, owner] = [(); 2].map(|()| bind(ca.tls("node").unwrap()));
    let mapping = Relay::to(owner.advertise_addr()).await;
    let claimant =
        bind_with(ca.tls("node").unwrap(), |config| config.advertise_addr = Some(mapping.addr));
    exchange(&claimant, &node, b"hello").await;
    until("the owner is dialled", || node.stats().connections_dialled == 1).await;
    // No condition to wait for: the claim becomes old enough to count.
    tokio::time::sleep(Duration::from_millis(600)).await;
    exchange_at(&node, &owner, mapping.addr, b"for the owner").await;

    mapping.path.loss.store(100, std::sync::atomic::Ordering::Relaxed);
    exchange_at(&node, &claimant, mapping.addr, b"for its successor").await;
}

#[tokio::test]
async fn the_longest_timeouts_work() {
    let ca = ca();
    let [a, b] = [(); 2].map(|()| {
        bind_with(ca.tls("node").unwrap(), |config| {
            config.handshake_timeout = Duration::MAX;
            config.idle_timeout = Duration::MAX;
            config.unanswered_timeout = Duration::MAX;
            config.read_timeout = Duration::MAX;
            config.write_timeout = Duration::MAX;
            config.stream_timeout = Some(Duration::MAX);
        })
    });
    let relay = Relay::to(b.advertise_addr()).await;
    exchange_at(&a, &b, relay.addr, b"hello").await;
    exchange(&b, &a, b"answer").await;
    within("a stream", a.open_stream(&to(&b), Duration::MAX)).await.unwrap();
}

/// The peer may be a node whose join was rejected, because it advertises the address of a member.
#[tokio::test]
async fn a_connection_without_packets_claims_nothing() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let rejected = bind_hidden(ca.tls("node").unwrap());
    let mut stream = rejected.open_stream(&to(&node), TIMEOUT).await.unwrap();
    stream.write_all(b"join").await.unwrap();
    within("the stream", node.accept_stream()).await.unwrap();
    node.open_stream(&to(&rejected), Duration::from_secs(1)).await.unwrap_err();
}
