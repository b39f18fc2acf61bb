//! Clusters of more than 16 members. They have a mesh over transports that need connections.

use std::time::Duration;

use memberlist::{Config, NodeState};
use memberlist_tests::cluster::{addrs, until_state};
use memberlist_tests::{Cluster, MAX_WAIT, Setup, agree};

scenarios! {
    connections: [
        #[ignore = "slow"]
        a_large_cluster_follows_updates_failures_and_returns,
    ],
}

/// The cluster stays above 16 members in each step.
async fn a_large_cluster_follows_updates_failures_and_returns(setup: Setup) {
    let cluster = Cluster::new(setup);
    let change =
        |config: &mut Config| config.protocol.reconnect_interval = Duration::from_millis(300);
    let nodes = cluster.joined_with(20, change).await;
    let all: Vec<_> = nodes.iter().collect();
    all[7].update_meta("changed").await.unwrap();
    agree(&all).await;

    all[19].leave(MAX_WAIT).await.unwrap();
    until_state(&all[..19], "n19", NodeState::Left).await;
    all[18].shutdown().await;
    cluster.rules().partition(&addrs(&all[..17]), &addrs(&all[17..]));
    agree(&all[..17]).await;
    cluster.rules().heal();
    agree(&all[..18]).await;
}
