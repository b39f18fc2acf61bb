//! Labels and encryption: which nodes can join, why others are rejected, and keys that change at
//! run time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use memberlist::protocol::DropReason;
use memberlist::security::{KeySize, KeyringFile, SecretKey};
use memberlist::{
    Builder, Bytes, Config, Delegate, Encryption, ExchangeError, InboundLabel, JoinError,
    KeyFailure, KeysError, NodeState, Transport,
};
use memberlist_tests::cluster::{join_all, until_state, with_reader};
use memberlist_tests::keys::{encrypted, fingerprint, held, key, keyring, keys};
use memberlist_tests::transport::Hooks;
use memberlist_tests::wait::{MAX_WAIT, until_async};
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, agree, quick, until};

scenarios! {
    keys: [
        clusters_with_different_labels_do_not_mix,
        a_running_cluster_gets_a_label,
        a_label_that_is_too_long_is_an_error,
        key_changes_that_would_cut_off_members_are_rejected,
        #[ignore = "slow"]
        a_key_rotation_loses_no_messages,
        a_stream_uses_one_key_until_its_end,
        a_repeated_rotation_continues_with_the_same_key,
        labels_and_key_rotations_work_together,
    ],
    missing_keys: [
        nodes_with_another_key_or_none_cannot_join_and_report_the_reason,
        rejected_packets_are_counted_by_reason,
        a_running_cluster_changes_to_encryption,
        requests_share_a_stream_while_keys_are_introduced,
        plaintext_requests_about_keys_are_rejected,
    ],
    large_state_with_keys: [
        a_node_with_a_large_state_and_another_key_receives_the_reason,
    ],
}

/// Returns why a join failed at its only address.
fn reason(error: &JoinError) -> &ExchangeError {
    let JoinError::NoneReached(seeds) = error else { panic!("{error}") };
    seeds[0].attempts[0].result.as_ref().unwrap_err()
}

async fn refused(joiner: &TestNode, seed: &TestNode) -> ExchangeError {
    let error = joiner.join([seed.addr().to_string()]).await.unwrap_err();
    assert_eq!(seed.member_count(), 1, "{} has joined", joiner.name());
    reason(&error).clone()
}

async fn drops(node: &TestNode, reason: DropReason) -> u64 {
    node.stats().await.unwrap().drops(reason)
}

