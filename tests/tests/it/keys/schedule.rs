//! Rotations on a schedule, and rotations while members come and go. All run in virtual time.

use std::fs;
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::security::{Fingerprint, KeyringFile};
use memberlist::{Builder, Config, Encryption, StartError};
use memberlist_tests::Cluster;
use memberlist_tests::keys::{fingerprint, key};
use memberlist_tests::wait::until_async;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(600);

fn scheduled(config: &mut Config) {
    config.encryption.as_mut().unwrap().rotate_every = Some(INTERVAL);
}

async fn until_replaced(cluster: &Cluster, old: Fingerprint, seconds: u64) -> Fingerprint {
    let first = *cluster.members.keys().next().unwrap();
    let is_replaced = || cluster.all_hold(&[cluster.held(first)[0], old]);
    cluster.until("the key is replaced", seconds, is_replaced).await;
    cluster.held(first)[0]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_that_returns_within_the_grace_period_gets_the_new_key() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled).with_members(4).await;
    sleep(INTERVAL - MINUTE).await;
    assert!(cluster.all_hold(&[fingerprint(1)]));
    cluster.stop(3).await;
    let new = until_replaced(&cluster, fingerprint(1), 90).await;
    sleep(INTERVAL / 2 - MINUTE / 2).await;
    cluster.start_member(3).await;
    cluster.until_whole().await;
    cluster.until("the old key is removed", 60, || cluster.all_hold(&[new])).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn another_member_continues_with_the_same_key_and_reports_who_blocks_it() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled).with_members(5).await;
    cluster.network().set_default_link(LinkConfig { delay: SECOND / 20, ..LinkConfig::default() });
    cluster.until("the key is installed", 700, || cluster.held(1).len() == 2).await;
    let new = cluster.held(1)[1];
    cluster.crash(0).await;
    assert_eq!(until_replaced(&cluster, fingerprint(1), 120).await, new);
    sleep(INTERVAL * 3 / 4).await;
    assert!(cluster.all_hold(&[new, fingerprint(1)]));
    let reporting: Vec<_> =
        (1..5).filter(|i| cluster.keys(*i).status().overdue.is_some()).collect();
    assert_eq!(reporting, [1]);
    let overdue = cluster.keys(4).list().await.overdue.unwrap();
    assert!(overdue.contains("failed members n000"), "{overdue}");
    cluster.keys(4).give_up(&["n000"]).await.unwrap();
    cluster
        .until("the old key is removed", 15, || !cluster.held(1).contains(&fingerprint(1)))
        .await;
    cluster.until("the report ends", 10, || cluster.keys(1).status().overdue.is_none()).await;
    until_replaced(&cluster, new, 180).await;
}

