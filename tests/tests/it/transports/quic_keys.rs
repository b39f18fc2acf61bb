//! The start and the errors of nodes over QUIC without certificates. The setup
//! `over_quic_with_keys` runs the scenarios of their clusters.

use std::sync::Arc;

use memberlist::protocol::DropReason;
use memberlist::{
    AnyTransport, Builder, Config, Finding, StartError, TransportConfig, TransportKind,
};
use memberlist_tests::cluster::any_port;
use memberlist_tests::keys::{encrypted, keys};
use memberlist_tests::transport::Inner;
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Setup, TestNode, quick};

/// Starts a node over the transport that the default settings of this kind give.
async fn start(kind: TransportKind, config: Config) -> Result<TestNode, StartError> {
    let settings = TransportConfig::new(kind, any_port().parse().unwrap());
    let (setup, inner) = match AnyTransport::bind(&settings).unwrap() {
        AnyTransport::Net(transport) => (Setup::Net, Inner::Net(transport)),
        AnyTransport::Tcp(transport) => (Setup::Tcp, Inner::Tcp(transport)),
        AnyTransport::Quic(transport) => (Setup::Quic, Inner::Quic(transport)),
        other => panic!("unknown transport: {other:?}"),
    };
    let transport = inner.with_hooks(Arc::new(()));
    Cluster::new(setup).try_start(Builder::new(config), transport).await
}

#[tokio::test]
async fn the_same_settings_run_over_each_transport() {
    for kind in [TransportKind::Net, TransportKind::Tcp, TransportKind::Quic] {
        let a = start(kind, encrypted("a", &[1])).await.unwrap();
        let b = start(kind, encrypted("b", &[1])).await.unwrap();
        b.join(a.addr()).await.unwrap();
        assert_eq!(b.member_count(), 2, "{kind}");
    }
}

#[tokio::test]
async fn a_start_without_keys_and_certificates_names_both() {
    let error = start(TransportKind::Quic, quick("a")).await.unwrap_err();
    assert!(matches!(error, StartError::KeysOrCertificates), "{error}");
    assert!(["`encryption`", "`tls`"].iter().all(|way| error.to_string().contains(way)), "{error}");
}

#[tokio::test]
async fn plaintext_is_never_accepted() {
    let mut config = encrypted("a", &[1]);
    config.encryption.as_mut().unwrap().verify_incoming = false;
    let error = start(TransportKind::Quic, config).await.unwrap_err();
    assert!(error.to_string().contains("`verify_incoming` is off"), "{error}");
    let node = Cluster::new(Setup::QuicWithKeys).node("a").await;
    keys(&node).set_verify_incoming(false);
    assert!(keys(&node).verifies_incoming());
}

#[tokio::test]
async fn another_key_shows_in_the_error_the_health_and_the_counters() {
    let cluster = Cluster::new(Setup::QuicWithKeys);
    let seed = cluster.start(Builder::new(encrypted("seed", &[1]))).await;
    let mut config = encrypted("joiner", &[2]);
    config.seeds = vec![seed.addr().to_string()];
    let joiner = cluster.start(Builder::new(config)).await;
    let error = joiner.join(seed.addr()).await.unwrap_err();
    assert!(error.to_string().contains("no common key"), "{error}");
    until_async("both sides report the key", async || {
        let findings = joiner.health().await.unwrap().findings;
        seed.stats().await.unwrap().drops(DropReason::WrongKey) > 0
            && findings.iter().any(|finding| matches!(finding, Finding::WrongKey(_)))
    })
    .await;
    assert!(seed.health().await.unwrap().is_healthy());
    assert_eq!(seed.member_count(), 1);
}

#[tokio::test]
async fn nodes_with_and_without_certificates_reject_each_other() {
    let without = Cluster::new(Setup::QuicWithKeys).node("without").await;
    let with = Cluster::new(Setup::Quic).start(Builder::new(encrypted("with", &[1]))).await;
    for (joiner, seed) in [(&without, &with), (&with, &without)] {
        let error = joiner.join(seed.addr()).await.unwrap_err().to_string();
        assert!(error.contains("only one of the two nodes has certificates"), "{error}");
    }
}