async fn nodes_with_another_key_or_none_cannot_join_and_report_the_reason(setup: Setup) {
    let cluster = Cluster::new(setup);
    let seed = cluster.start(Builder::new(encrypted("seed", &[1]))).await;
    let wrong = cluster.start(Builder::new(encrypted("wrong", &[2]))).await;
    let plain = cluster.node("plain").await;

    let error = refused(&wrong, &seed).await;
    let ExchangeError::Refused { message, .. } = &error else { panic!("{error}") };
    assert!(
        message.contains("unauthenticated answer: no key of the peer opens the stream"),
        "{message}"
    );
    assert_eq!(drops(&seed, DropReason::WrongKey).await, 1);

    let error = refused(&plain, &seed).await;
    let ExchangeError::Refused { message, .. } = &error else { panic!("{error}") };
    assert!(message.contains("only encrypted streams"), "{message}");
    assert_eq!(drops(&seed, DropReason::PlaintextRefused).await, 1);

    // Now the node without keys is the seed.
    let error = {
        let error = seed.join([plain.addr().to_string()]).await.unwrap_err();
        reason(&error).clone()
    };
    assert!(matches!(&error, ExchangeError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("the peer has no keys"), "{error}");
    assert_eq!(drops(&plain, DropReason::NoKey).await, 1);

    let right = cluster.start(Builder::new(encrypted("right", &[2, 1]))).await;
    // The node can decrypt with its second key, but encrypts with one that the seed does not have.
    refused(&right, &seed).await;
    let right = cluster.start(Builder::new(encrypted("right", &[1, 2]))).await;
    join_all(&[seed, right]).await;
}

/// The node is still writing when it is rejected.
async fn a_node_with_a_large_state_and_another_key_receives_the_reason(setup: Setup) {
    struct Large;
    impl Delegate for Large {
        fn local_state(&self, _: bool) -> Bytes {
            vec![1; 12 << 20].into()
        }
    }
    let cluster = Cluster::new(setup);
    let seed = cluster.start(Builder::new(encrypted("seed", &[1]))).await;
    let mut config = encrypted("joiner", &[2]);
    config.protocol.compression = false;
    let joiner = cluster.start(Builder::new(config).delegate(Large)).await;
    for _ in 0..10 {
        let error = refused(&joiner, &seed).await;
        assert!(error.to_string().contains("no key of the peer opens the stream"), "{error}");
    }
}

async fn rejected_packets_are_counted_by_reason(setup: Setup) {
    let cluster = Cluster::new(setup);
    let labelled = |name: &str, label: &str, keys: &[u8]| {
        let mut config = encrypted(name, keys);
        config.label = label.to_owned();
        config
    };
    let victim = cluster.start(Builder::new(labelled("victim", "a", &[1]))).await;
    let senders = [
        (labelled("other-key", "a", &[2]), DropReason::WrongKey),
        (labelled("other-label", "b", &[1]), DropReason::LabelMismatch),
        (labelled("no-label", "", &[1]), DropReason::LabelMissing),
        (quick("nothing"), DropReason::LabelMissing),
        (
            {
                let mut config = quick("no-key");
                config.label = "a".to_owned();
                config
            },
            DropReason::PlaintextRefused,
        ),
    ];
    for (config, reason) in senders {
        let before = drops(&victim, reason).await;
        let sender = cluster.start(Builder::new(config)).await;
        sender.send_to(victim.addr(), b"hello".as_slice()).await.unwrap();
        until_async("the packet is counted", || async { drops(&victim, reason).await > before })
            .await;
    }
    // Now the victim has neither a label nor keys.
    let victim = cluster.node("open").await;
    let sender = cluster.start(Builder::new(labelled("sender", "a", &[1]))).await;
    sender.send_to(victim.addr(), b"hello".as_slice()).await.unwrap();
    until_async("the unexpected label is counted", || async {
        drops(&victim, DropReason::LabelUnexpected).await == 1
    })
    .await;
    let sender = cluster.start(Builder::new(encrypted("sealer", &[1]))).await;
    sender.send_to(victim.addr(), b"hello".as_slice()).await.unwrap();
    until_async("the missing key is counted", || async {
        drops(&victim, DropReason::NoKey).await == 1
    })
    .await;
}

async fn clusters_with_different_labels_do_not_mix(setup: Setup) {
    let cluster = Cluster::new(setup);
    let labelled = |name: &str, label: &str| {
        let mut config = quick(name);
        config.label = label.to_owned();
        config
    };
    let a = cluster.start(Builder::new(labelled("a", "blue"))).await;
    let b = cluster.start(Builder::new(labelled("b", "red"))).await;
    let error = refused(&b, &a).await;
    assert!(error.to_string().contains("another label"), "{error}");
    assert_eq!(drops(&a, DropReason::LabelMismatch).await, 1);
    let c = cluster.start(Builder::new(labelled("c", "blue"))).await;
    join_all(&[a, c]).await;
}

/// First all nodes accept the label, then all send it, then all check it. Each step replaces one
/// node after another.
async fn a_running_cluster_gets_a_label(setup: Setup) {
    for key in [None, Some(1)] {
        let step = |name: &str, label: &str, outgoing: bool, inbound: InboundLabel| {
            let mut config = quick(name);
            config.label = label.to_owned();
            config.label_outgoing = outgoing;
            config.inbound_label = inbound;
            config.encryption = key.map(|n| Encryption::new(keyring(&[n])));
            config
        };
        let cluster = Cluster::new(setup);
        let steps = [
            ("", true, InboundLabel::Check),
            ("blue", false, InboundLabel::Optional),
            ("blue", true, InboundLabel::Optional),
            ("blue", true, InboundLabel::Check),
        ];
        let mut nodes: Vec<TestNode> = Vec::new();
        for (label, outgoing, inbound) in steps {
            for i in 0..3 {
                // One node at a time is replaced.
                if let Some(old) = nodes.get(i) {
                    old.leave(Duration::from_secs(30)).await.unwrap();
                    old.shutdown().await;
                }
                let config = step(&format!("n{i}"), label, outgoing, inbound);
                let node = cluster.start(Builder::new(config)).await;
                let other = nodes.iter().enumerate().find(|(j, _)| *j != i);
                if let Some((_, other)) = other {
                    node.join([other.addr().to_string()]).await.unwrap();
                }
                match nodes.get_mut(i) {
                    Some(place) => *place = node,
                    None => nodes.push(node),
                }
                agree(&nodes.iter().collect::<Vec<_>>()).await;
            }
        }
        // Now no node can join without the label.
        let unlabelled =
            cluster.start(Builder::new(step("x", "", true, InboundLabel::Check))).await;
        unlabelled.join([nodes[0].addr().to_string()]).await.unwrap_err();
    }
}

async fn a_label_that_is_too_long_is_an_error(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut config = quick("a");
    config.label = "x".repeat(256);
    let error = cluster.try_start(Builder::new(config), cluster.transport()).await.unwrap_err();
    assert!(error.to_string().contains("255"), "{error}");
}

/// First all nodes get keys, then all encrypt, then all reject plaintext.
async fn a_running_cluster_changes_to_encryption(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster
        .joined_with(4, |config| {
            let mut encryption = Encryption::new(keyring(&[1]));
            encryption.encrypt_outgoing = false;
            encryption.verify_incoming = false;
            config.encryption = Some(encryption);
        })
        .await;
    let plain = cluster.node("plain").await;
    plain.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&nodes.iter().chain([&plain]).collect::<Vec<_>>()).await;
    // A node that has no keys yet is replaced by one that has.
    plain.leave(Duration::from_secs(30)).await.unwrap();
    plain.shutdown().await;
    until_state(&nodes.iter().collect::<Vec<_>>(), "plain", NodeState::Left).await;

    let mut logs = Vec::new();
    for node in &nodes {
        logs.push(EventLog::of(node).await);
    }
    for step in [
        |node: &TestNode| keys(node).set_encrypt_outgoing(true),
        |node: &TestNode| keys(node).set_verify_incoming(true),
    ] {
        for node in &nodes {
            step(node);
            // Packets still pass between this node and all others, in both directions.
            for other in nodes.iter().filter(|other| other.name() != node.name()) {
                until_async("both pings are answered", || async {
                    node.ping(other.name()).await.is_ok() && other.ping(node.name()).await.is_ok()
                })
                .await;
            }
        }
    }
    assert!(keys(&nodes[0]).encrypts_outgoing() && keys(&nodes[0]).verifies_incoming());
    let newcomer = cluster.start(Builder::new(encrypted("new", &[1]))).await;
    newcomer.join([nodes[3].addr().to_string()]).await.unwrap();
    agree(&nodes.iter().chain([&newcomer]).collect::<Vec<_>>()).await;
    for node in &nodes {
        assert_eq!(drops(node, DropReason::PlaintextRefused).await, 0, "{}", node.name());
    }
    for log in &logs {
        assert_eq!(log.gone(), [] as [&str; 0]);
    }
}

