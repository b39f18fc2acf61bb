//! How many connections a busy cluster keeps open, in virtual time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use memberlist::streams::{Connection, StreamConfig, StreamTransport};
use memberlist::{Builder, Config, Memberlist, Transport};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use tokio::time::sleep;

use super::quic_links::{SECOND, cluster, start};

const NODES: usize = 40;
const MAX_CONNECTIONS: usize = 9 * NODES;

/// Joins the nodes, and then broadcasts every 5 s for two minutes.
async fn join_and_broadcast<T: Transport>(nodes: &[Memberlist<T>]) {
    try_join_all(nodes[1..].iter().map(|node| node.join(addr(0)))).await.unwrap();
    sleep(30 * SECOND).await;
    for node in &nodes[..24] {
        node.broadcast("news").await.unwrap();
        sleep(5 * SECOND).await;
    }
}

/// Starts a node that runs the connection pool of the TCP and TLS transports on in-memory streams.
async fn start_pooled(cluster: &Cluster, number: usize) -> Memberlist<StreamTransport> {
    let host = Arc::new(cluster.network().bind(addr(number)).unwrap());
    let mut config = StreamConfig::new(addr(number));
    config.shows_crashes = host.shows_crashes();
    config.memory_process = host.memory_process();

    let dialling = Arc::clone(&host);
    let dial = move |to| {
        let host = Arc::clone(&dialling);
        async move { host.open_stream(&to, Duration::MAX).await.map_err(io::Error::other) }
    };
    let transport = StreamTransport::new(config, dial).unwrap();

    let acceptor = transport.acceptor();
    tokio::spawn(async move {
        while let Ok((stream, source)) = host.accept_stream().await {
            // A rejected stream is closed, and the peer dials again.
            let _ = acceptor.hand_over(Connection::from(stream).with_remote_addr(source.addr));
        }
    });
    Builder::new(Config::wan(format!("n{number}"))).start(transport).await.unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_busy_quic_mesh_keeps_at_most_nine_connections_per_node() {
    let cluster = cluster();
    let mut nodes = Vec::new();
    for number in 0..NODES {
        nodes.push(start(&cluster, number).await);
    }
    join_and_broadcast(&nodes).await;

    let count = |transport: &Inner| match transport {
        Inner::Quic(quic) => quic.connections().len(),
        _ => unreachable!(),
    };
    let connections: usize = nodes.iter().map(|node| count(node.transport().inner())).sum();
    assert!(connections <= MAX_CONNECTIONS, "{connections} connections");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_busy_tcp_mesh_keeps_at_most_nine_connections_per_node() {
    let cluster = cluster();
    let mut nodes = Vec::new();
    for number in 0..NODES {
        nodes.push(start_pooled(&cluster, number).await);
    }
    join_and_broadcast(&nodes).await;

    let connections: usize = nodes.iter().map(|node| node.transport().connection_count()).sum();
    assert!(connections <= MAX_CONNECTIONS, "{connections} connections");
}
