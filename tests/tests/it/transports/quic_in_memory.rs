//! What the manual promises about `QuicTransport::in_memory`.

use std::time::Duration;

use memberlist::memory::MemoryNetwork;
use memberlist::quic::QuicTransport;
use memberlist::{Config, Encryption, Memberlist};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::key;
use tokio::time::sleep;

use super::quic_links::{SECOND, lossy_wan};

async fn start(network: &MemoryNetwork, number: usize) -> Memberlist<QuicTransport> {
    let transport = QuicTransport::in_memory(network.bind(addr(number)).unwrap()).unwrap();
    let mut config = Config::wan(format!("n{number}"));
    config.encryption = Some(Encryption::from_join_key(key(1)));
    config.seeds = vec![addr(0).to_string()];
    Memberlist::start(transport, config).await.unwrap()
}

async fn start_three(network: &MemoryNetwork) -> Vec<Memberlist<QuicTransport>> {
    network.set_default_link(lossy_wan());
    let nodes = vec![start(network, 0).await, start(network, 1).await, start(network, 2).await];
    for node in &nodes {
        node.wait_for_members(3, 60 * SECOND).await.unwrap();
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn shutdown_frees_the_address_while_handles_remain() {
    let network = MemoryNetwork::new(1);
    let nodes = start_three(&network).await;

    nodes[2].leave(10 * SECOND).await.unwrap();
    nodes[2].shutdown().await;
    let restarted = start(&network, 2).await;
    restarted.wait_for_members(3, 60 * SECOND).await.unwrap();

    // The first process must not take the address from the second when it is finally dropped.
    let mut nodes = nodes;
    nodes.pop();
    sleep(30 * SECOND).await;
    assert_eq!(nodes[0].member_count(), 3);
}

#[tokio::test(start_paused = true)]
async fn dropping_a_node_frees_the_address() {
    let network = MemoryNetwork::new(1);
    start_three(&network).await.pop();
    sleep(SECOND).await;
    network.bind(addr(2)).unwrap();
}

#[test]
fn a_seed_repeats_the_traffic() {
    let trial = |seed| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let network = MemoryNetwork::new(seed);
            let nodes = start_three(&network).await;
            nodes[0].broadcast(vec![1; 20_000]).await.unwrap();
            nodes[1].shutdown().await;
            sleep(Duration::from_secs(20)).await;
            network.digest()
        })
    };
    assert_eq!(trial(1), trial(1));
    assert_ne!(trial(1), trial(2));
}
