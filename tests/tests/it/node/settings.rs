//! Combinations of settings. A node works with them, or returns an error at the start that names
//! the conflict.

use memberlist::protocol::DropReason;
use memberlist::{Builder, Config, Encryption, InboundLabel, NodeState, StartError};
use memberlist_tests::keys::keyring;
use memberlist_tests::{Cluster, TestNode, quick, until};

async fn started(config: Config) -> Result<TestNode, StartError> {
    let cluster = Cluster::in_memory(1);
    cluster.try_start(Builder::new(config), cluster.transport()).await
}

/// Returns settings with a key, a label of this length, and this limit for the meta.
fn with_layers(name: &str, label: usize, meta: usize) -> Config {
    let mut config = quick(name);
    config.label = "l".repeat(label);
    config.encryption = Some(Encryption::new(keyring(&[1])));
    config.protocol.max_meta_bytes = meta;
    config
}

/// Such a node could not refute its death.
#[tokio::test(start_paused = true)]
async fn a_node_whose_alive_message_does_not_fit_a_packet_is_not_started() {
    // 1,400 bytes, less 257 for the label, 29 for the encryption, 128 for other fields, and 100 for
    // the name.
    let (name, room) = ("c".repeat(100), 886);
    started(with_layers(&name, 255, room)).await.unwrap();
    let mut too_much = with_layers(&name, 255, room + 1);
    let error = started(too_much.clone()).await.unwrap_err();
    let StartError::Announcement { label: 257, sealing: 29, name: 100, .. } = error else {
        panic!("{error}")
    };
    for part in ["1401 bytes", "a packet with 1400 bytes", "887 bytes of meta", "`label`"] {
        assert!(error.to_string().contains(part), "{error}");
    }
    // Keys count even if they are not in use, because their use can start at any time.
    let encryption = too_much.encryption.as_mut().unwrap();
    (encryption.encrypt_outgoing, encryption.verify_incoming) = (false, false);
    assert!(matches!(started(too_much.clone()).await, Err(StartError::Announcement { .. })));
    too_much.label.pop();
    started(too_much).await.unwrap();
}

/// The member can also refute a suspicion.
#[tokio::test(start_paused = true)]
async fn the_longest_alive_message_reaches_all_members() {
    let cluster = Cluster::in_memory(1);
    let start = |name: &str| cluster.start(Builder::new(with_layers(name, 255, 886)));
    let a = start("a").await;
    let b = start(&"c".repeat(100)).await;
    b.join([a.addr().to_string()]).await.unwrap();
    b.update_meta(vec![7; 886]).await.unwrap();
    let seen = |state, meta| {
        a.member(b.name()).is_some_and(|m| m.state == state && m.node.meta.len() == meta)
    };
    until("the meta arrives", || seen(NodeState::Alive, 886)).await;
    cluster.network().block(a.addr(), b.addr());
    cluster.network().block(b.addr(), a.addr());
    until("the member is suspected", || seen(NodeState::Suspect, 886)).await;
    cluster.network().heal();
    until("the member refutes", || seen(NodeState::Alive, 886)).await;
    assert_eq!(b.stats().await.unwrap().drops(DropReason::TooLargeToSend), 0);
}

#[tokio::test(start_paused = true)]
async fn a_label_that_is_checked_but_not_sent_is_an_error() {
    let mut config = quick("a");
    config.label_outgoing = false;
    started(config.clone()).await.unwrap();
    config.label = "blue".to_owned();
    let error = started(config.clone()).await.unwrap_err();
    assert!(error.to_string().contains("`label_outgoing`"), "{error}");
    config.inbound_label = InboundLabel::Optional;
    started(config).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_program_sets_the_name_that_a_shared_file_omits() {
    let text =
        r#"{"label": "blue", "transport": {"bind_addr": "10.0.0.1", "advertise_addr": "fd00::1"}}"#;
    let mut file: memberlist::SettingsFile = serde_json::from_str(text).unwrap();
    assert_eq!(file.transport.bind_addr.port(), 7946);
    assert_eq!(file.transport.advertise_addr.unwrap().port(), 0);

    let error = started(file.config.clone()).await.unwrap_err();
    assert!(error.to_string().contains("name"), "{error}");
    file.config.name = "a".into();
    started(file.config).await.unwrap();
}
