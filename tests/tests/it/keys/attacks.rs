//! Attacks on labels, keys and rotations, by peers without a key or with an old one.

use std::time::Duration;

use memberlist::security::{FRAME_HEAD, Label, Version, seal_frame};
use memberlist::{Builder, Encryption, NodeState};
use memberlist_tests::cluster::{join_all, until_state};
use memberlist_tests::keys::{encrypted, fingerprint, held, key, keyring, keys};
use memberlist_tests::{Cluster, Setup, TestNode, quick, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Returns the bytes of a stream with encrypted messages, as an eavesdropper records them.
fn captured(keys: &[u8], messages: &[(u8, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; FRAME_HEAD];
    bytes.extend_from_slice(b"M\x01");
    for (number, (kind, body)) in (0_u32..).zip(messages) {
        let frame = [&number.to_be_bytes()[..], &[1, *kind], body].concat();
        bytes.extend_from_slice(&(frame.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&frame);
    }
    let keyring = keyring(keys);
    let _ =
        seal_frame(&keyring, None, Version::V1, &Label::none(), &mut bytes, FRAME_HEAD).unwrap();
    bytes
}

async fn play(to: &TestNode, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(to.addr()).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    answer
}

/// Key 2 became known, so the rotation to it was undone. The attacker has recorded its requests,
/// and sends them again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_requests_about_keys_have_no_effect() {
    let cluster = Cluster::new(Setup::Net);
    let victim = cluster.start(Builder::new(encrypted("victim", &[1]))).await;
    let install = captured(&[1], &[(20, &[&[0, 1, 1][..], &[2; 32]].concat())]);
    let activate = captured(&[1], &[(20, &[&[0, 1, 2][..], &fingerprint(2).to_bytes()].concat())]);
    play(&victim, &install).await;
    let _ = keys(&victim).forced().remove(fingerprint(2)).await;
    assert_eq!(held(&victim), [fingerprint(1)]);
    play(&victim, &install).await;
    play(&victim, &activate).await;
    assert_eq!(held(&victim), [fingerprint(1)]);
}

/// An attacker without a key sends a member's reliable message again, and can't answer the
/// challenge.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_message_is_not_delivered() {
    let cluster = Cluster::new(Setup::Net);
    let (builder, mut messages) = Builder::new(encrypted("b", &[1])).messages();
    let b = cluster.start(builder).await;
    let head = [&[0, 4, 0][..], &[9; 16], b"\x01a\x01b"].concat();
    let stream = captured(&[1], &[(20, &head), (19, b"pay 10")]);
    for _ in 0..3 {
        play(&b, &stream).await;
    }
    b.shutdown().await;
    assert_eq!(messages.next().await, None);
}

/// Key 1 became known. Key 2 was installed on every node by hand, as the documentation describes.
/// Some nodes still have key 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_was_installed_by_hand_is_not_sent_to_nodes_with_the_old_one() {
    let cluster = Cluster::new(Setup::Net);
    let member = cluster.start(Builder::new(encrypted("member", &[2, 1]))).await;
    let attacker = cluster.start(Builder::new(encrypted("attacker", &[1]))).await;
    let _ = attacker.join([member.addr().to_string()]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(held(&attacker), [fingerprint(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_key_from_install_here_is_not_sent_to_nodes_with_the_old_one() {
    for is_here in [false, true] {
        let cluster = Cluster::in_memory(1);
        let member = cluster.start(Builder::new(encrypted("member", &[1]))).await;
        if is_here {
            keys(&member).install_here(key(2)).await.unwrap();
        } else {
            assert!(keys(&member).install(key(2)).await.is_complete());
        }
        keys(&member).activate_here(fingerprint(2)).await.unwrap();

        let host = cluster.start(Builder::new(encrypted("host", &[1]))).await;
        host.join(member.addr()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(held(&host).contains(&fingerprint(2)), !is_here);
    }
}

/// An attacker without a key sends a node's own request back as the answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirrored_request_is_not_accepted_as_an_answer() {
    let cluster = Cluster::new(Setup::Net);
    let node = cluster.start(Builder::new(encrypted("node", &[1]))).await;
    let mirror = TcpListener::bind((node.addr().ip(), 0)).await.unwrap();
    let at = mirror.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = mirror.accept().await.unwrap();
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                let _ = tokio::io::copy(&mut read, &mut write).await;
            });
        }
    });
    let joined = node.join([at.to_string()]).await;
    assert!(joined.is_err(), "joined a mirror: {joined:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_keyring_is_rotated() {
    let cluster = Cluster::new(Setup::Net);
    let all: Vec<u8> = (1..=63).collect();
    let node = cluster.start(Builder::new(encrypted("node", &all))).await;
    let (new, _) = keys(&node).forced().rotate().await.unwrap();
    assert_eq!(held(&node), [new]);
}

/// Attackers without a key send large messages slowly. Messages between members must still arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_without_a_key_do_not_use_up_the_memory_for_members() {
    let cluster = Cluster::new(Setup::Net);
    let a = cluster.start(Builder::new(encrypted("a", &[1]))).await;
    let (builder, mut messages) = Builder::new(encrypted("b", &[1])).messages();
    let b = cluster.start(builder).await;
    tokio::spawn(async move { while messages.next().await.is_some() {} });
    join_all(&[a.clone(), b.clone()]).await;
    let mut attackers = Vec::new();
    for size in [20_000_000_u32, 20_000_000, 20_000_000, 9_000_000] {
        let mut stream = TcpStream::connect(b.addr()).await.unwrap();
        let header = [&[0x0A][..], &size.to_be_bytes()].concat();
        let _ = stream.write_all(&header).await;
        // Send all but the last megabyte, and then small parts of it from time to time.
        let most = vec![0; size as usize - 1_000_000];
        let _ = tokio::time::timeout(Duration::from_secs(4), stream.write_all(&most)).await;
        attackers.push(tokio::spawn(async move {
            while stream.write_all(&[0; 20_000]).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }));
    }
    let sent = a.send_reliable("b", vec![7; 3_000_000]).await;
    for attacker in attackers.iter() {
        attacker.abort();
    }
    assert!(sent.is_ok(), "{sent:?}");
}

