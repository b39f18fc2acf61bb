//! The keyring and the files beside it, as the agents of 0.1.3 (commit df040a06), 0.1.4 (2a68290d),
//! 0.1.5 (ef481297), 0.1.9 (1f1fa400) and 0.2.0 (dfbe341c) have written them.
//!
//! Each cluster of three members had rotated from key 1 to key 2. Member 2 then failed, and the
//! others rotated to key 3 with a grace period of 100 years.

use std::fs;
use std::path::Path;
use std::time::Duration;

use memberlist::security::KeyringFile;
use memberlist_tests::Cluster;
use memberlist_tests::keys::{fingerprint, key};

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

#[tokio::test(start_paused = true)]
async fn each_file_of_0_1_3_keeps_its_meaning() {
    check_files_of("0.1.3").await;
}

#[tokio::test(start_paused = true)]
async fn each_file_of_0_1_4_keeps_its_meaning() {
    check_files_of("0.1.4").await;
}

#[tokio::test(start_paused = true)]
async fn each_file_of_0_1_5_keeps_its_meaning() {
    check_files_of("0.1.5").await;
}

#[tokio::test(start_paused = true)]
async fn each_file_of_0_1_9_keeps_its_meaning() {
    check_files_of("0.1.9").await;
}

#[tokio::test(start_paused = true)]
async fn each_file_of_0_2_0_keeps_its_meaning() {
    check_files_of("0.2.0").await;
}

async fn check_files_of(release: &str) {
    // The absence of member 2 counts from the day on which the files were written.
    let mut cluster = Cluster::in_memory(1)
        .with_keyring_files(|config| config.protocol.reconnect_timeout = YEAR * 100);
    let stored =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("vectors/stored/{release}/keyring"));
    for suffix in ["", "history", "members", "rotation"] {
        fs::copy(stored.with_extension(suffix), cluster.keyring_file(0).with_extension(suffix))
            .unwrap();
    }
    cluster.start_member(0).await;
    assert_eq!(cluster.held(0), [3, 2].map(fingerprint));

    let report = cluster.keys(0).list().await;
    assert_eq!(
        report.failed,
        ["n001", "n002"].map(|name| name.parse::<memberlist::NodeId>().unwrap())
    );
    assert!(report.expiring[&fingerprint(2)] > YEAR * 50, "{report:?}");

    // This member gets the new key, and drops the removed one.
    KeyringFile::save(cluster.keyring_file(2), &[key(2), key(1)]).unwrap();
    cluster.start_member(2).await;
    cluster
        .until("the member is up to date", 60, || cluster.held(2) == [3, 2].map(fingerprint))
        .await;
}
