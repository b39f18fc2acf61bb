//! The health gauge, and members that only relays reach.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::{Builder, Config, Encryption, Finding, NodeId};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, MAX_WAIT, TestNode};
use tokio::time::sleep;

use super::metrics::recorded;
use crate::applications::distance::Over;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn the_gauge_follows_health_and_ends_with_a_leave() {
    let cluster = Cluster::in_memory(1);
    let (config, metrics) = recorded("a");
    let a = cluster.start_at(addr(0), Builder::new(config)).await;
    let b = cluster.start_at(addr(1), Builder::new(Config::lan("b"))).await;
    a.join(b.addr()).await.unwrap();
    let until_unhealthy = || metrics.until("memberlist.unhealthy", &[], |it| it == 1.0);

    cluster.network().partition(&[a.addr()], &[b.addr()]);
    until_unhealthy().await;
    cluster.network().heal();
    sleep(60 * SECOND).await;
    assert!(a.health().await.unwrap().is_healthy());
    assert_eq!(metrics.value("memberlist.unhealthy", &[]), 0.0);

    cluster.network().partition(&[a.addr()], &[b.addr()]);
    sleep(60 * SECOND).await;
    until_unhealthy().await;
    a.leave(MAX_WAIT).await.unwrap();
    a.stats().await.unwrap();
    assert_eq!(metrics.value("memberlist.unhealthy", &[]), 0.0);
}

async fn start(cluster: &Cluster, over: Over, number: usize, key: u8) -> TestNode {
    let mut config = Config::wan(format!("n{number}"));
    config.protocol.zone = ["eu", "us", "ap"][number % 3].into();
    config.encryption = Some(Encryption::new(keyring(&[key])));
    config.seeds = vec![addr(0).to_string()];
    cluster.start_over(over.bind(cluster, number), Builder::new(config)).await
}

async fn relays_are_reported_until_the_route_is_back(over: Over) {
    let cluster = Cluster::in_memory(1);
    let delay = Duration::from_millis(75);
    cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
    let mut nodes = Vec::new();
    for number in 0..9 {
        nodes.push(start(&cluster, over, number, 1).await);
    }
    sleep(60 * SECOND).await;

    // Other zones are rarely probed, so it's the failed calls that lead to the finding.
    cluster.network().partition(&[1, 4, 7].map(addr), &[2, 5, 8].map(addr));
    for name in ["n2", "n5", "n8"] {
        nodes[1].send_reliable(name, "hello").await.unwrap_err();
    }
    sleep(90 * SECOND).await;
    // A non-member's wrong key doesn't explain the missing route.
    let non_member = start(&cluster, over, 9, 2).await;
    non_member.join(addr(1)).await.unwrap_err();
    non_member.shutdown().await;

    let health = nodes[1].health().await.unwrap();
    let far = ["n2", "n5", "n8"].map(|name| NodeId::new(name).unwrap());
    assert_eq!(health.findings, [Finding::NoDirectPath(far.into())], "{health}");
    assert!(health.is_healthy() && health.to_string().contains("only relays reach n2, n5, n8"));
    assert_eq!(nodes[0].health().await.unwrap().findings, []);

    cluster.network().heal();
    sleep(90 * SECOND).await;
    assert_eq!(nodes[1].health().await.unwrap().findings, []);
}

#[tokio::test(start_paused = true)]
async fn members_that_only_relays_reach_are_reported() {
    relays_are_reported_until_the_route_is_back(Over::Memory).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_that_only_relays_reach_are_reported_with_quic() {
    relays_are_reported_until_the_route_is_back(Over::Quic).await;
}
