//! IP versions and several addresses, which only the transport over UDP and TCP supports.

use std::net::SocketAddr;

use memberlist::net::NetConfig;
use memberlist::transport::conformance::pace_paused_clock;
use memberlist_tests::cluster::{start_net, with_reader};
use memberlist_tests::wait::{until_async, until_pinged};
use memberlist_tests::{TestNode, agree, quick};

async fn node(name: &str, bind: &[&str], advertise: Option<&str>) -> TestNode {
    let addr = |text: &&str| -> SocketAddr { text.parse().unwrap() };
    let mut net = NetConfig::new(addr(&bind[0]));
    net.bind_addrs = bind.iter().map(addr).collect();
    net.advertise_addr = advertise.as_ref().map(addr);
    start_net(net, with_reader(quick(name))).await
}

/// Some nodes advertise an IPv4 address, others an IPv6 address. All nodes have both.
#[tokio::test(start_paused = true)]
async fn dual_stack_nodes_form_one_cluster() {
    pace_paused_clock();
    if !memberlist_tests::skip::has_ipv6() {
        return;
    }
    let nodes = [
        node("wildcard4", &["[::]:0"], Some("127.0.0.1:0")).await,
        node("wildcard6", &["[::]:0"], Some("[::1]:0")).await,
        node("both4", &["127.0.0.1:0", "[::1]:0"], None).await,
        node("both6", &["[::1]:0", "127.0.0.1:0"], None).await,
    ];
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    assert!(nodes.iter().any(|n| n.addr().is_ipv6()) && nodes.iter().any(|n| n.addr().is_ipv4()));
    for node in &nodes {
        until_async("the node has probed the others", || async {
            node.stats().await.unwrap().probes_acked_direct >= 6
        })
        .await;
        for other in &nodes {
            if other.name() != node.name() {
                until_pinged(node, other.name()).await;
                node.send_reliable(other.name(), "hello").await.unwrap();
            }
        }
        let stats = node.stats().await.unwrap();
        assert_eq!((stats.probes_acked_stream, stats.send_errors), (0, 0), "{}", node.name());
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_joined_by_its_host_name() {
    let seed = node("seed", &["127.0.0.1:0"], None).await;
    let joiner = node("joiner", &["127.0.0.1:0"], None).await;
    let results = joiner.join([format!("seed/localhost:{}", seed.addr().port())]).await.unwrap();
    assert!(results[0].is_joined());
    agree(&[&seed, &joiner]).await;
}