/// Counts the streams that a node accepts.
#[derive(Default)]
struct AcceptedStreams(AtomicUsize);

impl Hooks for AcceptedStreams {
    fn stream_guard(&self) -> Option<Box<dyn Send>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        None
    }
}

/// The sender has keys and does not use them yet. The receiver already encrypts its answers.
async fn requests_share_a_stream_while_keys_are_introduced(setup: Setup) {
    const REQUESTS: usize = 100;
    let introducing = |name: &str, encrypts: bool| {
        let mut config = encrypted(name, &[1]);
        let encryption = config.encryption.as_mut().unwrap();
        encryption.encrypt_outgoing = encrypts;
        encryption.verify_incoming = false;
        // The pings of late probes would open further streams.
        config.protocol.probe_interval = Duration::ZERO;
        Builder::new(config)
    };
    let cluster = Cluster::new(setup);
    let accepted = Arc::new(AcceptedStreams::default());
    let (builder, mut requests) = introducing("receiver", true).requests();
    let receiver = cluster.start_with_hooks(builder, accepted.clone()).await;
    let sender = cluster.start(introducing("sender", false)).await;
    sender.join(receiver.addr()).await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond("done");
        }
    });

    for _ in 0..REQUESTS {
        sender.request("receiver", "hello", MAX_WAIT).await.unwrap();
    }

    // The join, crash detection and state exchanges also have streams.
    let streams = accepted.0.load(Ordering::Relaxed);
    assert!(streams < REQUESTS / 10, "{streams} streams");
}

