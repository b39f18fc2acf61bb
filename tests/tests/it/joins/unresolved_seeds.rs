//! A cold start in which a DNS cache still reports that the seeds' names don't exist.

use std::time::Duration;

use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Config, NotReady};
use memberlist_tests::cluster::addr;
use memberlist_tests::{Cluster, MAX_WAIT, TestNode, until};
use tokio::time::{Instant, advance};

use super::seeds::NameServer;

const SECOND: Duration = Duration::from_secs(1);
const NAME: &str = "pods.example";

/// Starts node 0, and waits for its first attempts.
async fn start(cluster: &Cluster, server: &NameServer, seeds: &[&str]) -> TestNode {
    pace_paused_clock();
    let mut config = Config::lan("n0");
    config.dns.servers = vec![server.addr];
    config.seeds = seeds.iter().map(ToString::to_string).collect();
    let node = cluster.start_at(addr(0), Builder::new(config)).await;
    node.seed_results().await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_seeds_never_resolve_is_ready_after_35_seconds() {
    let server = NameServer::start().await;
    let began = Instant::now();
    let node = start(&Cluster::in_memory(1), &server, &[NAME]).await;

    advance(33 * SECOND - began.elapsed()).await;
    let reason = node.readiness().await.unwrap_err();
    assert!(matches!(reason, NotReady::Retrying(_)), "{reason}");
    assert!(reason.to_string().contains(NAME), "{reason}");
    node.wait_until_ready(SECOND / 10).await.unwrap_err();

    advance(2 * SECOND).await;
    assert_eq!(node.readiness().await, Ok(()));
    node.wait_until_ready(MAX_WAIT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_looking_up_its_seeds_and_is_ready_only_with_its_peer() {
    let server = NameServer::start().await;
    let cluster = Cluster::in_memory(1);
    crate::transports::quic_links::set_round_trip(&cluster, SECOND / 5);
    let _peer = cluster.start_at(addr(1), Builder::new(Config::lan("n1"))).await;
    let began = Instant::now();
    let node = start(&cluster, &server, &[NAME]).await;

    // With the usual backoff, these lookups would take over a minute.
    for _ in 0..8 {
        let queries = server.queries();
        advance(2 * SECOND).await;
        until("the next lookup", || server.queries() != queries).await;
    }
    assert!(began.elapsed() < 30 * SECOND, "{:?}", began.elapsed());

    server.set_ips(NAME, [addr(0).ip(), addr(1).ip()]);
    node.wait_until_ready(MAX_WAIT).await.unwrap();
    assert_eq!(node.member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_resolves_to_the_node_itself_ends_the_wait() {
    let server = NameServer::start().await;
    let node = start(&Cluster::in_memory(1), &server, &[NAME, "other.example"]).await;
    node.readiness().await.unwrap_err();

    server.set_ips(NAME, [addr(0).ip()]);
    advance(5 * SECOND).await;
    node.wait_until_ready(20 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_address_among_the_seeds_or_a_former_peer_rules_out_the_wait() {
    let server = NameServer::start().await;
    let node = start(&Cluster::in_memory(1), &server, &[NAME, &addr(1).to_string()]).await;
    assert_eq!(node.readiness().await, Ok(()));

    let cluster = Cluster::in_memory(1);
    let node = start(&cluster, &server, &[NAME]).await;
    let peer = cluster.start_and_join(1, Builder::new(Config::lan("n1"))).await;
    peer.leave(MAX_WAIT).await.unwrap();
    until("the node is alone", || node.member_count() == 1).await;
    assert_eq!(node.readiness().await, Ok(()));
}
