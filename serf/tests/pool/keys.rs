//! The keys of the whole pool.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use memberlist::Encryption;
use memberlist::memory::LinkConfig;
use memberlist::security::{Keyring, SecretKey};
use memberlist_serf::wire::{KeyRequest, KeyResponse, Message, Query, QueryResponse, RelayHeader};
use memberlist_serf::{KeyCommand, KeysError, SendError, Status};
use tokio::time::{sleep, timeout};

use crate::net::{BOUND, Net, addr, delayed, status, wait_for};

fn key(byte: u8) -> SecretKey {
    SecretKey::from_bytes(&[byte; 32]).unwrap()
}

fn base64(byte: u8) -> String {
    key(byte).to_base64().to_string()
}

#[tokio::test(start_paused = true)]
async fn a_member_lists_its_private_keyring_if_another_pool_has_the_configured_one() {
    let net = Net::new();
    let shared = Encryption::new(Keyring::new(key(1)));
    let mut nodes = Vec::new();
    for (host, label) in [(1, "blue"), (2, "green")] {
        let mut config = crate::net::config(host);
        config.memberlist.label = label.into();
        config.memberlist.encryption = Some(shared.clone());
        nodes.push(net.start(host, config).await);
    }

    nodes[0].keys(&KeyCommand::Install(key(2))).await.unwrap();
    let report = nodes[1].keys(&KeyCommand::List).await.unwrap();
    assert_eq!(report.keys, BTreeMap::from([(base64(1), 1)]));
}

/// Serf: `TestSerf_WriteKeyringFile`.
#[tokio::test(start_paused = true)]
async fn each_change_reaches_all_keyring_files_with_the_primary_key_first() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let [first, second] = (Net::new())
        .pool_with(|config| {
            let encryption = Encryption::from_file(path(&config.memberlist.name), vec![key(1)]);
            config.memberlist.encryption = Some(encryption.unwrap());
        })
        .await;
    for (command, expected) in [
        (KeyCommand::Install(key(2)), vec![base64(1), base64(2)]),
        (KeyCommand::Use(key(2)), vec![base64(2), base64(1)]),
        (KeyCommand::Remove(key(1)), vec![base64(2)]),
    ] {
        let report = first.keys(&command).await.unwrap();
        assert!(report.is_complete(), "{command:?}: {report:?}");
        for name in ["n1", "n2"] {
            let json = fs::read_to_string(path(name)).unwrap();
            let strings: Vec<_> = json.split('"').skip(1).step_by(2).collect();
            assert_eq!(strings, expected, "{name} after {command:?}");
        }
    }
    let report = second.keys(&KeyCommand::List).await.unwrap();
    assert_eq!(report.keys, BTreeMap::from([(base64(2), 2)]));
}

#[tokio::test(start_paused = true)]
async fn debug_output_shows_fingerprints_instead_of_keys() {
    let encryption = || Some(Encryption::new(Keyring::new(key(7))));
    let [first, _second] =
        Net::new().pool_with(|config| config.memberlist.encryption = encryption()).await;
    let report = first.keys(&KeyCommand::List).await.unwrap();
    let request = KeyRequest { key: key(7).expose_bytes().to_vec().into() };
    let response =
        KeyResponse { keys: vec![base64(7)], primary: base64(7), ..KeyResponse::default() };

    let payload = Message::KeyResponse(response.clone()).encode();
    for carrier in [
        Message::Query(Query { payload: payload.clone(), ..Query::default() }),
        Message::QueryResponse(QueryResponse { payload: payload.clone(), ..Default::default() }),
        Message::Relay(RelayHeader::default(), payload),
    ] {
        assert!(!format!("{carrier:?}").contains(&base64(7)[..8]), "{carrier:?}");
    }
    for text in [
        format!("{report:?}"),
        format!("{:#?}", KeysError::Incomplete(Box::new(report))),
        format!("{:?}", KeyCommand::Install(key(7))),
        format!("{:?}", Message::KeyRequest(request)),
        format!("{:?}", Message::KeyResponse(response)),
    ] {
        assert!(text.contains(&key(7).fingerprint().to_string()), "{text}");
        assert!(!text.contains(&base64(7)[..8]) && !text.contains("x07"), "{text}");
    }

    // A damaged key may still reveal most of a real one.
    let damaged = KeyResponse { primary: base64(7)[..41].to_owned(), ..KeyResponse::default() };
    assert!(!format!("{damaged:?}").contains(&base64(7)[..8]), "{damaged:?}");
}

