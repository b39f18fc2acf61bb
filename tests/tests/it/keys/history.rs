//! What members record about keys and absent members: removals, given-up members, and the count of
//! messages.

use std::fs;
use std::time::Duration;

use memberlist::security::KeyringFile;
use memberlist::{KeysError, NodeId, WireFormat};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

async fn cluster(members: usize) -> Cluster {
    Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(members).await
}

fn names(members: &[NodeId]) -> Vec<&str> {
    members.iter().map(NodeId::as_str).collect()
}

fn blocking(error: KeysError) -> Vec<String> {
    let KeysError::WouldLockOut { report, .. } = error else { panic!("{error}") };
    report.failed.iter().map(ToString::to_string).collect()
}

/// Member 3 is lost with key 1. Member 2 is stopped before the forced removal of that key.
async fn with_missed_removal(format: WireFormat) -> Cluster {
    let mut cluster = Cluster::in_memory(1)
        .with_keyring_files(move |config| config.protocol.wire_format = format)
        .with_members(4)
        .await;
    cluster.crash(3).await;
    cluster.until_whole().await;
    assert_eq!(blocking(cluster.keys(0).rotate_to(key(2)).await.unwrap_err()), ["n003"]);
    cluster.stop(2).await;
    let report = cluster.keys(0).forced().rotate_to(key(2)).await.unwrap();
    assert_eq!(names(&report.left), ["n002"]);
    cluster
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_returning_member_drops_a_removed_key_and_admits_no_host_with_it() {
    for format in [WireFormat::Native, WireFormat::Mixed] {
        let mut cluster = with_missed_removal(format).await;
        // Only the files still have the removal.
        for i in [0, 1] {
            cluster.crash(i).await;
        }
        for i in [0, 1, 2] {
            cluster.start_member(i).await;
        }
        cluster.until_whole().await;
        cluster.until("the key is dropped", 2, || cluster.stored(2) == [fingerprint(2)]).await;
        cluster.start_member(3).await;
        assert!(cluster.members[&3].join(addr(2)).await.is_err());
        sleep(MINUTE * 5).await;
        assert_eq!(
            (cluster.held(3), cluster.members[&2].member_count()),
            (vec![fingerprint(1)], 3)
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_other_side_of_a_partition_drops_a_removed_key() {
    let cluster = cluster(10).await;
    cluster.keys(0).install(key(2)).await;
    cluster.keys(0).activate(fingerprint(2)).await.unwrap();
    let addrs: Vec<_> = (0..10).map(addr).collect();
    cluster.network().partition(&addrs[..3], &addrs[3..]);
    // The exchanges of histories have become rare by then.
    sleep(MINUTE * 12).await;
    cluster.keys(0).forced().remove(fingerprint(1)).await.unwrap();
    cluster.network().heal();
    cluster.until_whole().await;
    cluster.until("the key is dropped", 60, || cluster.all_hold(&[fingerprint(2)])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn in_the_mixed_format_a_member_that_has_missed_a_rotation_gets_the_key() {
    let cluster = Cluster::in_memory(1)
        .with_keyring_files(|config| config.protocol.wire_format = WireFormat::Mixed)
        .with_members(8)
        .await;
    let addrs: Vec<_> = (0..8).map(addr).collect();
    cluster.keys(7).rotate_to(key(2)).await.unwrap();
    cluster.network().partition(&addrs[..6], &addrs[6..]);
    sleep(MINUTE * 3).await;
    assert_eq!(blocking(cluster.keys(0).rotate_to(key(3)).await.unwrap_err()), ["n006", "n007"]);
    cluster.network().heal();
    cluster.until_whole().await;
    cluster.keys(0).rotate_to(key(3)).await.unwrap();
    assert!(cluster.all_hold(&[fingerprint(3)]));
}

#[tokio::test(start_paused = true)]
async fn the_only_seed_gets_the_key_of_a_rotation_that_it_has_missed() {
    let mut cluster = Cluster::in_memory(1)
        .with_keyring_files(|config| config.seeds.truncate(1))
        .with_members(3)
        .await;
    cluster.crash(0).await;
    cluster.until_whole().await;
    assert_eq!(blocking(cluster.keys(1).rotate_to(key(2)).await.unwrap_err()), ["n000"]);
    sleep(MINUTE).await;
    assert!(cluster.members[&1].health().await.unwrap().is_healthy());
    cluster.start_member(0).await;
    cluster.until("the seed has the key", 60, || cluster.held(0).contains(&fingerprint(2))).await;
    cluster.until_whole().await;
}

/// No member on the first side has activated key 2, so its removal needs no force.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn members_that_encrypt_with_a_removed_key_return_to_a_common_one() {
    let cluster = cluster(6).await;
    cluster.keys(0).install(key(2)).await;
    let addrs: Vec<_> = (0..6).map(addr).collect();
    cluster.network().partition(&addrs[..3], &addrs[3..]);
    sleep(MINUTE * 5).await;
    assert!(cluster.keys(0).remove(fingerprint(2)).await.unwrap().is_complete());
    assert!(cluster.keys(5).activate(fingerprint(2)).await.unwrap().is_complete());
    cluster.network().heal();
    cluster.until_whole().await;
    cluster.until("the key is dropped", 60, || cluster.all_hold(&[fingerprint(1)])).await;
}

#[tokio::test(start_paused = true)]
async fn a_start_finishes_an_interrupted_removal_if_the_file_is_writable() {
    for is_writable in [true, false] {
        let mut cluster = cluster(2).await;
        cluster.keys(0).rotate_to(key(2)).await.unwrap();
        cluster.crash(1).await;
        let file = cluster.keyring_file(1);
        let leftover =
            file.with_file_name(format!(".{}.{:016x}", file.file_name().unwrap().display(), 7));
        KeyringFile::save(&file, &[key(2), key(1)]).unwrap();
        fs::copy(&file, &leftover).unwrap();
        let mut permissions = fs::metadata(&file).unwrap().permissions();
        permissions.set_readonly(!is_writable);
        fs::set_permissions(&file, permissions).unwrap();

        cluster.start_member(1).await;
        sleep(MINUTE).await;
        assert_eq!(cluster.stored(1).contains(&fingerprint(1)), !is_writable);
        assert_eq!(cluster.keys(1).status().reload_error.is_none(), is_writable);
        assert!(!leftover.exists());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_keyring_file_is_reported_and_brings_no_key_back() {
    let mut cluster = cluster(3).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    for (restored, restarts) in [(&[1][..], false), (&[2, 1], false), (&[1, 2], true)] {
        KeyringFile::save(
            cluster.keyring_file(2),
            &restored.iter().map(|n| key(*n)).collect::<Vec<_>>(),
        )
        .unwrap();
        if restarts {
            cluster.crash(2).await;
            cluster.start_member(2).await;
            assert_eq!(cluster.held(2), [fingerprint(2)]);
        }
        sleep(MINUTE).await;
        assert!(cluster.all_hold(&[fingerprint(2)]));
        assert_eq!(names(&cluster.keys(0).list().await.stale), ["n002"]);
        assert!(cluster.keys(2).status().reload_error.unwrap().contains("stale"));
    }
    fs::copy(cluster.keyring_file(0), cluster.keyring_file(2)).unwrap();
    cluster
        .until("the file is current", 5, || cluster.keys(2).status().reload_error.is_none())
        .await;
    assert!(cluster.keys(0).list().await.stale.is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_installs_a_removed_key_again_and_a_stale_member_does_not_undo_that() {
    let mut cluster = cluster(3).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.stop(2).await;
    cluster.keys(0).with_grace(MINUTE * 10).rotate_to(key(1)).await.unwrap();
    cluster.start_member(2).await;
    cluster.until("all use the key again", 30, || cluster.all_hold(&[1, 2].map(fingerprint))).await;
    cluster.until("the grace period ends", 11 * 60, || cluster.all_hold(&[fingerprint(1)])).await;
}

#[tokio::test(start_paused = true)]
async fn an_edit_of_the_keyring_files_can_be_rolled_back() {
    let cluster = cluster(2).await;
    for edit in [&[2, 1][..], &[2], &[1, 2], &[1]] {
        for i in [0, 1] {
            KeyringFile::save(
                cluster.keyring_file(i),
                &edit.iter().map(|n| key(*n)).collect::<Vec<_>>(),
            )
            .unwrap();
        }
        let wanted: Vec<_> = edit.iter().map(|n| fingerprint(*n)).collect();
        cluster.until("the edit is applied", 30, || cluster.all_hold(&wanted)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_are_given_up_block_no_rotation() {
    let mut cluster = cluster(5).await;
    cluster.crash(3).await;
    cluster.crash(4).await;
    cluster.until_whole().await;
    for i in 0..3 {
        assert_eq!(blocking(cluster.keys(i).rotate().await.unwrap_err()), ["n003", "n004"]);
        assert_eq!(cluster.held(i).len(), 2, "a blocked rotation reuses its key");
    }
    for wrong in ["n001", "nobody"] {
        let error = cluster.keys(0).give_up(&["n003", wrong]).await.unwrap_err();
        assert_eq!(error, KeysError::NotFailed(wrong.to_owned()));
    }
    // This member misses the command, and has both names in its file.
    cluster.stop(2).await;
    assert_eq!(names(&cluster.keys(0).give_up(&["n003"]).await.unwrap().failed), ["n004"]);
    cluster.start_member(2).await;
    cluster.start_member(4).await;
    cluster.until_whole().await;
    sleep(MINUTE).await;
    for i in [2, 1] {
        let (new, _) = cluster.keys(i).rotate().await.unwrap();
        assert!(cluster.all_hold(&[new]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_left_while_another_was_down_blocks_no_rotation() {
    let mut cluster = cluster(4).await;
    sleep(MINUTE).await;
    cluster.stop(2).await;
    cluster.stop(3).await;
    cluster.start_member(2).await;
    sleep(MINUTE).await;
    cluster.keys(2).with_grace(Duration::ZERO).rotate().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_missed_leave_is_recorded_even_if_no_history_reports_it() {
    let mut cluster = cluster(3).await;
    sleep(MINUTE).await;
    cluster.stop(0).await;
    cluster.stop(2).await;
    cluster.start_member(0).await;

    // The seed's member table has the leave, and no further stream reaches that seed.
    cluster.members[&0].seed_results().await.unwrap();
    cluster.rules().block(addr(0), addr(1), memberlist_tests::Traffic::Streams);
    cluster.stop(1).await;
    cluster.until_whole().await;
    assert!(cluster.keys(0).list().await.failed.is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_member_estimates_the_messages_and_the_age_for_the_whole_cluster() {
    let mut cluster = cluster(10).await;
    sleep(MINUTE * 25).await;
    let sealed: u64 = (0..10).map(|i| cluster.keys(i).local()[0].sealed).sum();
    // A restarted member, and a new one without any files.
    cluster.crash(5).await;
    for i in [5, 10] {
        cluster.start_member(i).await;
    }
    sleep(Duration::from_secs(5)).await;
    for i in 0..=10 {
        let status = cluster.keys(i).status();
        let ratio = status.primary_messages as f64 / sealed as f64;
        assert!(
            (0.8..1.25).contains(&ratio) && status.primary_age >= MINUTE * 25,
            "n{i}: {status:?} for {sealed}"
        );
    }
    cluster.keys(0).rotate().await.unwrap();
    let status = cluster.keys(5).status();
    assert!(status.primary_messages < sealed / 10 && status.primary_age < MINUTE, "{status:?}");
}

#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn the_target_of_a_linked_keyring_is_written_with_the_files_beside_it() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {});
    let link = cluster.keyring_file(1);
    let volume = link.with_file_name("volume");
    fs::create_dir(&volume).unwrap();
    std::os::unix::fs::symlink("volume/ring", &link).unwrap();
    // An earlier release has stored an absent member beside the link.
    fs::write(link.with_extension("members"), "78\n").unwrap();
    cluster = cluster.with_members(2).await;
    assert_eq!(blocking(cluster.keys(0).rotate_to(key(2)).await.unwrap_err()), ["x"]);
    cluster.keys(0).give_up(&["x"]).await.unwrap();
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    assert!(link.is_symlink() && !link.with_extension("members").exists());
    assert_eq!(KeyringFile::load(volume.join("ring")).unwrap().keys, [key(2)]);
    assert!(volume.join("ring.history").exists() && volume.join("ring.members").exists());
}
