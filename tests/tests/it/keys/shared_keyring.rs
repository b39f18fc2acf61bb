//! Nodes of one process that have clones of one `Encryption`, in virtual time.

use std::time::Duration;

use memberlist::{Encryption, StartError};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::keys::{fingerprint, held, key, keyring, keys};
use memberlist_tests::{Cluster, TestNode};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(60);

fn scheduled() -> Encryption {
    let mut encryption = Encryption::from_join_key(key(1));
    encryption.rotate_every = Some(INTERVAL);
    encryption
}

async fn start(
    cluster: &Cluster,
    number: usize,
    label: &'static str,
    encryption: Encryption,
) -> TestNode {
    let mut builder = builder(number);
    builder.config().label = label.into();
    builder.config().encryption = Some(encryption);
    cluster.start_at(addr(number), builder).await
}

#[tokio::test(start_paused = true)]
async fn two_clusters_rotate_apart_although_a_process_has_cloned_its_encryption() {
    let cluster = Cluster::in_memory(1);
    let shared = scheduled();
    let mut pairs = Vec::new();
    for (number, label) in [(0, "blue"), (2, "green")] {
        let seed = start(&cluster, number, label, scheduled()).await;
        let node = start(&cluster, number + 1, label, shared.clone()).await;
        node.join(seed.addr()).await.unwrap();
        pairs.push((seed, node));
    }

    for _ in 0..30 {
        sleep(INTERVAL / 10).await;
        for (seed, node) in &pairs {
            seed.ping(node.name()).await.unwrap();
        }
    }
    let blue_primary = held(&pairs[0].0)[0];
    assert!(!held(&pairs[1].1).contains(&blue_primary));
}

#[tokio::test(start_paused = true)]
async fn a_manual_rotation_leaves_the_other_cluster_whole() {
    let cluster = Cluster::in_memory(1);
    let fixed = || Encryption::new(keyring(&[1, 2]));
    let shared = fixed();
    let mut pairs = Vec::new();
    for (number, label) in [(0, "blue"), (2, "green")] {
        let seed = start(&cluster, number, label, fixed()).await;
        let node = start(&cluster, number + 1, label, shared.clone()).await;
        node.join(seed.addr()).await.unwrap();
        pairs.push((seed, node));
    }

    keys(&pairs[0].0).rotate_to(key(3)).await.unwrap();
    let (seed, node) = &pairs[1];
    assert_eq!(held(node), [1, 2].map(fingerprint));
    seed.ping(node.name()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_a_schedule_starts_the_private_keyring_from_the_join_key() {
    for (shared, expected) in
        [(scheduled(), &[1][..]), (Encryption::from_join_key(key(1)), &[1, 2])]
    {
        let cluster = Cluster::in_memory(1);
        let _first = start(&cluster, 0, "blue", shared.clone()).await;
        shared.keyring.install(key(2)).unwrap();
        let second = start(&cluster, 1, "green", shared.clone()).await;

        shared.keyring.install(key(3)).unwrap();
        assert_eq!(held(&second), Vec::from_iter(expected.iter().copied().map(fingerprint)));
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_with_one_label_share_their_keyring() {
    let cluster = Cluster::in_memory(1);
    let shared = scheduled();
    let _first = start(&cluster, 0, "blue", shared.clone()).await;
    let second = start(&cluster, 1, "blue", shared.clone()).await;

    shared.keyring.install(key(2)).unwrap();
    assert!(held(&second).contains(&fingerprint(2)));
}

#[tokio::test(start_paused = true)]
async fn a_restart_under_a_new_label_keeps_its_keyring_and_file() {
    let directory = tempfile::tempdir().unwrap();
    let in_file = Encryption::from_file(directory.path().join("ring"), vec![key(1)]).unwrap();
    for shared in [scheduled(), in_file] {
        let cluster = Cluster::in_memory(1);
        // A node stops at a shutdown although its handle lives on, or when that handle is dropped.
        let stopped = start(&cluster, 0, "blue", shared.clone()).await;
        stopped.shutdown().await;
        drop(start(&cluster, 1, "green", shared.clone()).await);
        let restarted = start(&cluster, 2, "red", shared.clone()).await;

        shared.keyring.install(key(2)).unwrap();
        assert!(held(&restarted).contains(&fingerprint(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn two_clusters_share_a_keyring_file_only_if_it_is_read_only() {
    let cluster = Cluster::in_memory(1);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ring");
    let shared = Encryption::from_file(&path, vec![key(1)]).unwrap();
    let _first = start(&cluster, 0, "blue", shared.clone()).await;

    let loaded_again = Encryption::from_file(directory.path().join("./ring"), Vec::new()).unwrap();
    for encryption in [shared.clone(), loaded_again] {
        let mut builder = builder(1);
        builder.config().encryption = Some(encryption);
        let error = cluster.try_start(builder, cluster.transport()).await.unwrap_err();
        assert!(matches!(&error, StartError::SharedKeyringFile { label, .. } if label == "blue"));
    }

    let mut permissions = std::fs::metadata(&path).unwrap().permissions();
    permissions.set_readonly(true);
    std::fs::set_permissions(&path, permissions).unwrap();
    start(&cluster, 1, "green", shared).await;
}
