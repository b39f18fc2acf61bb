//! Key changes while members are cut off, and keyring files that change from outside.

use std::path::Path;
use std::time::Duration;

use memberlist::protocol::DropReason;
use memberlist::security::KeyringFile;
use memberlist::{Builder, Config, Encryption, Finding, KeysError, NodeId};
use memberlist_tests::cluster::{addrs, join_all, quick};
use memberlist_tests::keys::{fingerprint, held, key, keyring, keys};
use memberlist_tests::wait::until_async;
use memberlist_tests::{Cluster, Setup, TestNode, agree, until};

scenarios! {
    keys: [
        a_region_returns_after_a_rotation_during_its_cut,
        a_host_with_only_the_join_key_joins_after_rotations,
        a_member_whose_older_key_no_peer_has_takes_the_newer_one,
        a_forced_rotation_locks_out_and_health_names_the_key,
        a_restart_during_a_rotation_forgets_no_failed_member,
        edits_of_a_secret_rotate_the_key,
        a_keyring_file_that_is_broken_or_premature_cuts_off_nobody,
    ],
}

/// Starts five nodes, and cuts off the last two until both sides have declared each other dead.
async fn split(cluster: &Cluster) -> Vec<TestNode> {
    let nodes = cluster.joined_with(5, |config| {
        config.encryption = Some(Encryption::new(keyring(&[1])));
        config.protocol.reconnect_interval = Duration::from_millis(500);
    });
    let nodes = nodes.await;
    let all: Vec<_> = nodes.iter().collect();
    cluster.rules().partition(&addrs(&all[..3]), &addrs(&all[3..]));
    agree(&all[..3]).await;
    agree(&all[3..]).await;
    nodes
}

fn names(members: &[NodeId]) -> Vec<&str> {
    members.iter().map(NodeId::as_str).collect()
}

async fn a_region_returns_after_a_rotation_during_its_cut(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = split(&cluster).await;
    // No member needs a key that was never activated.
    assert!(keys(&nodes[0]).install(key(3)).await.is_complete());
    assert!(keys(&nodes[1]).remove(fingerprint(3)).await.unwrap().is_complete());

    let rotated = keys(&nodes[0]).rotate_to(key(2)).await;
    let removed = keys(&nodes[1]).remove(fingerprint(1)).await;
    for error in [rotated.unwrap_err(), removed.unwrap_err()] {
        assert!(matches!(error, KeysError::WouldLockOut { .. }), "{error}");
        assert!(
            ["n3, n4", "--force"].iter().all(|part| error.to_string().contains(part)),
            "{error}"
        );
    }
    assert_eq!(held(&nodes[2]), [2, 1].map(fingerprint));

    cluster.rules().heal();
    until("all have the key", || nodes.iter().all(|node| held(node).contains(&fingerprint(2))))
        .await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    let report = keys(&nodes[0]).rotate_to(key(2)).await.unwrap();
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(2)]));
    assert_eq!(names(&report.unsaved), ["n0", "n1", "n2", "n3", "n4"]);
    assert!(keys(&nodes[4]).status().is_unsaved);
}

async fn a_member_whose_older_key_no_peer_has_takes_the_newer_one(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = split(&cluster).await;
    // The small side receives the key of the large side after its own, so it may not send its own.
    assert!(keys(&nodes[3]).install(key(3)).await.is_complete());
    assert!(keys(&nodes[3]).activate(fingerprint(3)).await.unwrap().is_complete());
    assert!(keys(&nodes[3]).install(key(2)).await.is_complete());
    keys(&nodes[0]).forced().rotate_to(key(2)).await.unwrap();

    cluster.rules().heal();
    until("all use the newer key", || nodes.iter().all(|node| held(node)[0] == fingerprint(2)))
        .await;
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    assert_eq!(held(&nodes[0]), [fingerprint(2)]);
}

async fn a_forced_rotation_locks_out_and_health_names_the_key(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = split(&cluster).await;
    let report = keys(&nodes[0]).forced().rotate_to(key(2)).await.unwrap();
    assert_eq!(names(&report.failed), ["n3", "n4"]);
    cluster.rules().heal();
    let names_key = |findings: &[Finding]| {
        matches!(findings, [Finding::WrongKey(_), ..])
            && !findings.iter().any(Finding::blames_network)
    };
    until_async("both sides name the key", async || {
        names_key(&nodes[4].health().await.unwrap().findings)
            && names_key(&nodes[0].explain("n4").await.unwrap().unwrap().findings)
    })
    .await;
    assert_eq!(held(&nodes[4]), [fingerprint(1)]);
    assert!(!nodes[4].health().await.unwrap().is_healthy());
    assert!(!names_key(&nodes[0].health().await.unwrap().findings));
}

/// Replaces a node's file by the swap of a symbolic link, as Kubernetes does. On Windows, such
/// links need privileges.
fn publish(directory: &Path, node: &str, numbers: &[u8]) {
    let version = directory.join(format!("{node}-{numbers:?}"));
    KeyringFile::save(&version, &numbers.iter().map(|n| key(*n)).collect::<Vec<_>>()).unwrap();
    #[cfg(unix)]
    std::os::unix::fs::symlink(version, directory.join("next")).unwrap();
    #[cfg(not(unix))]
    std::fs::copy(version, directory.join("next")).unwrap();
    std::fs::rename(directory.join("next"), directory.join(node)).unwrap();
}

