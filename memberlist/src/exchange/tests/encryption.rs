//! Exchanges with peers that lack the key, or while the keys change.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use memberlist_protocol::Membership;
use memberlist_protocol::membership::BUSY_TEXT;
use memberlist_protocol::wire::stream::PushPullStart;
use memberlist_protocol::wire::{Dialect, WireFormat};
use memberlist_security::{Keyring, SecretKey};

use super::*;
use crate::command::{Command, Commands};
use crate::config::{Config, Encryption};
use crate::handle::builder::check::layers;

fn key(byte: u8) -> SecretKey {
    SecretKey::from_bytes(&[byte; 16]).unwrap()
}

/// Returns a keyring with keys 1 and 2.
fn keyring(primary: u8) -> Keyring {
    Keyring::with_keys(key(primary), [key(3 - primary)]).unwrap()
}

/// Returns a node that encrypts its streams, but has no key management.
fn node_with(name: &str, format: WireFormat, encryption: Encryption) -> Shared {
    let mut config = Config::lan(name);
    config.protocol.wire_format = format;
    config.encryption = Some(encryption);

    let mut shared = node(name);
    shared.context.format = format;
    shared.context.layers = Arc::new(layers(&config).unwrap());
    shared
}

fn native_node(name: &str, keyring: &Keyring) -> Shared {
    node_with(name, WireFormat::Native, Encryption::new(keyring.clone()))
}

#[tokio::test(start_paused = true)]
async fn a_plaintext_stream_takes_no_calls_once_encryption_is_on() {
    let before_encryption = |name| {
        let mut encryption = Encryption::new(keyring(1));
        encryption.encrypt_outgoing = false;
        encryption.verify_incoming = false;
        node_with(name, WireFormat::Native, encryption)
    };
    let client = Client::new(before_encryption("a"));
    client.start_responder(before_encryption("b"));
    let keys = client.shared.context.layers.sealing.keys().unwrap();

    for (encrypts, streams) in [(false, 1), (false, 1), (true, 2), (true, 2)] {
        keys.encrypt_outgoing.store(encrypts, Relaxed);
        client.fetch("b", 0).await.unwrap();
        assert_eq!(client.streams_opened(), streams);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_outlasts_its_key() {
    let own_keys = keyring(1);
    let client = Client::new(native_node("a", &own_keys));
    client.start_responder(native_node("b", &keyring(1)));

    for primary in [1, 1, 2, 2] {
        own_keys.activate(&key(primary).fingerprint()).unwrap();
        client.fetch("b", 0).await.unwrap();
    }
    assert_eq!(client.streams_opened(), 1);
}

/// In Go's format a message is one frame, and a busy node reads too little of a long one to decrypt
/// it. A host without the key must not be able to make the node encrypt anything.
#[tokio::test(start_paused = true)]
async fn a_busy_node_encrypts_its_reply_only_if_it_has_decrypted_the_request() {
    let go_node = |name| node_with(name, WireFormat::Hashicorp, Encryption::new(keyring(1)));
    for (len, prefix) in [(100, ""), (100_000, "unauthenticated answer: ")] {
        let client = Client::new(go_node("a"));
        let _requests = client.start_server(go_node("b"), 1);
        let _silent = client.open().await;

        let context = &client.shared.context;
        let server = server_addr().into();
        let dialect = Dialect::Hashicorp;
        let opening =
            context.open_with(&*client.transport, &server, dialect, context.timeout, None);
        let message = MessageFrames::user(dialect, vec![7; len].into());
        let error = opening.await.unwrap().call(message).await.unwrap_err();
        assert_eq!(error.to_string(), format!("{prefix}{BUSY_TEXT}"));
    }
}

fn state_machine(name: &str, addr: SocketAddr) -> Membership {
    let config = memberlist_protocol::Config::lan();
    let id = name.parse().unwrap();
    Membership::new(config, id, addr, Bytes::new(), 1, Instant::now(), Box::new(())).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_state_is_not_merged_if_its_key_is_removed_during_the_push_pull() {
    for is_removed in [false, true] {
        let client = Client::new(native_node("a", &keyring(1)));
        let server_keys = keyring(2);
        let (to_driver, mut commands) = mpsc::channel(1);
        let server =
            Shared { commands: Commands(to_driver.downgrade()), ..native_node("b", &server_keys) };
        let _requests = client.start_server(server, 1);

        let start = PushPullStart { from: "a".parse().unwrap(), to: None, join: true };
        let records = state_machine("a", client.transport.advertise_addr()).local_state();
        let state = MessageFrames::push_pull(Dialect::Native, start, records.into(), Bytes::new());

        let mut machine = state_machine("b", server_addr());
        let driver = async {
            let Command::ServePushPull(queued) = *commands.recv().await.unwrap() else { panic!() };
            queued.started.send(()).unwrap();
            queued.question.answer(&mut machine, Instant::now());
            if is_removed {
                server_keys.remove(&key(1).fingerprint()).unwrap();
            }
            let Command::Call(finish) = *commands.recv().await.unwrap() else { panic!() };
            finish(&mut machine, Instant::now());
        };
        let (reply, ()) = tokio::join!(client.call(state), driver);

        assert!(matches!(reply, Ok(StreamItem::PushPull(_))), "{reply:?}");
        assert_eq!(machine.member("a").is_none(), is_removed);
    }
}
