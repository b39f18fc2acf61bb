//! A rotation makes a key that locks out the members that the operator wants out, or reports why it
//! has not.

use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::security::{Fingerprint, KeyringFile};
use memberlist::{KeysError, NodeId};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Member 3 has blocked a rotation. Member 2 was lost afterwards, so it has the returned key.
async fn with_blocked_rotation() -> (Cluster, Fingerprint) {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(4).await;
    cluster.crash(3).await;
    cluster.until_whole().await;
    let error = cluster.keys(0).rotate().await.unwrap_err();
    assert!(matches!(error, KeysError::WouldLockOut { .. }), "{error}");
    cluster.crash(2).await;
    cluster.until_whole().await;
    let blocked = cluster.held(0)[0];
    (cluster, blocked)
}

async fn assert_locked_out(cluster: &mut Cluster, i: usize) {
    cluster.start_member(i).await;
    sleep(SECOND * 120).await;
    assert_eq!(cluster.members[&0].member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn only_one_rotation_finishes_a_blocked_one_and_says_so() {
    for first in [0, 1] {
        let (cluster, blocked) = with_blocked_rotation().await;
        let (finished, report) = cluster.keys(first).with_grace(DAY).rotate().await.unwrap();
        assert_eq!(finished, blocked);
        assert!(report.resumed);

        let mut used = vec![blocked];
        for i in [0, 1, 0] {
            let (new, report) = cluster.keys(i).with_grace(DAY).rotate().await.unwrap();
            assert!(!used.contains(&new), "member {i} after member {first}");
            assert!(!report.resumed);
            used.push(new);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rotation_after_a_give_up_makes_a_new_key() {
    for rotating in [0, 1] {
        let (mut cluster, blocked) = with_blocked_rotation().await;
        cluster.keys(1).give_up(&["n002", "n003"]).await.unwrap();
        let (new, report) = cluster.keys(rotating).rotate().await.unwrap();
        assert_ne!(new, blocked);
        assert!(!report.resumed && report.still_admit.is_empty());
        assert_locked_out(&mut cluster, 2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_rotation_does_not_resume_a_blocked_one() {
    let (mut cluster, blocked) = with_blocked_rotation().await;
    let (new, _) = cluster.keys(0).forced().rotate().await.unwrap();
    assert_ne!(new, blocked);
    assert_locked_out(&mut cluster, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_rotation_names_the_keys_that_still_admit_a_given_up_member() {
    let (mut cluster, blocked) = with_blocked_rotation().await;
    cluster.keys(1).give_up(&["n002"]).await.unwrap();
    // Member 3 still blocks the removal of the only key that it has. A repetition adds no further
    // key.
    let first = fingerprint(1);
    for _ in 0..2 {
        let error = cluster.keys(0).rotate().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("Key {first} still admits the given-up members n002")),
            "{error}"
        );
        assert_eq!(cluster.held(0)[1..], [first]);
        assert_ne!(cluster.primary(0), blocked);
    }

    cluster.crash(0).await;
    cluster.start_member(0).await;
    cluster.until_whole().await;
    let (_, report) = cluster.keys(0).with_grace(DAY).rotate().await.unwrap();
    let given_up = vec![NodeId::new("n002").unwrap()];
    assert_eq!(report.still_admit, [(first, given_up)].into());
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_the_give_up_makes_a_new_key_too() {
    let (cluster, blocked) = with_blocked_rotation().await;
    cluster.network().partition(&[addr(0)], &[addr(1)]);
    sleep(SECOND * 60).await;
    cluster.keys(0).give_up(&["n002"]).await.unwrap();
    cluster.network().heal();
    cluster.until_whole().await;

    let (new, report) = cluster.keys(1).with_grace(DAY).rotate().await.unwrap();
    assert_ne!(new, blocked);
    assert_eq!(report.still_admit[&blocked], [NodeId::new("n002").unwrap()]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_missed_a_rotation_names_its_stale_file() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
    sleep(SECOND * 2).await;
    cluster.stop(2).await;
    cluster.keys(0).with_grace(Duration::ZERO).rotate().await.unwrap();
    cluster.start_member(2).await;
    sleep(SECOND * 5).await;

    let error = cluster.keys(2).rotate().await.unwrap_err().to_string();
    assert!(error.contains(&format!("{} is stale", cluster.keyring_file(2).display())), "{error}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_with_a_stale_keyring_file_can_rotate() {
    // The watcher retries the file with a backoff, so the rotation meets it at different steps.
    for stale_for in 1..8 {
        let cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
        cluster.keys(0).rotate_to(key(2)).await.unwrap();
        KeyringFile::save(cluster.keyring_file(2), &[key(2), key(1)]).unwrap();
        sleep(SECOND * stale_for).await;

        let (new, _) = cluster.keys(2).rotate().await.unwrap();
        assert!(cluster.all_hold(&[new]));
        assert_eq!(cluster.stored(2), [new]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_with_only_a_removed_key_names_its_stale_file() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.crash(2).await;
    KeyringFile::save(cluster.keyring_file(2), &[key(1)]).unwrap();
    cluster.start_member(2).await;

    let error = cluster.keys(2).rotate().await.unwrap_err().to_string();
    assert!(error.contains(&format!("{} is stale", cluster.keyring_file(2).display())), "{error}");
    assert_eq!(cluster.held(2), [fingerprint(1)]);
}

/// The seed needs about six round trips to send the new key, and the removal may fall into this
/// time.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_distant_node_that_joins_before_the_removal_gets_the_new_key() {
    let mut joined_at = Vec::new();
    for delay_ms in (0..4000).step_by(200) {
        let mut cluster = Cluster::in_memory(1).with_keyring_files(|config| config.seeds.clear());
        for i in 0..3 {
            cluster.start_member(i).await;
        }
        cluster.members[&1].join(addr(0)).await.unwrap();
        cluster
            .network()
            .set_default_link(LinkConfig { delay: SECOND * 75 / 1000, ..LinkConfig::default() });

        let rotating = cluster.keys(0);
        let joining = async {
            while cluster.held(1)[0] != fingerprint(2) {
                sleep(SECOND / 100).await;
            }
            sleep(Duration::from_millis(delay_ms)).await;
            cluster.members[&2].join(addr(1)).await
        };
        let (rotated, joined) = tokio::join!(rotating.rotate_to(key(2)), joining);
        rotated.unwrap();
        sleep(SECOND * 30).await;

        assert_eq!(
            cluster.held(2).contains(&fingerprint(2)),
            joined.is_ok(),
            "after {delay_ms} ms"
        );
        joined_at.push(joined.is_ok());
    }
    assert!(joined_at.contains(&true) && joined_at.contains(&false), "{joined_at:?}");
}