#[tokio::test(start_paused = true)]
async fn a_list_of_35_keys_is_truncated_with_a_remark() {
    let [first, _second] = (Net::new())
        .pool_with(|config| {
            let keyring = Keyring::new(key(1));
            for byte in 2..=35 {
                keyring.install(key(byte)).unwrap();
            }
            config.memberlist.encryption = Some(Encryption::new(keyring));
        })
        .await;
    let report = first.keys(&KeyCommand::List).await.unwrap();
    assert!(report.is_complete(), "{report:?}");
    let listed = report.keys.len();
    assert!((15..35).contains(&listed), "{report:?}");
    assert_eq!(report.remarks["n2"], format!("the list is truncated to {listed} of 35 keys"));
    assert_eq!(report.primary_keys, BTreeMap::from([(base64(1), 2)]));
}

fn with_first_key(config: &mut memberlist_serf::Config) {
    config.memberlist.encryption = Some(Encryption::new(Keyring::new(key(1))));
}

#[tokio::test(start_paused = true)]
async fn a_checked_step_that_would_cut_off_a_member_is_not_taken() {
    let [first, second] = Net::new().pool_with(with_first_key).await;
    first.keyring().unwrap().install(key(2)).unwrap();
    for (command, cut_off) in
        [(KeyCommand::Use(key(2)), &["n2"][..]), (KeyCommand::Remove(key(1)), &["n1", "n2"])]
    {
        let error = first.checked_keys(&command).await.unwrap_err();
        assert!(
            matches!(&error, KeysError::WouldCutOff { members, .. } if members == cut_off),
            "{error}"
        );
    }
    assert_eq!(first.keyring().unwrap().keys(), [key(1), key(2)]);
    second.rotate_keys(key(3), false).await.unwrap();
    assert_eq!(
        [&first, &second].map(|member| member.keyring().unwrap().keys()),
        [[key(3)], [key(3)]]
    );
}

