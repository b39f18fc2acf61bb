//! Nodes in a process with few file descriptors. The limit belongs to the process, so one test runs
//! the cases in turn.
#![cfg(unix)]

use std::fs::File;

use futures::future::try_join_all;
use memberlist::tcp::TcpTransport;
use memberlist::transport::descriptors;
use memberlist::{Config, RequestError, Transport};
use memberlist_tests::cluster::with_reader;
use memberlist_tests::program::{Agent, program};
use memberlist_tests::{Cluster, MAX_WAIT, Setup, TestNode, agree, until};
use rlimit::Resource;
use tokio::task::block_in_place;

/// The default of macOS.
const LIMIT: usize = 256;
const BURST: usize = 28;

/// Opens files until the process has no free descriptor.
fn take_free_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// Starts a node that opens no streams for crash detection, and answers each request.
async fn start(cluster: &Cluster, name: &str) -> TestNode {
    let mut config = Config::lan(name);
    config.protocol.crash_detection = false;
    let (builder, mut requests) = with_reader(config).requests();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            request.respond("answer");
        }
    });
    cluster.start(builder).await
}

async fn bursts_to_many_members_leave_descriptors_free(cluster: &Cluster) {
    let sender = start(cluster, "sender").await;
    let mut members = Vec::new();
    for number in 0..6 {
        members.push(start(cluster, &format!("n{number}")).await);
        members[number].join(sender.addr()).await.unwrap();
    }
    agree(&members.iter().chain([&sender]).collect::<Vec<_>>()).await;
    for name in members.iter().map(TestNode::name) {
        try_join_all((0..BURST).map(|_| sender.send_reliable(name, "hello"))).await.unwrap();
        try_join_all((0..BURST).map(|_| sender.request(name, "hello", MAX_WAIT))).await.unwrap();
        // The sockets of the nodes, the kept streams, and the streams of the last burst that are
        // still closing.
        let free = take_free_descriptors().len();
        assert!(free >= LIMIT - 80 - LIMIT / 4 - 2 * BURST, "only {free} descriptors are free");
    }
}

/// The peers are other processes, so only the node's end of a kept stream can free a descriptor.
async fn with_two_agents(cluster: &Cluster) -> (TestNode, [Agent; 2]) {
    let node = start(cluster, "node").await;
    let seed = node.addr().to_string();
    let agents = block_in_place(|| ["a", "b"].map(|name| Agent::start(name, &["--join", &seed])));
    until("the agents are members", || node.member_count() == 3).await;
    (node, agents)
}

async fn a_sender_closes_kept_streams_when_descriptors_run_out(cluster: &Cluster) {
    let (node, _agents) = with_two_agents(cluster).await;
    try_join_all((0..4).map(|_| node.send_reliable("a", "is kept"))).await.unwrap();
    let _files = take_free_descriptors();
    node.send_reliable("b", "needs a descriptor for its dial").await.unwrap();
    node.shutdown().await;
}

async fn a_receiver_closes_kept_streams_when_descriptors_run_out(cluster: &Cluster) {
    let (node, [mut a, mut b]) = with_two_agents(cluster).await;
    block_in_place(|| b.event("joined"));
    block_in_place(|| a.ask("send node is kept", "sent"));
    // The sender would close its stream after 10 s, and so free a descriptor too.
    a.signal("STOP");
    let _files = take_free_descriptors();
    block_in_place(|| b.ask("send node needs a descriptor to be accepted", "sent"));
    node.shutdown().await;
}

/// On one thread, the second request leaves before the receiver's task closes the stream.
async fn a_request_that_meets_a_closing_stream_is_not_delivered(cluster: &Cluster) {
    let [a, b] = [start(cluster, "a").await, start(cluster, "b").await];
    b.join(a.addr()).await.unwrap();
    b.request("a", "is kept", MAX_WAIT).await.unwrap();
    let files = take_free_descriptors();
    assert!(descriptors::reclaim(&File::open("/dev/null").unwrap_err()));
    drop(files);
    let answer = b.request("a", "meets the end", MAX_WAIT).await;
    // The receiver answers if the runtime happens to check its sockets first.
    assert!(matches!(answer, Ok(_) | Err(RequestError::NotDelivered(_))), "{answer:?}");
}

/// The transport reads the limit when it binds. Its peers then need a higher one.
async fn tcp_connections_take_at_most_half_of_the_limit(hard: u64) {
    let bind = || TcpTransport::bind_addr(([127, 0, 0, 1], 0).into()).unwrap();
    let hub = bind();
    Resource::NOFILE.set(hard.min(8 * LIMIT as u64), hard).unwrap();

    let mut peers = Vec::new();
    for count in 1..=LIMIT as u64 / 2 + 1 {
        let peer = bind();
        peer.send_packet(&hub.advertise_addr().into(), b"x").await.unwrap();
        peers.push(peer);
        until("the peer is connected", || hub.stats().packets_received == count).await;
    }
    assert_eq!((hub.connection_count(), hub.stats().connections_evicted), (LIMIT / 2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_streams_respect_the_limit_of_file_descriptors() {
    program();
    let [net, tcp] = [Setup::Net, Setup::Tcp].map(Cluster::new);
    let (_, hard) = Resource::NOFILE.get().unwrap();
    Resource::NOFILE.set(LIMIT as u64, hard).unwrap();
    block_in_place(|| {
        let one_thread = tokio::runtime::Builder::new_current_thread().enable_all().build();
        one_thread.unwrap().block_on(a_request_that_meets_a_closing_stream_is_not_delivered(&net));
    });
    a_receiver_closes_kept_streams_when_descriptors_run_out(&net).await;
    a_sender_closes_kept_streams_when_descriptors_run_out(&net).await;
    bursts_to_many_members_leave_descriptors_free(&net).await;
    bursts_to_many_members_leave_descriptors_free(&tcp).await;
    tcp_connections_take_at_most_half_of_the_limit(hard).await;
}
