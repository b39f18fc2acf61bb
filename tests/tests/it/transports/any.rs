//! Transports that a settings file chooses.

use std::fs;
use std::time::Duration;

use memberlist::any_transport::{BindError, TlsPaths};
use memberlist::quic::TlsConfig;
use memberlist::transport::conformance;
use memberlist::{AnyTransport, Config, SettingsFile, Transport, TransportConfig, TransportKind};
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

#[tokio::test]
async fn wrong_limits_are_errors() {
    for (settings, expected) in [
        (json!({ "max_conections": 1 }), "`max_conections`: unknown field"),
        (json!({ "allowed": ["10.0.0.0/33"] }), "`allowed`: \"10.0.0.0/33\" is not"),
        (json!({ "congestion_control": "reno" }), "\"bbr\""),
        (json!({ "stream_timeout": "never" }), "or \"off\""),
    ] {
        let error = from_value::<TransportConfig>(settings).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }

    let unbound = |settings| AnyTransport::bind(&from_value(settings).unwrap()).unwrap_err();
    let error = unbound(json!({ "kind": "quic", "allowed": [] })).to_string();
    assert!(error.starts_with("the transport quic has no setting `allowed`"), "{error}");
    let error = unbound(json!({ "kind": "quic", "idle_timeout": "0s" })).to_string();
    assert!(error.contains("idle_timeout"), "{error}");
}

#[tokio::test]
async fn a_list_of_networks_in_the_settings_rejects_other_sources() {
    for (allowed, is_accepted) in [("10.0.0.0/8", false), ("127.0.0.1", true)] {
        let settings =
            json!({ "bind_addr": "127.0.0.1:0", "allowed": [allowed], "stream_timeout": "OFF" });
        let transport = AnyTransport::bind(&from_value(settings).unwrap()).unwrap();
        let AnyTransport::Net(net) = &transport else { panic!("the default is UDP and TCP") };
        let _stream =
            net.open_stream(&net.advertise_addr().into(), Duration::from_secs(30)).await.unwrap();

        let is_rejected = || net.stats().streams_dropped_not_allowed > 0;
        let has_accepted = tokio::select! {
            accepted = net.accept_stream() => accepted.is_ok(),
            () = until("the stream is rejected", is_rejected) => false,
        };
        assert_eq!(has_accepted, is_accepted, "{allowed}");
    }
}

#[test]
fn a_program_reads_the_file_of_the_agent() {
    let file = json!({
        "name": "a",
        "protocol": { "preset": "wan" },
        "transport": { "kind": "quic", "max_connections_per_source": 4 },
        "agent": { "http": "127.0.0.1:8080" },
    });
    let SettingsFile { config, transport, .. } = from_value(file.clone()).unwrap();
    assert_eq!(config.protocol, Config::wan("a").protocol);
    assert_eq!(transport.kind, TransportKind::Quic);
    assert_eq!(transport.tuning.max_connections_per_source, Some(4));

    let error = from_value::<Config>(file).unwrap_err().to_string();
    assert!(error.contains("read this file as a `SettingsFile`"), "{error}");
}

#[test]
fn a_program_with_own_settings_gets_errors_for_misspelt_fields() {
    #[derive(serde::Deserialize, Debug)]
    struct Settings {
        workers: usize,
        #[serde(flatten)]
        cluster: SettingsFile,
    }

    let settings: Settings = from_value(json!({ "name": "a", "workers": 4 })).unwrap();
    assert_eq!((settings.workers, settings.cluster.config.name.as_str()), (4, "a"));

    for (name, value, expected) in [
        ("lable", json!("blue"), "`lable`: unknown field"),
        ("tls", json!({ "dir": "certs" }), "`tls`: unknown field"),
        ("transport", json!({ "knid": "tcp" }), "`transport.knid`: unknown field"),
        ("agent", json!({ "keyring": "keys.json" }), "`agent.keyring`"),
        ("agent", json!({ "tls_dir": "certs" }), "`agent.tls_dir`"),
        ("agent", json!({ "label": "blue" }), "`agent.label`"),
    ] {
        let file = json!({ "name": "a", "workers": 4, name: value });
        let error = from_value::<Settings>(file).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
