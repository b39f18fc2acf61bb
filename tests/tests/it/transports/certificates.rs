//! The manual's promises about certificates: access, bound names and reloads.

use std::time::Duration;

use memberlist::quic::{ClusterCa, TlsConfig, TlsError};
use memberlist::{Builder, NodeState, StartError};
use memberlist_tests::cluster::{join_all, until_state, with_reader};
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, agree, quick, until};
use tokio::time::Instant;

scenarios! {
    certificates: [
        only_valid_certificates_of_the_ca_give_access,
        a_certificate_for_another_name_is_an_error_at_the_start,
        a_node_can_only_join_with_the_name_of_its_certificate,
        a_failed_reload_keeps_the_current_certificate,
        connections_survive_a_certificate_that_peers_reject,
        the_ca_is_replaced_in_three_steps,
        a_member_of_a_removed_ca_returns_with_a_new_certificate,
    ],
}

/// The time after a reload within which a transport deals with its older connections, and a margin.
const AFTER_RELOAD: Duration = Duration::from_secs(11);

fn ca() -> ClusterCa {
    TlsConfig::cluster_ca().unwrap()
}

/// Returns a certificate with a bound name, and trust in these CAs.
pub(crate) fn tls(name: &str, issuer: &ClusterCa, trusted: &[&ClusterCa]) -> TlsConfig {
    let own = issuer.issue(name).unwrap();
    let trusted: String = trusted.iter().map(|ca| ca.cert_pem()).collect();
    let tls =
        TlsConfig::from_pem(own.cert_pem.as_bytes(), own.key_pem.as_bytes(), trusted.as_bytes());
    tls.unwrap().bind_names(true).unwrap()
}

async fn expired(name: &str, ca: &ClusterCa) -> TlsConfig {
    let own = ca.issue_for(name, Duration::from_secs(1)).unwrap();
    let [cert, key, ca] = [&own.cert_pem, &own.key_pem, ca.cert_pem()].map(str::as_bytes);
    let tls = TlsConfig::from_pem(cert, key, ca).unwrap();
    until("the certificate has expired", || tls.check_expiry().is_err()).await;
    tls
}

async fn start(cluster: &Cluster, name: &str, tls: TlsConfig) -> TestNode {
    cluster.start_with_tls(with_reader(quick(name)), tls).await.unwrap()
}

/// Starts the nodes `a` and `b`, and waits until they exchange packets.
async fn pair(cluster: &Cluster, ca: &ClusterCa) -> [TestNode; 2] {
    let a = start(cluster, "a", tls("a", ca, &[ca])).await;
    let b = start(cluster, "b", tls("b", ca, &[ca])).await;
    let nodes = [a, b];
    join_all(&nodes).await;
    exchange_packets(&nodes).await;
    nodes
}

async fn exchange_packets([a, b]: &[TestNode; 2]) {
    let are_answered = async || a.ping("b").await.is_ok() && b.ping("a").await.is_ok();
    until_async("pings are answered in both directions", are_answered).await;
}

/// Exchanges packets until all timers of a reload have fired.
async fn outlast_reload(nodes: &[TestNode; 2]) {
    let end = Instant::now() + AFTER_RELOAD;
    until_async("the timers of the reload have fired", async || {
        exchange_packets(nodes).await;
        Instant::now() > end
    })
    .await;
}

async fn only_valid_certificates_of_the_ca_give_access(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [own, foreign] = [ca(), ca()];
    let member = start(&cluster, "a", tls("a", &own, &[&own])).await;
    for invalid in [tls("b", &foreign, &[&own, &foreign]), expired("b", &own).await] {
        let other = start(&cluster, "b", invalid).await;
        other.join(member.addr()).await.unwrap_err();
        member.join(other.addr()).await.unwrap_err();
        assert_eq!([member.member_count(), other.member_count()], [1, 1]);
    }
}

