//! A revoked certificate keeps a host from new keys, although the host has the join key.

use std::time::Duration;

use memberlist::quic::{NodeCertificate, TlsConfig};
use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Encryption, NodeState};
use memberlist_tests::cluster::{join_all, until_state};
use memberlist_tests::keys::{held, key, keys};
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Setup, quick, until};
use tokio::time::sleep;

const NAMES: [&str; 3] = ["a", "b", "revoked"];

fn tls(own: &NodeCertificate, ca_file: &str) -> TlsConfig {
    TlsConfig::from_pem(own.cert_pem.as_bytes(), own.key_pem.as_bytes(), ca_file.as_bytes())
        .unwrap()
}

async fn revoke_and_rotate(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let issued = NAMES.map(|name| ca.issue(name).unwrap());
    let mut nodes = Vec::new();
    for (name, own) in NAMES.iter().zip(&issued) {
        let mut config = quick(name);
        config.encryption = Some(Encryption::from_join_key(key(1)));
        let started = cluster.start_with_tls(Builder::new(config), tls(own, ca.cert_pem())).await;
        nodes.push(started.unwrap());
    }
    join_all(&nodes).await;
    let [a, b, revoked] = &nodes[..] else { unreachable!() };

    let list = ca.revoke(&[issued[2].cert_pem.as_bytes()], &[]).unwrap();
    let with_list = format!("{}{list}", ca.cert_pem());
    a.transport().inner().reload(tls(&issued[0], &with_list)).unwrap();
    b.transport().inner().reload(tls(&issued[1], &with_list)).unwrap();
    until_state(&[a, b], "revoked", NodeState::Dead).await;

    let (new, _) = keys(a).rotate().await.unwrap();
    revoked.join([a.addr(), b.addr()]).await.unwrap_err();
    sleep(Duration::from_secs(5)).await;
    assert!(!held(revoked).contains(&new), "{setup:?}");

    // One member without the list is enough.
    b.transport().inner().reload(tls(&issued[1], ca.cert_pem())).unwrap();
    until_async("the host joins", async || revoked.join(b.addr()).await.is_ok()).await;
    until("the host has the key", || held(revoked).contains(&new)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_revoked_host_gets_a_new_key_only_from_a_member_without_the_list() {
    pace_paused_clock();
    tokio::join!(revoke_and_rotate(Setup::Quic), revoke_and_rotate(Setup::TcpWithTls));
}