/// The keyring file cannot be written at first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_cannot_be_saved_fails() {
    let dir = std::env::temp_dir().join(format!("memberlist-rev4-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let mut config = quick("node");
    let file = dir.join("keyring.json");
    config.encryption = Some(Encryption::from_file(&file, vec![key(2), key(1)]).unwrap());
    let cluster = Cluster::new(Setup::Net);
    let node = cluster.start(Builder::new(config)).await;
    std::fs::remove_dir_all(&dir).unwrap();
    for _ in 0..2 {
        let removed = keys(&node).remove(fingerprint(1)).await;
        assert!(!removed.is_ok_and(|report| report.is_complete()), "the file still has key 1");
    }
    assert_eq!(keys(&node).list().await.unsaved.len(), 1);
    std::fs::create_dir_all(&dir).unwrap();
    assert!(keys(&node).remove(fingerprint(1)).await.unwrap().is_complete());
    std::fs::remove_dir_all(&dir).unwrap();
}

/// Both may fail, but neither may cut off a member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_rotations_cut_off_no_member() {
    for round in 0..8 {
        let cluster = Cluster::new(Setup::Net);
        let nodes = cluster
            .joined_with(4, |config| {
                config.encryption = Some(Encryption::new(keyring(&[1])));
            })
            .await;
        let (one, other) = (keys(&nodes[0]), keys(&nodes[3]));
        let late = async {
            tokio::time::sleep(Duration::from_millis(round * 3)).await;
            other.rotate_to(key(3)).await
        };
        let ended = tokio::join!(one.rotate_to(key(2)), late);
        let all: Vec<_> = nodes.iter().map(held).collect();
        for sealing in &all {
            let understood = all.iter().all(|held| held.contains(&sealing[0]));
            assert!(understood, "round {round}: {all:?} after {ended:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_reports_dead_members_that_were_reaped() {
    let cluster = Cluster::new(Setup::Net);
    let nodes = cluster
        .joined_with(3, |config| {
            config.protocol.gossip_to_the_dead_time = Duration::from_secs(1);
            config.encryption = Some(Encryption::new(keyring(&[1])));
        })
        .await;
    let gone = nodes[2].name().to_string();
    nodes[2].shutdown().await;
    until_state(&nodes[..2].iter().collect::<Vec<_>>(), &gone, NodeState::Dead).await;
    until("the dead member is reaped", || {
        nodes[0].known_members().iter().all(|m| m.id().as_str() != gone)
    })
    .await;
    assert!(matches!(
        keys(&nodes[0]).rotate_to(key(2)).await,
        Err(memberlist::KeysError::WouldLockOut { .. })
    ));
    let (_, report) = keys(&nodes[0]).forced().rotate().await.unwrap();
    let absent: Vec<_> = report.absent.iter().map(|id| id.as_str()).collect();
    assert_eq!(absent, [gone.as_str()]);
}

/// They get a plaintext error. Each encrypted error would count towards the key's limit of
/// messages, and the attacker could choose its place in a stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_without_a_key_get_no_encrypted_answers() {
    let cluster = Cluster::new(Setup::Net);
    let mut config = encrypted("node", &[1]);
    // The node encrypts nothing on its own.
    config.protocol.probe_interval = Duration::ZERO;
    config.protocol.push_pull_interval = Duration::ZERO;
    let node = cluster.start(Builder::new(config)).await;
    let frame = [&[0x0A, 0, 0, 0, 60, 1][..], b"captured-one", &[0; 47]].concat();
    let foreign = captured(&[2], &[(16, &[0, 0, 0, 1, b'x', 0])]);
    let labelled = [&[0xF4, 1, b'x'][..], &frame].concat();
    for data in [&frame, &frame[..30].to_vec(), &foreign, &labelled, &b"M\x01".to_vec()] {
        let answer = play(&node, data).await;
        assert!(matches!(answer.first(), None | Some(b'M')), "{answer:?} to {data:?}");
    }
    let answer = play(&node, &frame).await;
    assert!(String::from_utf8_lossy(&answer).contains("no key of the peer opens"), "{answer:?}");
    assert_eq!(keys(&node).local()[0].sealed, 0);
}

/// The only plaintext answer that a node accepts to an encrypted request is an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plaintext_error_is_reported_as_unauthenticated() {
    let cluster = Cluster::new(Setup::Net);
    let node = cluster.start(Builder::new(encrypted("node", &[1]))).await;
    // Answers with one frame: an error, and a push/pull without members.
    let refusal = b"M\x01\0\0\0\x08\0\0\0\0\x01\x16no";
    let state = b"M\x01\0\0\0\x0c\0\0\0\0\x01\x10\0\0\0\x01x\0";
    for (answer, expected) in [
        (&refusal[..], "unauthenticated answer: no"),
        (&state[..], "the data is not encrypted"),
        (&state[..3], "the data is not encrypted"),
    ] {
        let listener = TcpListener::bind((node.addr().ip(), 0)).await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(answer).await.unwrap();
            stream.shutdown().await.unwrap();
            let mut request = Vec::new();
            let _ = stream.read_to_end(&mut request).await;
        });
        let error = node.join([at.to_string()]).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