async fn key_changes_that_would_cut_off_members_are_rejected(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster
        .joined_with(3, |config| {
            config.encryption = Some(Encryption::new(keyring(&[1])));
        })
        .await;
    let report = keys(&nodes[0]).list().await;
    assert_eq!(report.keys()[&fingerprint(1)].primary_of, 3);
    let error = keys(&nodes[0]).activate(fingerprint(2)).await.unwrap_err();
    let KeysError::WouldCutOff { members, .. } = &error else { panic!("{error}") };
    assert_eq!(members.len(), 3);

    let report = keys(&nodes[0]).install(key(2)).await;
    assert!(report.is_complete(), "{report:?}");
    assert_eq!(report.keys()[&fingerprint(2)].holders, 3);
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(1), fingerprint(2)]));
    // A second installation has no effect.
    assert!(keys(&nodes[2]).install(key(2)).await.is_complete());

    let error = keys(&nodes[0]).remove(fingerprint(1)).await.unwrap_err();
    assert!(matches!(error, KeysError::WouldCutOff { step: "remove", .. }), "{error}");
    // Even if forced, no member removes the key with which it encrypts.
    let report = keys(&nodes[0]).forced().remove(fingerprint(1)).await.unwrap();
    assert_eq!(report.failures().count(), 3);
    assert!(report.failures().all(|(_, why)| matches!(why, KeyFailure::Refused(_))));

    assert!(keys(&nodes[1]).activate(fingerprint(2)).await.unwrap().is_complete());
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(2), fingerprint(1)]));
    assert!(keys(&nodes[2]).remove(fingerprint(1)).await.unwrap().is_complete());
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(2)]));
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

/// Meanwhile one member is down, and a new node joins.
async fn a_key_rotation_loses_no_messages(setup: Setup) {
    let with_long_timeouts = |mut config: Config| {
        // On a busy machine, a shorter suspicion could declare a live member dead.
        config.protocol.suspicion_mult = 10;
        config
    };
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for i in 0..4 {
        let config = with_long_timeouts(encrypted(&format!("n{i}"), &[1]));
        nodes.push(cluster.start(Builder::new(config)).await);
    }
    let (builder, mut messages) =
        Builder::new(with_long_timeouts(encrypted("receiver", &[1]))).messages();
    let receiver = cluster.start(builder).await;
    nodes.push(receiver.clone());
    join_all(&nodes).await;

    let away = nodes[3].addr();
    let (sender, stop) = (nodes[0].clone(), Arc::new(AtomicBool::new(false)));
    let stopped = Arc::clone(&stop);
    let sending = tokio::spawn(async move {
        let mut sent = 0_u64;
        while !stopped.load(Ordering::Relaxed) {
            sender.send_reliable("receiver", sent.to_be_bytes().to_vec()).await.unwrap();
            sent += 1;
        }
        sent
    });
    let taking = tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        while let Some(message) = messages.next().await {
            let number = u64::from_be_bytes(message.payload.as_ref().try_into().unwrap());
            assert!(seen.insert(number), "message {number} arrived twice");
        }
        seen
    });

    nodes[3].shutdown().await;
    let survivors: Vec<&TestNode> = nodes[..3].iter().chain([&receiver]).collect();
    until_state(&survivors, "n3", NodeState::Dead).await;
    // A node that has only the old key joins when the new one is already in use.
    assert!(keys(&nodes[1]).install(key(2)).await.is_complete());
    assert!(keys(&nodes[1]).activate(fingerprint(2)).await.unwrap().is_complete());
    let newcomer =
        cluster.start(Builder::new(with_long_timeouts(encrypted("newcomer", &[1])))).await;
    newcomer.join([nodes[0].addr().to_string()]).await.unwrap();
    until("the new node encrypts with the new key", || held(&newcomer)[0] == fingerprint(2)).await;
    let all: Vec<&TestNode> = survivors.iter().copied().chain([&newcomer]).collect();
    agree(&all).await;

    // Another member completes the rotation, without the member that has failed.
    let report = keys(&nodes[2]).forced().rotate_to(key(2)).await.unwrap();
    assert!(report.is_complete());
    let absent: Vec<_> = report.absent.iter().map(|id| id.as_str()).collect();
    assert_eq!(absent, ["n3"]);
    assert!(all.iter().all(|node| held(node) == [fingerprint(2)]));

    // The member that was down returns with the old key. It cannot join, and reports the reason.
    let back =
        cluster.start_at(away, Builder::new(with_long_timeouts(encrypted("n3", &[1])))).await;
    let error = back.join([nodes[0].addr().to_string()]).await.unwrap_err();
    match (setup, reason(&error)) {
        (Setup::QuicWithKeys, reason) => {
            assert!(reason.to_string().contains("no common key"), "{reason}")
        }
        (_, ExchangeError::Refused { message, .. }) => {
            assert!(message.contains("no key of the peer"), "{message}")
        }
        _ => panic!("{error}"),
    }
    back.shutdown().await;
    let back =
        cluster.start_at(away, Builder::new(with_long_timeouts(encrypted("n3", &[2])))).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    let all: Vec<&TestNode> = all.into_iter().chain([&back]).collect();
    agree(&all).await;

    stop.store(true, Ordering::Relaxed);
    let sent = sending.await.unwrap();
    receiver.shutdown().await;
    let seen = taking.await.unwrap();
    assert!(sent > 10);
    assert_eq!(seen.len() as u64, sent, "of the messages that were acknowledged");
}

