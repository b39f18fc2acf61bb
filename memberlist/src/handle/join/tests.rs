use memberlist_transport::memory::{MemoryNetwork, MemoryTransport};
use rand::rngs::StdRng;
use rand::{SeedableRng, seq::SliceRandom};
use tokio::time::{Instant, timeout};

use super::*;
use crate::config::Config;
use crate::handle::Memberlist;

type Node = Memberlist<MemoryTransport>;

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7946))
}

async fn start(network: &MemoryNetwork, host: u8) -> Node {
    let transport = network.bind(addr(host)).unwrap();
    Memberlist::start(transport, Config::lan(format!("n{host}"))).await.unwrap()
}

/// Starts a cluster at these addresses, and waits until every member lists all others.
async fn cluster(network: &MemoryNetwork, hosts: std::ops::Range<u8>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for host in hosts.clone() {
        let node = start(network, host).await;
        if host > hosts.start {
            node.join([addr(hosts.start).to_string()]).await.unwrap();
        }
        nodes.push(node);
    }
    wait_for_members(&nodes, nodes.len()).await;
    nodes
}

async fn wait_for_members(nodes: &[Node], members: usize) {
    let all = async {
        while nodes.iter().any(|node| node.member_count() != members) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), all).await.expect("all members know each other");
}

#[tokio::test(start_paused = true)]
async fn a_name_with_all_members_needs_few_contacts() {
    let network = MemoryNetwork::new(1);
    let _members = cluster(&network, 1..61).await;
    let node = start(&network, 61).await;
    let attempts = node.inner.join_any((1..62).map(addr).collect(), None, false).await.unwrap();
    assert_eq!(attempts.len(), CONTACTS_AT_ONCE);
    assert_eq!(node.member_count(), 61);
}

#[tokio::test(start_paused = true)]
async fn clusters_behind_one_name_merge() {
    let network = MemoryNetwork::new(2);
    let mut nodes = cluster(&network, 1..21).await;
    nodes.extend(cluster(&network, 21..23).await);
    nodes.push(start(&network, 23).await);
    // The addresses of the smaller cluster are last.
    let attempts =
        nodes[22].inner.join_any((1..24).map(addr).collect(), None, false).await.unwrap();
    assert!(attempts.len() <= 2 * CONTACTS_AT_ONCE, "{attempts:?}");
    wait_for_members(&nodes, 23).await;
}

#[tokio::test(start_paused = true)]
async fn silent_addresses_delay_a_join_little() {
    let network = MemoryNetwork::new(3);
    // These addresses are bound, but accept no streams.
    let _silent: Vec<_> = (1..10).map(|host| network.bind(addr(host)).unwrap()).collect();
    let member = start(&network, 10).await;
    let node = start(&network, 11).await;
    let started = Instant::now();
    let joining = node.inner.join_any((1..11).map(addr).collect(), None, false);
    let joined = async {
        while node.member_count() < 2 {
            sleep(Duration::from_millis(10)).await;
        }
        started.elapsed()
    };
    tokio::select! {
        attempts = joining => panic!("the join ended first: {attempts:?}"),
        took = joined => assert!(took < 4 * MAX_SILENCE, "{took:?}"),
    }
    assert_eq!(member.member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_seed_with_a_node_name_needs_one_answer() {
    let network = MemoryNetwork::new(4);
    let _members = [start(&network, 1).await, start(&network, 9).await];
    let node = start(&network, 10).await;
    let name = NodeId::new("n1").unwrap();
    let addrs: Vec<_> = (1..10).map(addr).collect();
    let attempts = node.inner.join_any(addrs, Some(&name), false).await.unwrap();
    assert!(attempts.len() < 9, "{attempts:?}");
    assert_eq!(node.member_count(), 2);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_start_together_behind_one_name_form_one_cluster() {
    const NODES: u8 = 30;
    for seed in 0..10 {
        let network = MemoryNetwork::new(seed);
        let mut nodes = Vec::new();
        for host in 1..=NODES {
            nodes.push(start(&network, host).await);
        }
        let mut rng = StdRng::seed_from_u64(seed);
        let joins = nodes.iter().map(|node| {
            let mut addrs: Vec<_> = (1..=NODES).map(addr).collect();
            addrs.shuffle(&mut rng);
            node.inner.join_any(addrs, None, false)
        });
        for attempts in futures_util::future::join_all(joins).await {
            assert!(attempts.unwrap().iter().any(reached_a_member));
        }
        wait_for_members(&nodes, nodes.len()).await;
    }
}
