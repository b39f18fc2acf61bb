//! Ordinary operation, and single events that need no operator.

use std::time::Duration;

use memberlist::protocol::DropReason;
use memberlist::{Builder, Config, Encryption, NodeState};
use memberlist_tests::cluster::until_state;
use memberlist_tests::keys::{key, keyring, keys};
use memberlist_tests::{Cluster, MAX_WAIT, TestNode};

use super::network::cause_false_suspicion;
use crate::scraper::{Clock, Scraper};

/// Long enough for the alerts on gauges, which have `for: 5m` and thresholds of up to a minute.
const MINUTES: u64 = 8;

pub(super) async fn joins_leaves_and_a_key_rotation_raise_no_alert() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let directory = tempfile::tempdir().unwrap();
    let encrypt = |config: &mut Config| {
        let file = directory.path().join(&config.name);
        config.encryption = Some(Encryption::from_file(file, vec![key(1)]).unwrap());
    };
    let nodes = scraper.joined_with(&cluster, 3, encrypt).await;
    scraper.run(2).await;

    let mut config = Config::lan("new");
    encrypt(&mut config);
    let new = scraper.start(&cluster, Builder::new(config)).await;
    new.join(nodes[0].addr()).await.unwrap();
    scraper.run(1).await;

    nodes[2].leave(MAX_WAIT).await.unwrap();
    scraper.kill(&nodes[2]).await;
    until_state(&[&nodes[0], &nodes[1], &new], "n2", NodeState::Left).await;
    scraper.run(1).await;

    keys(&new).with_grace(Duration::ZERO).rotate_to(key(2)).await.unwrap();
    scraper.run(12).await;
    scraper
}

pub(super) async fn two_clusters_with_the_same_node_names_raise_no_alert() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    scraper.joined(&Cluster::in_memory(1), 2).await;
    scraper.cluster_label = "green";
    scraper.joined(&Cluster::in_memory(1), 3).await;
    scraper.run(MINUTES).await;
    scraper
}

pub(super) async fn a_single_node_raises_no_alert() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    scraper.joined(&Cluster::in_memory(1), 1).await;
    scraper.run(MINUTES).await;
    scraper
}

/// Starts `n` nodes. The last one leaves after a minute, and keeps running.
async fn after_a_leave(cluster: &Cluster, n: usize) -> (Scraper, Vec<TestNode>) {
    let mut scraper = Scraper::new(Clock::Virtual);
    let nodes = scraper.joined(cluster, n).await;
    scraper.run(1).await;
    nodes[n - 1].leave(MAX_WAIT).await.unwrap();
    (scraper, nodes)
}

pub(super) async fn the_last_member_after_a_leave_raises_no_alert() -> Scraper {
    let (mut scraper, nodes) = after_a_leave(&Cluster::in_memory(1), 2).await;
    scraper.kill(&nodes[1]).await;
    scraper.run(MINUTES).await;
    scraper
}

/// The node that has left does not receive the later join.
pub(super) async fn a_node_that_runs_after_its_leave_raises_no_alert() -> Scraper {
    let cluster = Cluster::in_memory(1);
    let (mut scraper, nodes) = after_a_leave(&cluster, 3).await;
    scraper.run(1).await;
    let new = scraper.start(&cluster, Builder::new(Config::lan("new"))).await;
    new.join(nodes[0].addr()).await.unwrap();
    scraper.run(MINUTES).await;
    scraper
}

pub(super) async fn an_exporter_that_outlives_its_node_raises_no_alert() -> Scraper {
    let (mut scraper, nodes) = after_a_leave(&Cluster::in_memory(1), 3).await;
    nodes[2].shutdown().await;
    scraper.run(MINUTES).await;
    scraper
}

/// Each member counts the same suspicion.
pub(super) async fn one_false_suspicion_in_a_large_cluster_raises_no_alert() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let nodes = scraper.joined(&cluster, 13).await;
    scraper.run(1).await;
    cause_false_suspicion(&cluster, &nodes).await;
    scraper.run(6).await;
    scraper
}

pub(super) async fn one_unencrypted_packet_raises_no_alert() -> Scraper {
    let mut scraper = Scraper::new(Clock::Virtual);
    let cluster = Cluster::in_memory(1);
    let encrypt = |config: &mut Config| config.encryption = Some(Encryption::new(keyring(&[1])));
    let nodes = scraper.joined_with(&cluster, 2, encrypt).await;
    scraper.run(1).await;
    let sender = cluster.node("plain").await;
    sender.send_to(nodes[0].addr(), "hello").await.unwrap();
    scraper.run(12).await;
    assert_eq!(nodes[0].stats().await.unwrap().drops(DropReason::PlaintextRefused), 1);
    scraper
}