async fn with_secrets(cluster: &Cluster, directory: &Path) -> Vec<TestNode> {
    let nodes = cluster.joined_with(2, |config| {
        publish(directory, &config.name, &[1]);
        config.encryption =
            Some(Encryption::from_file(directory.join(&config.name), Vec::new()).unwrap());
    });
    nodes.await
}

/// Sends messages in both directions until the condition holds.
async fn talk_until(nodes: &[TestNode], what: &str, holds: impl Fn() -> bool) {
    until_async(what, async || {
        for (from, to) in [(&nodes[0], "n1"), (&nodes[1], "n0")] {
            from.send_reliable(to, "stream").await.unwrap();
            assert_eq!(from.stats().await.unwrap().drops(DropReason::WrongKey), 0);
            from.send(to, "packet").await.unwrap();
        }
        holds()
    })
    .await;
}

async fn edits_of_a_secret_rotate_the_key(setup: Setup) {
    let cluster = Cluster::new(setup);
    let directory = tempfile::tempdir().unwrap();
    let nodes = with_secrets(&cluster, directory.path()).await;
    for edit in [&[1, 2][..], &[2, 1], &[2]] {
        for node in nodes.iter() {
            publish(directory.path(), node.name(), edit);
        }
        let wanted: Vec<_> = edit.iter().map(|n| fingerprint(*n)).collect();
        talk_until(&nodes, "the edit is applied", || nodes.iter().all(|node| held(node) == wanted))
            .await;
        let report = keys(&nodes[0]).list().await;
        assert!(report.is_complete() && report.unsaved.is_empty(), "{report:?}");
    }
    assert!(directory.path().join("n0").is_symlink());
}

async fn a_keyring_file_that_is_broken_or_premature_cuts_off_nobody(setup: Setup) {
    let cluster = Cluster::new(setup);
    let directory = tempfile::tempdir().unwrap();
    let nodes = with_secrets(&cluster, directory.path()).await;
    let error = || keys(&nodes[0]).status().reload_error.unwrap_or_default();
    std::fs::write(directory.path().join("n0"), "[oops").unwrap();
    until("the broken file is reported", || error().contains("not a JSON array")).await;
    assert_eq!(held(&nodes[0]), [fingerprint(1)]);

    publish(directory.path(), "n0", &[2]);
    talk_until(&nodes, "the node waits for the other one", || error().contains("cut off n1")).await;
    assert_eq!(held(&nodes[0]), [1, 2].map(fingerprint));
    publish(directory.path(), "n1", &[2]);
    until("both have the new key alone", || {
        error().is_empty() && nodes.iter().all(|node| held(node) == [fingerprint(2)])
    })
    .await;
    talk_until(&nodes, "no packet was lost", || true).await;
}

async fn a_restart_during_a_rotation_forgets_no_failed_member(setup: Setup) {
    let cluster = Cluster::new(setup);
    let directory = tempfile::tempdir().unwrap();
    let start = async |name: &str| {
        let mut config = quick(name);
        config.encryption =
            Some(Encryption::from_file(directory.path().join(name), vec![key(1)]).unwrap());
        cluster.start(Builder::new(config)).await
    };
    let (mut a, b) = (start("a").await, start("b").await);
    join_all(&[a.clone(), b.clone()]).await;
    b.shutdown().await;
    let file = directory.path().join("a.members");
    let is_stored = || std::fs::read_to_string(&file).is_ok_and(|text| text.starts_with("62"));
    until("the member is stored", is_stored).await;
    // The first restart precedes the rotation, and the second one interrupts it.
    for _ in 0..2 {
        a.shutdown().await;
        a = start("a").await;
        let error = keys(&a).rotate_to(key(2)).await.unwrap_err();
        assert!(
            matches!(&error, KeysError::WouldLockOut { report, .. } if names(&report.failed) == ["b"]),
            "{error}"
        );
    }
    let b = start("b").await;
    b.join(a.addr()).await.unwrap();
    until("the member has the new key", || held(&b)[0] == fingerprint(2)).await;
    agree(&[&a, &b]).await;
    keys(&a).rotate_to(key(2)).await.unwrap();
    assert!(!directory.path().join("a.rotation").exists());
}

async fn a_host_with_only_the_join_key_joins_after_rotations(setup: Setup) {
    let cluster = Cluster::new(setup);
    let with_join_key =
        |config: &mut Config| config.encryption = Some(Encryption::from_join_key(key(1)));
    let mut nodes = cluster.joined_with(2, with_join_key).await;
    for new in 2..=3 {
        keys(&nodes[0]).rotate_to(key(new)).await.unwrap();
    }

    let mut config = quick("new");
    with_join_key(&mut config);
    let new = cluster.start(Builder::new(config)).await;
    new.join(nodes[1].addr()).await.unwrap();
    nodes.push(new);
    let all: Vec<_> = nodes.iter().collect();
    let have_the_key = || all.iter().all(|node| held(node) == [fingerprint(3), fingerprint(1)]);
    until("the new member has the key", have_the_key).await;
    agree(&all).await;
}