/// The receiver confirms a message with the key of that message, which the sender has removed in
/// the meantime.
async fn a_stream_uses_one_key_until_its_end(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ring = keyring(&[1]);
    let mut config = quick("sender");
    config.encryption = Some(Encryption::new(ring.clone()));
    // The nodes end with different keys, so probes would fail.
    config.protocol.probe_interval = Duration::ZERO;
    let sender = cluster.start(Builder::new(config)).await;
    let mut config = encrypted("receiver", &[1]);
    // When one message waits for the application, the next one is not confirmed.
    config.message_capacity = 1;
    config.protocol.probe_interval = Duration::ZERO;
    let (builder, mut messages) = Builder::new(config).messages();
    let receiver = cluster.start(builder).await;
    join_all(&[sender.clone(), receiver.clone()]).await;
    // The second message may reuse the stream of the first one.
    cluster.rules().start_recording();
    sender.send_reliable("receiver", "first").await.unwrap();

    // No other stream or packet is this long, even with compression.
    let long: String = (0..=u8::MAX)
        .flat_map(|n| fingerprint(n).to_string().into_bytes())
        .map(char::from)
        .collect();
    let second = {
        let (sender, long) = (sender.clone(), long.clone());
        tokio::spawn(async move { sender.send_reliable("receiver", long).await })
    };
    until("the second message is encrypted", || cluster.rules().longest_recording() > 2000).await;
    ring.install(key(2)).unwrap();
    ring.activate(&fingerprint(2)).unwrap();
    ring.remove(&fingerprint(1)).unwrap();
    assert!(!second.is_finished());
    for text in ["first", &long] {
        assert_eq!(
            memberlist_tests::within("a message", messages.next()).await.unwrap().payload,
            text
        );
    }
    second.await.unwrap().unwrap();
}

