//! What a node reports about a join that has failed.

use memberlist::quic::TlsConfig;
use memberlist::{Builder, Finding};
use memberlist_tests::keys::encrypted;
use memberlist_tests::{Cluster, Setup, TestNode, quick};

scenarios! {
    keys: [
        a_rejection_differs_from_an_unreachable_seed,
    ],
    certificates: [
        a_failed_handshake_is_a_rejection,
    ],
}

async fn reports_rejection(node: &TestNode) -> bool {
    let health = node.health().await.unwrap();
    let is_reported = health.findings.iter().any(|it| matches!(it, Finding::JoinRejected(_)));
    assert!(!is_reported || !health.is_healthy());
    is_reported
}

async fn assert_rejected(joiner: &TestNode, seed: &TestNode) {
    let error = joiner.join(seed.addr()).await.unwrap_err();
    assert!(error.rejection().is_some(), "{}: {error:?}", joiner.name());
    assert!(reports_rejection(joiner).await, "{}", joiner.name());
    assert!(!reports_rejection(seed).await);
}

async fn a_rejection_differs_from_an_unreachable_seed(setup: Setup) {
    let cluster = Cluster::new(setup);
    let seed = cluster.start(Builder::new(encrypted("seed", &[1]))).await;
    let other_key = cluster.start(Builder::new(encrypted("other key", &[2]))).await;
    let mut config = encrypted("other label", &[1]);
    config.label = "other".into();
    let other_label = cluster.start(Builder::new(config)).await;
    assert_rejected(&other_key, &seed).await;
    assert_rejected(&other_label, &seed).await;

    let error = other_label.join(cluster.unused_addr().await).await.unwrap_err();
    assert!(error.rejection().is_none(), "{error:?}");
    assert!(!reports_rejection(&other_label).await);
}

async fn a_failed_handshake_is_a_rejection(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [own, foreign] = [(); 2].map(|()| TlsConfig::cluster_ca().unwrap());
    let seed = cluster.start_with_tls(Builder::new(quick("seed")), own.tls("seed").unwrap());
    let seed = seed.await.unwrap();

    // Either side may be the one that does not trust the other.
    let issued = foreign.issue("joiner").unwrap();
    for trusted in [&own, &foreign] {
        let [cert, key, ca] =
            [&issued.cert_pem, &issued.key_pem, trusted.cert_pem()].map(str::as_bytes);
        let tls = TlsConfig::from_pem(cert, key, ca).unwrap();
        let joiner = cluster.start_with_tls(Builder::new(quick("joiner")), tls).await.unwrap();
        assert_rejected(&joiner, &seed).await;
    }
}
