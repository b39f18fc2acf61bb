//! QUIC on a network that loses and delays datagrams.

use std::sync::Arc;
use std::time::Duration;

use memberlist::quic::{ClusterCa, QuicConfig, QuicTransport, TlsConfig};
use memberlist::{Builder, Config, Encryption, Event};
use memberlist_tests::keys::keyring;
use memberlist_tests::lossy::LossyNetwork;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, MAX_WAIT, Setup, TestNode, until};

/// Without a CA, the node proves a key.
async fn node(network: &mut LossyNetwork, ca: Option<&ClusterCa>, mut config: Config) -> TestNode {
    let addr = "127.0.0.1:0".parse().unwrap();
    let mut quic = match ca {
        Some(ca) => QuicConfig::new(addr, ca.tls(&config.name).unwrap().bind_names(true).unwrap()),
        None => {
            config.encryption = Some(Encryption::new(keyring(&[1])));
            QuicConfig::without_certificates(addr).unwrap()
        }
    };
    let relay = network.relay().await;
    quic.advertise_addr = Some(relay.addr);
    let transport = QuicTransport::bind(quic).unwrap();
    network.connect(relay, transport.local_addr());
    Cluster::new(Setup::Quic).start_over(Inner::Quic(transport), Builder::new(config)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute and a half of real time"]
async fn no_member_is_declared_dead_on_a_lossy_network() {
    watch_lossy_cluster(Some(&TlsConfig::cluster_ca().unwrap()), |_| String::new()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute and a half of real time"]
async fn no_member_with_a_key_and_a_zone_is_declared_dead_on_a_lossy_network() {
    watch_lossy_cluster(None, |i| format!("zone-{}", i % 2)).await;
}

/// The nodes have the settings for a LAN.
async fn watch_lossy_cluster(ca: Option<&ClusterCa>, zone_of: fn(usize) -> String) {
    const NODES: usize = 20;
    const WATCHED: Duration = Duration::from_secs(60);
    let mut network = LossyNetwork::new(10, Duration::from_millis(50));
    let mut nodes = Vec::new();
    for i in 0..NODES {
        let mut config = Config::lan(format!("n{i}"));
        config.protocol.zone = zone_of(i);
        nodes.push(node(&mut network, ca, config).await);
    }
    for joiner in &nodes[1..] {
        // A join may fail, because the network also loses its packets.
        let join = async || joiner.join([nodes[0].addr().to_string()]).await.is_ok();
        memberlist_tests::wait::until_async("the join", join).await;
    }
    let all = || nodes.iter().all(|node| node.member_count() == NODES);
    let agreed = async { until("all nodes know each other", all).await };
    tokio::time::timeout(4 * MAX_WAIT, agreed).await.unwrap();

    let deaths = Arc::new(std::sync::Mutex::new(Vec::new()));
    for node in &nodes {
        let (mut events, deaths) = (node.subscribe(), Arc::clone(&deaths));
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if let Event::Left(member) = event {
                    deaths.lock().unwrap().push(member);
                }
            }
        });
    }
    tokio::time::sleep(WATCHED).await;
    assert!(deaths.lock().unwrap().is_empty(), "{:?}", deaths.lock().unwrap());
    assert!(all());
    for node in &nodes {
        let stats = node.stats().await.unwrap();
        assert!(stats.probes_acked_direct > 30, "{stats:?}");
        let Inner::Quic(transport) = node.transport().inner() else { panic!("another transport") };
        let lost: u64 = transport.connections().iter().map(|c| c.lost_packets).sum();
        assert!(lost > 0, "the network loses nothing");
    }
}
