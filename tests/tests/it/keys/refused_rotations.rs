//! A manual rotation refuses to lock out members that restart or have left.

use std::time::Duration;

use memberlist::{Encryption, KeysError};
use memberlist_tests::Cluster;
use memberlist_tests::keys::{fingerprint, key, keyring};

#[tokio::test(start_paused = true)]
async fn a_key_is_generated_only_if_every_member_can_store_it() {
    let cluster = Cluster::in_memory(1).with_keyring_files(|config| {
        if config.name == "n002" {
            config.encryption = Some(Encryption::new(keyring(&[1])));
        }
    });
    let cluster = cluster.with_members(3).await;
    for at in [0, 2] {
        let error = cluster.keys(at).rotate().await.unwrap_err();
        assert_eq!(error, KeysError::CannotStore(vec!["n002".parse().unwrap()]));
        assert!(cluster.all_hold(&[fingerprint(1)]));
    }

    cluster.keys(0).rotate_to(key(2)).await.unwrap();
    cluster.keys(0).forced().rotate().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_left_needs_a_choice_of_grace() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
    cluster.stop(2).await;
    let refusal = KeysError::NeedsGrace(vec!["n002".parse().unwrap()]);
    // The second time, the member has been reaped.
    for pause in [1, 600] {
        tokio::time::sleep(Duration::from_secs(pause)).await;
        assert_eq!(cluster.keys(0).rotate().await.unwrap_err(), refusal);
        assert_eq!(cluster.keys(1).rotate_to(key(2)).await.unwrap_err(), refusal);
    }

    cluster.start_member(2).await;
    cluster.until_whole().await;
    cluster.keys(0).rotate().await.unwrap();

    cluster.stop(2).await;
    let (new, _) = cluster.keys(0).with_grace(Duration::ZERO).rotate().await.unwrap();
    assert!(cluster.all_hold(&[new]));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joined_after_the_leave_needs_that_choice_too() {
    let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(3).await;
    cluster.stop(2).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    cluster.start_member(3).await;
    cluster.until_whole().await;
    let refusal = KeysError::NeedsGrace(Vec::new());
    assert_eq!(cluster.keys(3).rotate().await.unwrap_err(), refusal);
    assert_eq!(cluster.keys(3).rotate_to(key(2)).await.unwrap_err(), refusal);
}

#[tokio::test(start_paused = true)]
async fn with_a_join_key_nobody_is_locked_out() {
    let cluster = Cluster::in_memory(1)
        .with_keyring_files(|config| config.encryption = Some(Encryption::from_join_key(key(9))));
    let mut cluster = cluster.with_members(3).await;
    cluster.stop(2).await;
    cluster.keys(0).rotate().await.unwrap();
    cluster.start_member(2).await;
    cluster.until_whole().await;
}
