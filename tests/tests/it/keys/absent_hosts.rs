//! Without a join key, an absent host delays the removal of the keys that it may need, and nothing
//! else. All tests run in virtual time.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use memberlist::security::KeyringFile;
use memberlist::{Config, Finding, KeysError};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(120);
const DAY: Duration = Duration::from_secs(86_400);

fn scheduled(config: &mut Config) {
    config.encryption.as_mut().unwrap().rotate_every = Some(INTERVAL);
    config.protocol.reconnect_timeout = INTERVAL * 3 / 2;
}

async fn start(members: usize) -> Cluster {
    Cluster::in_memory(1).with_keyring_files(scheduled).with_members(members).await
}

/// Lets these intervals pass, and returns how often the member has changed its primary key.
async fn count_rotations(cluster: &Cluster, member: usize, intervals: u32) -> usize {
    let mut primaries = BTreeSet::new();
    for _ in 0..intervals * 4 {
        primaries.insert(cluster.primary(member));
        sleep(INTERVAL / 4).await;
    }
    primaries.insert(cluster.primary(member));
    primaries.len() - 1
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lost_hosts_delay_no_new_key_and_keep_only_their_own() {
    let mut cluster = start(4).await;
    sleep(INTERVAL + SECOND * 20).await;
    assert_ne!(cluster.primary(0), fingerprint(1));

    let mut rotations = 0;
    for lost in 3..12 {
        cluster.crash(lost).await;
        fs::copy(cluster.keyring_file(0), cluster.keyring_file(lost + 1)).unwrap();
        cluster.start_member(lost + 1).await;
        rotations += count_rotations(&cluster, 0, 1).await;
        assert!(cluster.held(0).len() <= 3, "after {lost}: {:?}", cluster.held(0));
        assert!(!cluster.held(0).contains(&fingerprint(1)));
    }
    assert!(rotations >= 8, "{rotations} rotations");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_seed_that_has_left_keeps_no_key_after_a_restart_of_all_members() {
    let mut cluster = start(4).await;
    cluster.stop(1).await;
    count_rotations(&cluster, 0, 2).await;
    for i in [0, 2, 3] {
        cluster.crash(i).await;
    }
    for i in [0, 2, 3] {
        cluster.start_member(i).await;
    }

    assert!(count_rotations(&cluster, 0, 5).await >= 4);
    assert!(cluster.held(0).len() <= 2, "{:?}", cluster.held(0));
    assert_eq!(cluster.keys(0).list().await.overdue, None);
}

#[tokio::test(start_paused = true)]
async fn debians_alias_of_the_own_name_keeps_no_key() {
    let with_alias = |config: &mut Config| config.seeds.push("127.0.1.1".into());
    let cluster = Cluster::in_memory(1).with_keyring_files(with_alias).with_members(3).await;
    let (new, _) = cluster.keys(0).rotate().await.unwrap();
    assert!(cluster.all_hold(&[new]), "{:?}", cluster.held(0));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_seed_that_never_ran_keeps_two_keys_until_it_is_given_up() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled);
    for i in [0, 2, 3] {
        cluster.start_member(i).await;
    }
    assert!(count_rotations(&cluster, 0, 7).await >= 5);
    assert!(cluster.held(0).contains(&fingerprint(1)));
    assert!(cluster.held(0).len() <= 4, "{:?}", cluster.held(0));

    let seed = addr(1).to_string();
    let health = cluster.members[&0].health().await.unwrap();
    let names_seed =
        |it: &Finding| matches!(it, Finding::RotationOverdue(text) if text.contains(&seed));
    assert!(health.is_healthy() && health.findings.iter().any(names_seed), "{health}");

    let unknown = cluster.keys(3).give_up(&["10.9.9.9:7946"]).await;
    assert!(matches!(unknown, Err(KeysError::NotFailed(_))), "{unknown:?}");
    cluster.keys(3).give_up(&[seed]).await.unwrap();
    cluster.until("the old keys are removed", 30, || cluster.held(0).len() <= 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_lost_seed_keeps_its_key_until_it_is_given_up_by_name_or_address() {
    for name in ["n001".to_owned(), addr(1).to_string()] {
        let mut cluster = start(3).await;
        cluster.crash(1).await;
        assert!(count_rotations(&cluster, 0, 5).await >= 4);
        assert!(cluster.held(0).contains(&fingerprint(1)));
        assert!(cluster.held(0).len() <= 3, "{:?}", cluster.held(0));

        cluster.keys(2).give_up(&[name]).await.unwrap();
        let is_removed = || !cluster.held(0).contains(&fingerprint(1));
        cluster.until("the seed's key is removed", 30, is_removed).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_sides_of_a_partition_merge_after_the_reconnect_timeout() {
    let cluster = start(4).await;
    cluster.network().partition(&[addr(0), addr(2)], &[addr(1), addr(3)]);
    assert!(count_rotations(&cluster, 0, 6).await >= 5);
    assert_ne!(cluster.primary(0), cluster.primary(1));

    cluster.network().heal();
    cluster.until_whole().await;
    let has_converged = || cluster.all_hold(&[cluster.primary(0)]);
    cluster.until("one key remains", 300, has_converged).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_restored_in_the_grace_period_is_stale() {
    let cluster = start(3).await;
    sleep(INTERVAL + SECOND * 15).await;
    let new = cluster.primary(0);
    for i in 0..3 {
        KeyringFile::save(cluster.keyring_file(i), &[key(1)]).unwrap();
    }

    sleep(SECOND * 20).await;
    assert!(cluster.all_hold(&[new, fingerprint(1)]));
    assert_eq!(cluster.keys(0).list().await.stale.len(), 3);
    assert!(cluster.keys(1).status().reload_error.unwrap().contains("stale"));
    cluster.until("the files are current", 60, || (0..3).all(|i| cluster.stored(i) == [new])).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_keeps_its_age_and_its_count_when_it_is_used_again() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(1).await;
    sleep(INTERVAL).await;
    cluster.start_member(1).await;
    sleep(INTERVAL).await;
    let before = cluster.keys(0).status();
    assert!(before.primary_messages > 0);

    cluster.keys(0).with_grace(DAY).rotate_to(key(2)).await.unwrap();
    assert!(cluster.keys(0).status().primary_age < INTERVAL);
    for i in 0..2 {
        cluster.crash(i).await;
        KeyringFile::save(cluster.keyring_file(i), &[key(1)]).unwrap();
    }
    cluster.start_member(0).await;
    let after = cluster.keys(0).status();
    assert!(after.primary_age >= before.primary_age - SECOND, "{after:?}");
    assert!(after.primary_messages >= before.primary_messages, "{after:?}");
}

/// A history that was saved two days ago looks like a wall clock that is two days ahead.
#[tokio::test(start_paused = true)]
async fn a_wrong_wall_clock_changes_no_timer_of_other_members() {
    let daily = |config: &mut Config| config.encryption.as_mut().unwrap().rotate_every = Some(DAY);
    for wrong in [0, 2] {
        let mut cluster = Cluster::in_memory(1).with_keyring_files(daily).with_members(4).await;
        cluster.stop(3).await;
        cluster.keys(1).with_grace(DAY).rotate_to(key(2)).await.unwrap();
        cluster.stop(wrong).await;
        let path = cluster.keyring_file(wrong).with_extension("history");
        let saved = (UNIX_EPOCH.elapsed().unwrap() - DAY * 2).as_secs();
        fs::write(&path, fs::read_to_string(&path).unwrap() + &format!("saved {saved}\n")).unwrap();

        cluster.start_member(wrong).await;
        assert!(cluster.keys(wrong).status().primary_age > DAY);
        sleep(INTERVAL).await;
        assert!(cluster.all_hold(&[fingerprint(2), fingerprint(1)]));
        assert!((0..3).all(|i| cluster.keys(i).status().primary_age < INTERVAL * 2));
        cluster.start_member(3).await;
        cluster.until_whole().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_removal_does_not_keep_returned_members_on_the_old_key() {
    let mut cluster = start(5).await;
    cluster.crash(1).await;
    cluster.network().partition(&[addr(0), addr(2)], &[addr(3), addr(4)]);
    cluster.until("the others have failed", 100, || cluster.members[&0].member_count() == 2).await;
    cluster.keys(0).with_grace(SECOND).rotate_to(key(2)).await.unwrap();
    cluster.network().heal();

    let have_changed = || cluster.members.keys().all(|i| cluster.primary(*i) == fingerprint(2));
    cluster.until("all encrypt with the new key", 70, have_changed).await;
}