#[tokio::test(start_paused = true)]
async fn the_count_of_the_whole_cluster_starts_a_rotation_and_that_of_one_busy_member_does_not() {
    for (counts, is_replaced) in [([1_u64 << 30; 3], true), ([0, 0, 1 << 31], false)] {
        let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled).with_members(3).await;
        for (i, count) in counts.into_iter().enumerate() {
            cluster.crash(i).await;
            fs::write(
                cluster.keyring_file(i).with_extension("history"),
                format!("primary {} 0 {count}", fingerprint(1)),
            )
            .unwrap();
            cluster.start_member(i).await;
            cluster.until_whole().await;
        }
        sleep(MINUTE).await;
        assert_eq!(cluster.held(0)[0] != fingerprint(1), is_replaced, "{counts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_default_grace_period_is_half_the_interval_but_at_most_a_day() {
    const DAY: Duration = Duration::from_secs(86_400);

    for (interval, grace) in [(DAY, DAY / 2), (DAY * 30, DAY)] {
        let cluster = Cluster::in_memory(1).with_keyring_files(move |config| {
            config.encryption.as_mut().unwrap().rotate_every = Some(interval);
        });
        // Start with a key that is nearly due, because simulating a whole interval is slow.
        let history = format!("primary {} {} 0", fingerprint(1), (interval - MINUTE).as_secs());
        for i in 0..2 {
            fs::write(cluster.keyring_file(i).with_extension("history"), &history).unwrap();
        }
        let cluster = cluster.with_members(2).await;
        until_replaced(&cluster, fingerprint(1), 120).await;

        let expiring = async || cluster.keys(0).list().await.expiring;
        until_async("the grace period begins", async || !expiring().await.is_empty()).await;
        let left = expiring().await[&fingerprint(1)];
        assert!((grace - MINUTE..=grace).contains(&left), "{left:?} instead of {grace:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_is_refused_with_a_read_only_keyring_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ring");
    let mut config = Config::lan("a");
    config.encryption = Some(Encryption::from_file(&path, vec![key(1)]).unwrap());
    scheduled(&mut config);
    let mut permissions = fs::metadata(&path).unwrap().permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&path, permissions).unwrap();
    let cluster = Cluster::in_memory(1);
    let error = cluster.try_start(Builder::new(config), cluster.transport()).await.unwrap_err();
    assert!(matches!(error, StartError::ReadOnlyKeyring { .. }), "{error}");
}

/// The operator's rotation begins shortly before or after the automatic removal of key 1.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_end_of_a_grace_period_does_not_revert_another_rotation() {
    for offset in (0..9000).step_by(300).map(Duration::from_millis) {
        let cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
        cluster
            .network()
            .set_default_link(LinkConfig { delay: SECOND / 20, ..LinkConfig::default() });
        cluster.keys(0).with_grace(SECOND * 5).rotate_to(key(2)).await.unwrap();
        sleep(SECOND * 2 + offset).await;
        let keys = cluster.keys(2).with_grace(MINUTE / 2);
        if keys.rotate_to(key(3)).await.is_err() {
            sleep(SECOND * 10).await;
            keys.rotate_to(key(3)).await.unwrap();
        }
        cluster
            .until(&format!("key 3 stays, at {offset:?}"), 90, || {
                cluster.all_hold(&[fingerprint(3)])
            })
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_grace_period_ends_although_the_first_member_has_returned_to_the_old_key() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
    // No member sends a key that was installed by hand.
    for i in 0..3 {
        cluster.keys(i).install_here(key(2)).await.unwrap();
    }
    cluster.keys(1).with_grace(MINUTE).rotate_to(key(2)).await.unwrap();
    cluster.crash(0).await;
    KeyringFile::save(cluster.keyring_file(0), &[key(1), key(2)]).unwrap();
    cluster.start_member(0).await;
    assert_eq!(cluster.held(0)[0], fingerprint(1));
    cluster.until("the old key is removed", 90, || cluster.all_hold(&[fingerprint(2)])).await;
}

/// Rotates a WAN cluster three times, while a member leaves and another joins every 4 s.
async fn rotate_with_churn(members: usize) {
    let wan = |config: &mut Config| config.protocol = Config::wan("").protocol;
    let mut cluster = Cluster::in_memory(1).with_keyring_files(wan).with_members(members).await;
    cluster
        .network()
        .set_default_link(LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() });
    let mut next = members;
    for round in 0..3 {
        let first = cluster.members[&0].clone();
        let began = Instant::now();
        let rotation = tokio::spawn(async move {
            (first.keys().unwrap().with_grace(Duration::ZERO).rotate().await, began.elapsed())
        });
        while !rotation.is_finished() {
            fs::copy(cluster.keyring_file(0), cluster.keyring_file(next)).unwrap();
            cluster.start_member(next).await;
            let leaving = cluster.members.remove(&(next + 2 - members)).unwrap();
            tokio::spawn(async move { leaving.leave(MINUTE).await.unwrap() });
            next += 1;
            sleep(SECOND * 4).await;
        }
        let (ended, took) = rotation.await.unwrap();
        let (new, _) = ended.unwrap_or_else(|error| panic!("round {round}: {error}"));
        assert!(took < SECOND * 30, "round {round} took {took:?}");
        cluster.until_whole().await;
        cluster.until("all have only the new key", 60, || cluster.all_hold(&[new])).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rotation_finishes_while_members_join_and_leave() {
    rotate_with_churn(30).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes: .ci/full keys"]
async fn a_rotation_of_500_members_finishes_while_members_join_and_leave() {
    rotate_with_churn(500).await;
}

/// A restart would lock that member out.
#[tokio::test(start_paused = true)]
async fn a_schedule_makes_no_new_key_while_a_member_cannot_store_it() {
    let configure = |config: &mut Config| {
        let encryption = config.encryption.as_mut().unwrap();
        if config.name == "n000" {
            encryption.rotate_every = Some(SECOND * 10);
        } else {
            encryption.keyring_file = None;
        }
    };
    let cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(2).await;

    let overdue = || cluster.keys(0).status().overdue;
    cluster.until("the step is overdue", 30, || overdue().is_some()).await;
    assert!(overdue().unwrap().contains("cannot store a new key: n001"), "{:?}", overdue());
    assert!(cluster.all_hold(&[fingerprint(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_skips_an_installed_key_that_a_given_up_member_has() {
    let configure = |config: &mut Config| {
        config.encryption.as_mut().unwrap().rotate_every = Some(MINUTE);
    };
    for is_given_up in [false, true] {
        let mut cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(3).await;
        assert!(cluster.keys(0).install(key(2)).await.is_complete());
        if is_given_up {
            cluster.crash(2).await;
            cluster.until_whole().await;
            cluster.keys(0).give_up(&["n002"]).await.unwrap();
        }

        cluster.until("the key is replaced", 120, || cluster.primary(0) != fingerprint(1)).await;
        assert_eq!(cluster.primary(0) == fingerprint(2), !is_given_up);
    }
}

/// Starts two members whose only key has 10 s of its grace period left, as concurrent rotations can
/// leave it.
async fn with_expiring_primary() -> Cluster {
    let cluster = Cluster::in_memory(1).with_keyring_files(scheduled);
    for i in 0..2 {
        let history = format!("key {} 0 1 expiring 10\n", fingerprint(1));
        fs::write(cluster.keyring_file(i).with_extension("history"), history).unwrap();
    }
    let cluster = cluster.with_members(2).await;
    assert!(cluster.keys(0).list().await.expiring.contains_key(&fingerprint(1)));
    cluster
}

#[tokio::test(start_paused = true)]
async fn an_expiring_primary_key_without_a_successor_is_kept() {
    let cluster = with_expiring_primary().await;
    sleep(SECOND * 30).await;
    assert!(cluster.all_hold(&[fingerprint(1)]));
    assert!(cluster.keys(0).list().await.expiring.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_member_that_lacks_the_successor_of_an_expiring_key_reports_that() {
    let cluster = with_expiring_primary().await;
    sleep(SECOND * 8).await;
    cluster.keys(1).install_here(key(2)).await.unwrap();
    cluster.keys(1).activate_here(fingerprint(2)).await.unwrap();

    let overdue = || cluster.keys(0).status().overdue;
    cluster.until("the step is overdue", 30, || overdue().is_some()).await;
    assert!(overdue().unwrap().contains("lacks the primary key of n001"), "{:?}", overdue());
}
