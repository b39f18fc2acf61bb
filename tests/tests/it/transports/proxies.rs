//! Nodes behind sidecar proxies, NAT and port mappings.

use std::net::{Ipv4Addr, SocketAddr};

use memberlist::tcp::TcpTransport;
use memberlist::transport::conformance::{Middlebox, pace_paused_clock};
use memberlist::{Builder, Config, NodeState};
use memberlist_tests::cluster::{join_all, state, until_state, with_reader};
use memberlist_tests::keys::encrypted;
use memberlist_tests::transport::Inner;
use memberlist_tests::wait::{until_async, until_pinged};
use memberlist_tests::{Cluster, Setup, TestNode, agree, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An address at which nothing listens, as a private one behind NAT.
const PRIVATE: &str = "127.0.0.1:9";

fn tcp(node: &TestNode) -> &TcpTransport {
    match node.transport().inner() {
        Inner::Tcp(transport) => transport,
        _ => panic!("another transport"),
    }
}

/// Starts three nodes with keys, each behind a proxy that hides the source of connections. Waits
/// for their idle streams.
async fn behind_sidecars(setup: Setup) -> (Vec<TestNode>, Vec<Middlebox>) {
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    let mut proxies = Vec::new();
    for name in ["a", "b", "c"] {
        let proxy = Middlebox::bind(cluster.any_port().ip()).unwrap();
        // On macOS, clusters and proxies have only the address 127.0.0.1.
        if cluster.any_port().ip() != Ipv4Addr::LOCALHOST {
            proxy.set_source_ip([127, 0, 0, 6].into()).unwrap();
        }
        let builder = Builder::new(encrypted(name, &[1]));
        let node = cluster.start_advertising(proxy.addr(), builder).await;
        proxy.forward_to(tcp(&node).local_addr());
        nodes.push(node);
        proxies.push(proxy);
    }
    join_all(&nodes).await;
    let is_watching = |node: &TestNode| node.transport().wrapper().idle_streams_made() >= 4;
    until("the idle streams are open", || nodes.iter().all(is_watching)).await;
    (nodes, proxies)
}

#[tokio::test(start_paused = true)]
#[cfg_attr(windows, ignore = "Windows does not show crashes")]
async fn connections_behind_sidecars_stay_open() {
    pace_paused_clock();
    for setup in [Setup::Tcp, Setup::TcpWithTls] {
        let (nodes, _proxies) = behind_sidecars(setup).await;
        for _ in 0..20 {
            for node in &nodes {
                for other in nodes.iter().filter(|other| other.name() != node.name()) {
                    node.ping(other.name()).await.unwrap();
                }
            }
        }
        for stats in nodes.iter().map(|node| tcp(node).stats()) {
            assert!(
                stats.connections_dialled <= 4 && stats.connections_unanswered == 0,
                "{stats:?}"
            );
        }
    }
}

/// A proxy also closes connections while it is overloaded or reloads, so this proves no crash.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(windows, ignore = "Windows does not show crashes")]
async fn probes_find_a_crash_behind_a_sidecar() {
    let (nodes, _proxies) = behind_sidecars(Setup::Tcp).await;
    nodes[2].shutdown().await;
    until_state(&[&nodes[0], &nodes[1]], "c", NodeState::Dead).await;
    assert_eq!(nodes[0].member("c").unwrap().death.unwrap().evidence, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_without_the_key_gets_no_packets_of_a_member() {
    let cluster = Cluster::new(Setup::Tcp);
    let a = cluster.start(Builder::new(encrypted("a", &[1]))).await;
    let b = cluster.start(Builder::new(encrypted("b", &[1]))).await;
    b.join(a.addr()).await.unwrap();
    agree(&[&a, &b]).await;
    until_pinged(&a, "b").await;
    let SocketAddr::V4(claimed) = b.addr() else { panic!("an IPv4 address") };
    let (ip, port) = (claimed.ip().to_ipv6_mapped().octets(), claimed.port().to_be_bytes());
    let hello = [&b"mbrlist1\x01"[..], &ip, &port, &[0; 16], b"\0\x08no key!!"].concat();
    let drops = a.stats().await.unwrap().drops_total();
    let mut claimant = tokio::net::TcpStream::connect(a.addr()).await.unwrap();
    claimant.write_all(&hello).await.unwrap();
    until_async("the packet is rejected", async || a.stats().await.unwrap().drops_total() > drops)
        .await;
    for _ in 0..5 {
        until_pinged(&a, "b").await;
    }
    a.shutdown().await;
    let mut received = Vec::new();
    claimant.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"");
}

/// Starts a node that nobody can dial.
async fn hidden(cluster: &Cluster, name: &str) -> TestNode {
    cluster.start_advertising(PRIVATE.parse().unwrap(), with_reader(Config::lan(name))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_with_the_private_address_of_a_member_is_rejected() {
    for setup in [Setup::Tcp, Setup::TcpWithTls, Setup::Quic] {
        let cluster = Cluster::new(setup);
        let seed = cluster.start(Builder::new(Config::lan("seed"))).await;
        let first = hidden(&cluster, "first").await;
        first.join(seed.addr()).await.unwrap();
        until_pinged(&seed, "first").await;
        let text =
            hidden(&cluster, "second").await.join(seed.addr()).await.unwrap_err().to_string();
        assert!(
            text.contains("advertise address of its own") && text.contains("address of first"),
            "{text}"
        );
        assert_eq!(state(&seed, "second"), None);
        until_pinged(&seed, "first").await;
        seed.send_reliable("first", "hello").await.unwrap();
    }
}

/// The advertised address leads nowhere, as when a host keeps the flows of a replaced container.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_container_is_reached_over_its_own_connection() {
    for setup in [Setup::Tcp, Setup::Quic] {
        let cluster = Cluster::new(setup);
        let seed = cluster.start(Builder::new(Config::lan("seed"))).await;
        for _ in 0..2 {
            let container = hidden(&cluster, "container").await;
            container.join(seed.addr()).await.unwrap();
            until_pinged(&seed, "container").await;
            seed.send_reliable("container", "hello").await.unwrap();
            container.shutdown().await;
        }
    }
}