async fn a_repeated_rotation_continues_with_the_same_key(setup: Setup) {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("keys");
    std::fs::create_dir_all(&dir).unwrap();
    let file = dir.join("keyring.json");
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for i in 0..3 {
        let mut config = encrypted(&format!("n{i}"), &[1]);
        config.protocol.suspicion_mult = 10;
        let own_file = if i == 2 { file.clone() } else { parent.path().join(&config.name) };
        config.encryption = Some(Encryption::from_file(own_file, vec![key(1)]).unwrap());
        nodes.push(cluster.start(Builder::new(config)).await);
    }
    join_all(&nodes).await;
    // One member cannot save its keys. It reports that, and the rotation stops for all members.
    // To delete the directory would race with the node, which writes its members there.
    std::fs::rename(&dir, parent.path().join("moved")).unwrap();
    let error = keys(&nodes[0]).rotate().await.unwrap_err();
    let KeysError::Incomplete { step: "install", report } = &error else { panic!("{error}") };
    let failed: Vec<_> = report.failures().map(|(id, _)| id.as_str()).collect();
    assert_eq!(failed, ["n2"]);
    assert!(error.to_string().contains("not saved"), "{error}");
    assert!(nodes.iter().all(|node| held(node)[0] == fingerprint(1)));
    agree(&nodes.iter().collect::<Vec<_>>()).await;

    std::fs::create_dir_all(&dir).unwrap();
    let begun = held(&nodes[0])[1];
    let (new, _) = keys(&nodes[0]).rotate().await.unwrap();
    assert_eq!(new, begun);
    assert!(nodes.iter().all(|node| held(node) == [new]));
    let saved = KeyringFile::load(&file).unwrap();
    let saved: Vec<_> = saved.keys.iter().map(SecretKey::fingerprint).collect();
    assert_eq!(saved, [new]);
    assert_eq!(keys(&nodes[0]).local()[0].size, KeySize::Bits256);
}

/// They are rejected even while the node accepts plaintext.
async fn plaintext_requests_about_keys_are_rejected(setup: Setup) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let cluster = Cluster::new(setup);
    let mut encryption = Encryption::new(keyring(&[1]));
    encryption.verify_incoming = false;
    let mut config = quick("victim");
    config.encryption = Some(encryption);
    let victim = cluster.start(Builder::new(config)).await;
    let dialler = cluster.transport();
    let mut stream = dialler.open_stream(&victim.addr().into(), MAX_WAIT).await.unwrap();
    // Topic 1, install, 16 bytes.
    let body = [&[0, 1, 1][..], &[7; 16]].concat();
    let frame = [&[0, 0, 0, 0, 1, 20][..], &body].concat();
    let bytes = [b"M\x01", &(frame.len() as u32).to_be_bytes()[..], &frame].concat();
    stream.write_all(&bytes).await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    // The answer is encrypted, so the test checks only that the keys are the same.
    assert!(!answer.is_empty());
    assert_eq!(held(&victim), [fingerprint(1)]);
}

async fn labels_and_key_rotations_work_together(setup: Setup) {
    let cluster = Cluster::new(setup);
    let with = |name: &str, label: &str| {
        let mut config = encrypted(name, &[1]);
        config.label = label.to_owned();
        with_reader(config)
    };
    let a = cluster.start(with("a", "blue")).await;
    let b = cluster.start(with("b", "blue")).await;
    b.join([a.addr().to_string()]).await.unwrap();
    agree(&[&a, &b]).await;
    let new = fingerprint(2);
    let report = a.keys().unwrap().rotate_to(key(2)).await.unwrap();
    assert_eq!(report.failures().count(), 0);
    assert_eq!((held(&a), held(&b)), (vec![new], vec![new]));
    b.send_reliable("a", "under the new key").await.unwrap();

    let red = cluster.start(with("red", "red")).await;
    let error = red.join([a.addr().to_string()]).await.unwrap_err();
    // This node has the old key too, and QUIC checks the key before the label.
    let cause = if setup == Setup::QuicWithKeys { "no common key" } else { "label" };
    assert!(error.to_string().contains(cause), "{error}");
    let late = cluster.start(with("late", "blue")).await;
    late.join([a.addr().to_string()]).await.unwrap_err();
    assert_eq!(a.member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_running_node_can_accept_plaintext_again() {
    let cluster = Cluster::in_memory(1);
    let node = cluster.start(Builder::new(encrypted("node", &[1]))).await;
    let plain = cluster.node("plain").await;
    keys(&node).set_encrypt_outgoing(false);
    plain.join(node.addr()).await.unwrap_err();

    keys(&node).set_verify_incoming(false);
    plain.join(node.addr()).await.unwrap();
}
