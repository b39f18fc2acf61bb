//! Nodes of one process that have clones of one `Encryption`, in virtual time.

use std::time::Duration;

use memberlist::Encryption;
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::keys::{fingerprint, held, key};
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
async fn nodes_with_one_label_or_without_a_schedule_share_their_keyring() {
    for (label, shared) in [("blue", scheduled()), ("green", Encryption::from_join_key(key(1)))] {
        let cluster = Cluster::in_memory(1);
        let _first = start(&cluster, 0, "blue", shared.clone()).await;
        let second = start(&cluster, 1, label, shared.clone()).await;

        shared.keyring.install(key(2)).unwrap();
        assert!(held(&second).contains(&fingerprint(2)), "{label}");
    }
}
