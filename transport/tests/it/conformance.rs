//! Runs the conformance suite on the in-memory network, with perfect and with lossy links.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist_transport::conformance;
use memberlist_transport::memory::{LinkConfig, MemoryNetwork, MemoryTransport};

fn bind(network: &MemoryNetwork, addr: Option<SocketAddr>) -> MemoryTransport {
    network.bind(addr.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)))).unwrap()
}

#[tokio::test]
async fn perfect_links_pass_the_suite() {
    let network = MemoryNetwork::new(1);
    conformance::check(async |addr| bind(&network, addr)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn perfect_links_pass_the_suite_with_threads() {
    let network = MemoryNetwork::new(2);
    conformance::check(async |addr| bind(&network, addr)).await;
}

#[tokio::test(start_paused = true)]
async fn a_network_that_shows_crashes_passes_the_suite() {
    let network = MemoryNetwork::new(4);
    network.set_shows_crashes(true);
    conformance::check(async |addr| bind(&network, addr)).await;
}

#[tokio::test(start_paused = true)]
async fn delayed_lossy_links_pass_the_suite() {
    let network = MemoryNetwork::new(3);
    network.set_default_link(LinkConfig {
        delay: Duration::from_millis(2),
        jitter: Duration::from_millis(5),
        loss: 0.1,
        duplicate: 0.1,
        ..LinkConfig::default()
    });
    conformance::check(async |addr| bind(&network, addr)).await;
    let stats = network.stats();
    assert!(stats.packets_lost > 0 && stats.packets_duplicated > 0, "{stats:?}");
}