/// Rotates a pool of two to key 2. As soon as `is_due` holds for the other member's keyring,
/// `interfere` changes that keyring. Returns the error that stops the rotation.
async fn disturb_rotation(
    is_due: impl Fn(&Keyring) -> bool,
    interfere: impl AsyncFnOnce(&Keyring),
) -> KeysError {
    let net = Net::new();
    let [first, second] = net.pool_with(with_first_key).await;
    net.0.set_default_link(delayed(20));
    let ring = second.keyring().unwrap();
    let interfering = async {
        while !is_due(ring) {
            sleep(Duration::from_millis(1)).await;
        }
        interfere(ring).await;
    };

    let (rotated, interfered) =
        tokio::join!(first.rotate_keys(key(2), false), timeout(BOUND, interfering));
    interfered.unwrap();
    assert!(first.keyring().unwrap().contains(&key(1).fingerprint()), "{rotated:?}");
    rotated.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_rotation_activates_no_key_after_a_concurrent_change() {
    let new = key(2).fingerprint();
    let is_installed = |ring: &Keyring| ring.contains(&new);

    let error = disturb_rotation(is_installed, async |ring| {
        ring.install(key(3)).unwrap();
    });
    assert!(matches!(error.await, KeysError::Unsettled));

    let error = disturb_rotation(is_installed, async |ring| {
        ring.remove(&new).unwrap();
    });
    assert!(matches!(error.await, KeysError::WouldCutOff { step: "activate", .. }));
}

#[tokio::test(start_paused = true)]
async fn a_rotation_keeps_a_key_that_was_in_use_before_or_after_its_pause() {
    let old = key(1).fingerprint();
    let new = key(2).fingerprint();
    for primaries in [[old, new], [new, old]] {
        let switch = async |ring: &Keyring| {
            for primary in primaries {
                ring.activate(&primary).unwrap();
                sleep(Duration::from_millis(500)).await;
            }
        };
        let error = disturb_rotation(|ring| ring.primary() == new, switch).await;
        assert!(matches!(error, KeysError::WouldCutOff { step: "remove", .. }), "{error}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_rotations_at_once_cut_off_no_member() {
    for gap in (0..4000).step_by(100).map(Duration::from_millis) {
        let net = Net::new();
        let pool: [_; 4] = net.pool_with(with_first_key).await;
        let delay = Duration::from_millis(20);
        net.0.set_default_link(LinkConfig { delay, jitter: delay, ..LinkConfig::default() });
        let late = async {
            sleep(gap).await;
            pool[3].rotate_keys(key(3), false).await
        };
        let ended = tokio::join!(pool[0].rotate_keys(key(2), false), late);
        let rings = pool.each_ref().map(|member| member.keyring().unwrap());
        let is_understood =
            |sender: &&Keyring| rings.iter().all(|ring| ring.contains(&sender.primary()));
        assert!(rings.iter().all(is_understood), "after {gap:?}: {rings:?}, {ended:?}");
        pool[1].rotate_keys(key(4), false).await.unwrap();
        assert!(rings.iter().all(|ring| ring.keys() == [key(4)]), "after {gap:?}: {rings:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_key_is_activated_that_a_failing_member_lacks() {
    let [first, _second, third] = Net::new().pool_with(with_first_key).await;
    third.memberlist().shutdown().await;
    assert!(first.rotate_keys(key(2), false).await.is_err());
    sleep(Duration::from_secs(60)).await;
    first.checked_keys(&KeyCommand::Install(key(2))).await.unwrap();
    let error = first.checked_keys(&KeyCommand::Use(key(2))).await.unwrap_err();
    assert!(
        matches!(&error, KeysError::WouldLockOut { members, .. } if members == &["n3"]),
        "{error}"
    );
    assert_eq!(first.keyring().unwrap().primary(), key(1).fingerprint());
}

#[tokio::test(start_paused = true)]
async fn only_a_forced_rotation_locks_out_a_failed_member() {
    let [first, second] = Net::new().pool_with(with_first_key).await;
    second.memberlist().shutdown().await;
    wait_for(&[&first], "n2", Status::Failed).await;

    let error = first.rotate_keys(key(2), false).await.unwrap_err();
    assert!(matches!(error, KeysError::WouldLockOut { .. }), "{error}");
    first.rotate_keys(key(2), true).await.unwrap();
    assert_eq!(first.keyring().unwrap().keys(), [key(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_rejects_a_command_is_reported_with_its_reason() {
    let [first, _second] = Net::new().pool_with(with_first_key).await;
    let report = first.forced_keys(&KeyCommand::Remove(key(1))).await.unwrap();
    assert_eq!((report.members, report.done), (2, 0), "{report:?}");
    assert!(report.failures["n2"].contains("primary"), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn keys_locks_out_no_failed_member_unless_forced() {
    let [first, _second, third] = Net::new().pool_with(with_first_key).await;
    drop(third);
    wait_for(&[&first], "n3", Status::Failed).await;
    assert!(first.keys(&KeyCommand::Install(key(2))).await.unwrap().is_complete());
    for command in [KeyCommand::Use(key(2)), KeyCommand::Remove(key(1))] {
        let error = first.keys(&command).await.unwrap_err();
        assert!(matches!(error, SendError::Keys(_)) && error.to_string().contains("n3"), "{error}");
        assert!(first.forced_keys(&command).await.unwrap().is_complete());
    }
    assert_eq!(first.keyring().unwrap().keys(), [key(2)]);
}

#[tokio::test(start_paused = true)]
async fn keys_locks_out_no_member_that_fails_during_the_check() {
    let [first, _second, third] = Net::new().pool_with(with_first_key).await;
    first.keys(&KeyCommand::Install(key(2))).await.unwrap();
    first.keys(&KeyCommand::Use(key(2))).await.unwrap();
    drop(third);

    // Each check waits for the silent member, which therefore fails during one of them.
    while status(&first, "n3") != Some(Status::Failed) {
        first.checked_keys(&KeyCommand::Remove(key(1))).await.unwrap_err();
    }
    assert_eq!(first.keyring().unwrap().keys(), [key(2), key(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_plain_node_passes_no_key_to_its_application() {
    let net = Net::new();
    let [first] = net.pool_with(with_first_key).await;
    let mut config = crate::net::config(2);
    with_first_key(&mut config);
    let (builder, mut messages) = memberlist::Builder::new(config.memberlist).messages();
    let plain = builder.start(net.bind(2)).await.unwrap();
    plain.join(addr(1)).await.unwrap();
    wait_for(&[&first], "n2", Status::Alive).await;

    let secret = key(b'K');
    for command in [KeyCommand::Install(secret.clone()), KeyCommand::Remove(secret.clone())] {
        assert_eq!(first.forced_keys(&command).await.unwrap().done, 1);
    }
    first.forced_keys(&KeyCommand::Use(secret)).await.unwrap();
    let list = Message::KeyResponse(KeyResponse { keys: vec![base64(b'K')], ..Default::default() });
    let response = QueryResponse { payload: list.encode(), ..Default::default() };
    let relay = Message::Relay(RelayHeader::default(), Message::QueryResponse(response).encode());
    first.memberlist().send_to(addr(2), relay.encode()).await.unwrap();
    first.send_event("deploy", "v7").unwrap();

    let mut seen = String::new();
    while let Ok(Some(message)) = timeout(BOUND, messages.next()).await {
        seen += &String::from_utf8_lossy(&message.payload);
    }
    assert!(seen.contains("deploy"));
    assert!(!seen.contains("KKKK") && !seen.contains(&base64(b'K')), "{seen}");
}
