//! Requests, and their answers on the same stream.

use std::time::Duration;

use futures::future::join_all;
use memberlist::{Builder, Bytes, Config, IncomingRequests, RequestError};
use memberlist_tests::cluster::addrs;
use memberlist_tests::wait::{MAX_WAIT, agree, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick};

async fn node_with_requests(cluster: &Cluster, config: Config) -> (TestNode, IncomingRequests) {
    let (builder, requests) = Builder::new(config).requests();
    (cluster.start(builder).await, requests)
}

/// Answers each request with the sender's name and the payload, from the loop that reads the queue.
async fn echo(mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let answer = [request.origin.as_bytes(), &request.payload].concat();
        request.respond(answer);
    }
}

/// The first request follows the join at once.
pub(crate) async fn requests_return_their_answers(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, own_requests) = node_with_requests(&cluster, quick("a")).await;
    let (b, requests) = node_with_requests(&cluster, quick("b")).await;
    tokio::spawn(echo(own_requests));
    let handler = tokio::spawn(echo(requests));
    a.join(b.addr()).await.unwrap();
    for len in [0, 1, (64 << 10) + 1, 1 << 20] {
        let payload: Bytes = (0..len).map(|at| (at % 251) as u8).collect();
        for member in ["b", "a"] {
            let answer = a.request(member, payload.clone(), MAX_WAIT).await.unwrap();
            assert!(answer == [b"a", &payload[..]].concat(), "{len} bytes to {member}");
        }
        a.send_reliable("b", "a message").await.unwrap();
    }
    b.shutdown().await;
    within("the end of the queue", handler).await.unwrap();
}

/// With `send_reliable` for the answers, these loops would wait for each other.
pub(crate) async fn two_nodes_answer_each_other_with_full_queues(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        let mut config = quick(name);
        config.message_capacity = 1;
        let (node, requests) = node_with_requests(&cluster, config).await;
        tokio::spawn(echo(requests));
        nodes.push(node);
    }
    nodes[0].join(nodes[1].addr()).await.unwrap();
    agree(&[&nodes[0], &nodes[1]]).await;
    let nodes = &nodes;
    join_all((0..200).map(|number| async move {
        let (from, to) = (&nodes[number % 2], &nodes[1 - number % 2]);
        let answer = from.request(to.name(), number.to_string(), MAX_WAIT).await;
        assert_eq!(answer.unwrap(), format!("{}{number}", from.name()));
    }))
    .await;
}

pub(crate) async fn each_failure_of_a_request_has_its_own_error(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut requests) = node_with_requests(&cluster, quick("b")).await;
    a.join(b.addr()).await.unwrap();
    agree(&[&a, &b]).await;
    assert_eq!(a.request("c", "", MAX_WAIT).await, Err(RequestError::NotAMember("c".into())));
    let too_large = a.request("b", vec![0; 20 << 20], MAX_WAIT).await;
    assert!(matches!(too_large, Err(RequestError::TooLarge { .. })));
    assert_eq!(b.request("a", "", MAX_WAIT).await, Err(RequestError::NoHandler));

    let (dropped, ()) =
        tokio::join!(a.request("b", "", MAX_WAIT), async { drop(requests.next().await) });
    assert_eq!(dropped, Err(RequestError::Dropped));
    assert!(dropped.unwrap_err().may_be_delivered());

    drop(requests);
    assert_eq!(a.request("b", "", MAX_WAIT).await, Err(RequestError::NoHandler));
    a.shutdown().await;
    assert!(matches!(a.request("b", "", MAX_WAIT).await, Err(RequestError::Closed(_))));
}

/// The members do not probe, so the partition ends no membership.
pub(crate) async fn requests_fail_during_a_partition_and_succeed_after_it(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [mut own, mut other] = ["a", "b"].map(quick);
    own.protocol.probe_interval = Duration::ZERO;
    other.protocol.probe_interval = Duration::ZERO;
    let a = cluster.start(Builder::new(own)).await;
    let (b, requests) = node_with_requests(&cluster, other).await;
    tokio::spawn(echo(requests));
    a.join(b.addr()).await.unwrap();
    cluster.rules().partition(&addrs(&[&a]), &addrs(&[&b]));
    let error = a.request("b", "?", Duration::from_millis(200)).await.unwrap_err();
    assert!(matches!(error, RequestError::NotDelivered(_)) && !error.may_be_delivered(), "{error}");
    cluster.rules().heal();
    assert_eq!(a.request("b", "!", MAX_WAIT).await.unwrap(), "a!");
}

/// Each member copies a `put` to the other one before it answers.
pub(crate) async fn a_thousand_nested_requests_each_way_succeed(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for (name, other) in [("a", "b"), ("b", "a")] {
        let (node, mut requests) = node_with_requests(&cluster, Config::lan(name)).await;
        let handle = node.clone();
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let node = handle.clone();
                tokio::spawn(async move {
                    if request.payload == "put" {
                        node.request(other, "copy", MAX_WAIT).await.unwrap();
                    }
                    request.respond("stored");
                });
            }
        });
        nodes.push(node);
    }
    nodes[0].join(nodes[1].addr()).await.unwrap();
    agree(&[&nodes[0], &nodes[1]]).await;
    let put = |call: usize| nodes[call % 2].request(nodes[1 - call % 2].name(), "put", MAX_WAIT);
    for answer in join_all((0..2000).map(put)).await {
        assert_eq!(answer.unwrap(), "stored");
    }
}
