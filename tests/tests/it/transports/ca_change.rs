//! A change of the CA while all members send messages to each other.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use memberlist::quic::{ClusterCa, TlsConfig};
use memberlist::transport::conformance::pace_paused_clock;
use memberlist::{Builder, Config, Messages};
use memberlist_tests::cluster::join_all as join_cluster;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, Setup, TestNode, until};
use tokio::time::sleep;

use crate::transports::certificates::tls;

const NAMES: [&str; 3] = ["a", "b", "c"];
const HANDLER_TIME: Duration = Duration::from_secs(1);

/// Returns the payloads of all messages, after the node has shut down.
async fn collect(mut messages: Messages) -> Vec<String> {
    let mut payloads = Vec::new();
    while let Some(message) = messages.next().await {
        payloads.push(String::from_utf8(message.payload.to_vec()).unwrap());
    }
    payloads
}

fn handshakes(node: &TestNode) -> u64 {
    let Inner::Quic(quic) = node.transport().inner() else { panic!("the nodes use QUIC") };
    quic.stats().connections_dialled + quic.stats().connections_accepted
}

fn install(nodes: &[TestNode], issuer: &ClusterCa, trusted: &[&ClusterCa]) {
    for node in nodes {
        node.transport().inner().reload(tls(node.name(), issuer, trusted)).unwrap();
    }
}

async fn reload(nodes: &[TestNode], issuer: &ClusterCa, trusted: &[&ClusterCa]) {
    let before: Vec<_> = nodes.iter().map(handshakes).collect();
    install(nodes, issuer, trusted);
    for (node, before) in nodes.iter().zip(before) {
        let is_renewed = || handshakes(node) >= before + NAMES.len() as u64 - 1;
        until("the node has new connections", is_renewed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_ca_under_load_loses_no_message_and_raises_no_suspicion() {
    pace_paused_clock();
    let cluster = Cluster::new(Setup::Quic);
    let [old, new] = [(); 2].map(|()| TlsConfig::cluster_ca().unwrap());
    let mut nodes = Vec::new();
    let mut inboxes = Vec::new();
    for name in NAMES {
        let (builder, messages) = Builder::new(Config::wan(name)).messages();
        nodes.push(cluster.start_with_tls(builder, tls(name, &old, &[&old])).await.unwrap());
        inboxes.push(tokio::spawn(collect(messages)));
    }
    join_cluster(&nodes).await;

    let is_done = Cell::new(false);
    let send = async |from: &TestNode, to: &str| {
        let mut sent = Vec::new();
        while !is_done.get() {
            let text = format!("{} to {to}: {}", from.name(), sent.len());
            from.send_reliable(to, text.clone()).await.unwrap();
            sent.push(text);
            sleep(Duration::from_millis(20)).await;
        }
        sent
    };
    let pairs = [(0, "b"), (0, "c"), (1, "a"), (1, "c"), (2, "a"), (2, "b")];
    let sending = join_all(pairs.map(|(from, to)| send(&nodes[from], to)));
    let changing = async {
        reload(&nodes, &old, &[&old, &new]).await;
        reload(&nodes, &new, &[&old, &new]).await;
        reload(&nodes, &new, &[&new]).await;
        is_done.set(true);
    };
    let (sent, ()) = tokio::join!(sending, changing);

    let late = Builder::new(Config::wan("late"));
    let late = cluster.start_with_tls(late, tls("late", &old, &[&old, &new])).await.unwrap();
    late.join(nodes[0].addr()).await.unwrap_err();
    for node in &nodes {
        assert_eq!(node.stats().await.unwrap().suspicions, 0, "{}", node.name());
    }

    join_all(nodes.iter().map(TestNode::shutdown)).await;
    let mut arrived: Vec<_> =
        join_all(inboxes).await.into_iter().flat_map(Result::unwrap).collect();
    let mut sent = sent.concat();
    arrived.sort();
    sent.sort();
    assert_eq!(arrived, sent);
}

/// Returns the manual's wait before the removal of the old CA.
fn wait_in_manual() -> Duration {
    let page = include_str!("../../../../memberlist/src/guide/certificates.md");
    let (_, step) = page.split_once("3. Wait ").unwrap();
    let (seconds, _) = step.split_once(" s").unwrap();
    Duration::from_secs(seconds.parse().unwrap())
}

async fn change_ca_under_requests(setup: Setup) {
    let cluster = Cluster::new(setup);
    let old = TlsConfig::cluster_ca().unwrap();
    let new = TlsConfig::cluster_ca().unwrap();
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        let (builder, mut requests) = Builder::new(Config::wan(name)).requests();
        nodes.push(cluster.start_with_tls(builder, tls(name, &old, &[&old, &new])).await.unwrap());
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                sleep(HANDLER_TIME).await;
                request.respond("done");
            }
        });
    }
    join_cluster(&nodes).await;

    let is_done = Cell::new(false);
    let call = async |from: &TestNode, to: &str| {
        while !is_done.get() {
            let answer = from.request(to, "work", 30 * HANDLER_TIME).await;
            assert!(answer.is_ok(), "{setup:?}: {answer:?}");
        }
    };
    let changing = async {
        // The streams have just opened, so they keep the old certificates for the longest time.
        sleep(HANDLER_TIME / 2).await;
        install(&nodes, &new, &[&old, &new]);
        sleep(wait_in_manual() + HANDLER_TIME).await;
        install(&nodes, &new, &[&new]);
        is_done.set(true);
    };
    tokio::join!(call(&nodes[0], "b"), call(&nodes[1], "a"), changing);
}

#[tokio::test(start_paused = true)]
#[ignore = "a long run; `.ci/full simulate` includes it"]
async fn long_runs_remove_the_old_ca_after_the_manuals_wait_and_interrupt_no_request() {
    pace_paused_clock();
    join_all([Setup::Quic, Setup::TcpWithTls].map(change_ca_under_requests)).await;
}
