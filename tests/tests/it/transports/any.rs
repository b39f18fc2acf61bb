//! Transports that a settings file chooses.

use std::fs;

use memberlist::any_transport::{BindError, TlsPaths};
use memberlist::quic::TlsConfig;
use memberlist::transport::conformance;
use memberlist::{AnyTransport, Transport, TransportConfig, TransportKind};
use memberlist_tests::until;
use serde_json::{from_value, json};

/// Writes the files of a node, and returns their paths.
fn certificates(directory: &std::path::Path) -> TlsPaths {
    let ca = TlsConfig::cluster_ca().unwrap();
    let node = ca.issue("node").unwrap();
    let paths = ["tls.crt", "tls.key", "ca.crt"].map(|name| directory.join(name));
    for (path, content) in paths.iter().zip([&*node.cert_pem, &*node.key_pem, ca.cert_pem()]) {
        fs::write(path, content).unwrap();
    }
    let [cert, key, ca] = paths;
    TlsPaths::new(cert, key, ca)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_choice_is_a_whole_transport() {
    let directory = tempfile::tempdir().unwrap();
    let tls = json!(certificates(directory.path()));
    for settings in [
        json!({}),
        json!({ "kind": "TCP" }),
        json!({ "kind": "tcp", "tls": tls }),
        json!({ "kind": "tcp", "tls": { "dir": directory.path() } }),
        json!({ "kind": "quic", "tls": tls, "shows_crashes": true }),
    ] {
        let mut config: TransportConfig = from_value(settings).unwrap();
        config.bind_addr = "127.0.0.1:0".parse().unwrap();
        assert_eq!(from_value::<TransportConfig>(json!(config)).unwrap(), config);
        let transport = AnyTransport::bind(&config).unwrap();
        assert_eq!(transport.kind(), config.kind);
        assert_eq!(transport.is_encrypted(), config.tls.is_some());
        assert_eq!(transport.shows_crashes(), !cfg!(windows));
        let make = async |_| AnyTransport::bind(&config).unwrap();
        conformance::sources_can_be_answered(&make).await;
        conformance::streams_close_by_halves(&make).await;
        conformance::idle_streams_show_their_end(&make).await;
    }
}

#[tokio::test]
async fn changed_certificate_files_are_read_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = TransportConfig::new(TransportKind::Tcp, "127.0.0.1:0".parse().unwrap());
    config.tls = Some(certificates(directory.path()));
    let transport = AnyTransport::bind(&config).unwrap();
    fs::write(directory.path().join("tls.crt"), "broken").unwrap();
    let has_failed = || transport.certificate_status().unwrap().reload_error.is_some();
    until("the change is reported", has_failed).await;
}

#[tokio::test]
async fn wrong_settings_are_errors() {
    let unread = |settings| from_value::<TransportConfig>(settings).unwrap_err().to_string();
    assert!(unread(json!({ "kind": "udp" })).contains(r#"use "net", "tcp" or "quic""#));
    assert!(unread(json!({ "bind": "127.0.0.1:0" })).contains("bind_addr"));
    assert!(unread(json!({ "tls": { "cert": "a", "key": "b" } })).contains("`ca`"));
    assert!(unread(json!({ "tls": { "dir": "a", "key": "b" } })).contains("either `dir`"));
    let mut both = TransportConfig::new(TransportKind::Tcp, "127.0.0.1:0".parse().unwrap());
    both.tls.insert(TlsPaths::in_dir("a")).key = "b".into();
    assert!(matches!(AnyTransport::bind(&both), Err(BindError::TlsPaths)));
    let unbound = |settings| AnyTransport::bind(&from_value(settings).unwrap()).unwrap_err();
    let tls = json!(TlsPaths::new("missing.pem", "missing.key", "missing.ca"));
    assert!(matches!(unbound(json!({ "tls": tls })), BindError::UnusedTls));
    assert!(unbound(json!({ "kind": "tcp", "tls": tls })).to_string().contains("missing.pem"));
}