/// Otherwise the node would start, and all peers would reject it.
async fn a_certificate_for_another_name_is_an_error_at_the_start(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = ca();
    let started = cluster.start_with_tls(Builder::new(quick("b")), tls("a", &ca, &[&ca])).await;
    let error = started.map(drop).unwrap_err();
    assert!(matches!(error, StartError::CertifiedName { .. }), "{error}");
    assert!(error.to_string().contains("is b") && error.to_string().contains("names a"), "{error}");
    start(&cluster, "a", tls("a", &ca, &[&ca])).await;
    start(&cluster, "b", ca.tls("a").unwrap()).await;
}

async fn a_node_can_only_join_with_the_name_of_its_certificate(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = ca();
    let [a, b] = pair(&cluster, &ca).await;
    let impostor = start(&cluster, "c", ca.tls("mallory").unwrap()).await;
    let error = impostor.join(a.addr()).await.unwrap_err().to_string();
    assert!(error.contains("expected mallory, but c answered"), "{error}");
    until_async("the rejection is counted", async || {
        impostor.join(b.addr()).await.unwrap_err();
        b.stats().await.unwrap().drops_total() > 0
    })
    .await;
    assert_eq!([a.member_count(), b.member_count()], [2, 2]);
}

async fn a_failed_reload_keeps_the_current_certificate(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = ca();
    let a = start(&cluster, "a", tls("a", &ca, &[&ca])).await;
    let renamed = a.transport().inner().reload(tls("x", &ca, &[&ca]));
    assert!(matches!(renamed, Err(TlsError::OtherName { .. })), "{renamed:?}");
    let expired = a.transport().inner().reload(expired("a", &ca).await);
    assert!(matches!(expired, Err(TlsError::Expired { .. })), "{expired:?}");
    join_all(&[a, start(&cluster, "b", tls("b", &ca, &[&ca])).await]).await;
}

async fn connections_survive_a_certificate_that_peers_reject(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [own, foreign] = [ca(), ca()];
    let nodes = pair(&cluster, &own).await;
    let [a, b] = &nodes;
    let logs = [EventLog::of(a).await, EventLog::of(b).await];
    a.transport().inner().reload(tls("a", &foreign, &[&own, &foreign])).unwrap();
    outlast_reload(&nodes).await;
    a.transport().inner().reload(tls("a", &own, &[&own])).unwrap();
    a.send_reliable("b", "repaired").await.unwrap();
    agree(&[a, b]).await;
    assert!(logs.iter().all(|log| log.gone().is_empty()));
}

async fn the_ca_is_replaced_in_three_steps(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [old, new] = [ca(), ca()];
    let nodes = pair(&cluster, &old).await;
    let [a, b] = &nodes;
    let logs = [EventLog::of(a).await, EventLog::of(b).await];
    let step = async |issuer, trusted: &[&ClusterCa]| {
        for node in &nodes {
            node.transport().inner().reload(tls(node.name(), issuer, trusted)).unwrap();
            a.send_reliable("b", "ping").await.unwrap();
            b.send_reliable("a", "pong").await.unwrap();
        }
    };
    step(&old, &[&old, &new]).await;
    step(&new, &[&old, &new]).await;
    outlast_reload(&nodes).await;
    step(&new, &[&new]).await;
    exchange_packets(&nodes).await;
    assert!(logs.iter().all(|log| log.gone().is_empty()));
}

async fn a_member_of_a_removed_ca_returns_with_a_new_certificate(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [old, new] = [ca(), ca()];
    let [a, b] = pair(&cluster, &old).await;
    a.transport().inner().reload(tls("a", &new, &[&new])).unwrap();
    until_state(&[&a], "b", NodeState::Dead).await;
    b.transport().inner().reload(tls("b", &new, &[&new])).unwrap();
    until_async("the member has joined", async || b.join(a.addr()).await.is_ok()).await;
    agree(&[&a, &b]).await;
}
