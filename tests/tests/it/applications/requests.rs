//! Requests, and their answers on the same stream.

use std::time::Duration;

use futures::future::join_all;
use memberlist::{
    Builder, Bytes, Config, IncomingRequest, IncomingRequests, NodeState, RequestError,
};
use memberlist_tests::cluster::{addrs, until_state, with_reader};
use memberlist_tests::wait::{MAX_WAIT, agree, until, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

scenarios! {
    native_format: [
        requests_return_their_answers,
        two_nodes_answer_each_other_with_full_queues,
        a_thousand_nested_requests_each_way_succeed,
        unanswered_requests_hold_up_no_request_and_no_message,
        senders_wait_for_a_receiver_at_its_limit_of_streams,
        expired_requests_free_their_memory,
        a_handler_sees_that_its_sender_has_given_up,
        a_leave_delivers_the_last_answer,
        requests_end_when_their_member_is_declared_dead,
        each_failure_of_a_request_has_its_own_error,
        requests_fail_during_a_partition_and_succeed_after_it,
    ],
}

/// A timeout that never expires before a test has failed.
const LONG_TIMEOUT: Duration = MAX_WAIT.saturating_mul(10);

/// Returns bytes that cannot be compressed.
pub(crate) fn noise(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes.into()
}

async fn node_with_requests(cluster: &Cluster, config: Config) -> (TestNode, IncomingRequests) {
    let (builder, requests) = with_reader(config).requests();
    (cluster.start(builder).await, requests)
}

/// Starts the sender `a` and the receiver `b`, and joins them.
async fn sender_and_receiver(
    cluster: &Cluster,
    config: impl Fn(&str) -> Config,
) -> (TestNode, TestNode, IncomingRequests) {
    let a = cluster.start(Builder::new(config("a"))).await;
    let (b, requests) = node_with_requests(cluster, config("b")).await;
    a.join(b.addr()).await.unwrap();
    agree(&[&a, &b]).await;
    (a, b, requests)
}

fn lan(name: &str) -> Config {
    Config::lan(name)
}

/// Sends each payload to `b`, from a task of its own.
fn spawn_requests(
    sender: &TestNode,
    payloads: impl IntoIterator<Item = Bytes>,
) -> JoinSet<Result<Bytes, RequestError>> {
    let call = |payload| {
        let sender = sender.clone();
        async move { sender.request("b", payload, LONG_TIMEOUT).await }
    };
    payloads.into_iter().map(call).collect()
}

/// Reads this number of requests, and answers none.
async fn take(requests: &mut IncomingRequests, count: usize) -> Vec<IncomingRequest> {
    let mut taken = Vec::new();
    while taken.len() < count {
        taken.push(within("the next request", requests.next()).await.unwrap());
    }
    taken
}

/// Answers each request with the sender's name and the payload, from the loop that reads the queue.
async fn echo(mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let answer = [request.origin.as_bytes(), &request.payload].concat();
        request.respond(answer);
    }
}

/// The first request follows the join at once.
async fn requests_return_their_answers(setup: Setup) {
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
async fn two_nodes_answer_each_other_with_full_queues(setup: Setup) {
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

async fn each_failure_of_a_request_has_its_own_error(setup: Setup) {
    let cluster = Cluster::new(setup);
    let a = cluster.node("a").await;
    let (b, mut requests) = node_with_requests(&cluster, quick("b")).await;
    a.join(b.addr()).await.unwrap();
    agree(&[&a, &b]).await;
    assert_eq!(a.request("c", "", MAX_WAIT).await, Err(RequestError::NotAMember("c".into())));
    let too_large = a.request("b", vec![0; (20 << 20) + 1], MAX_WAIT).await;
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
async fn requests_fail_during_a_partition_and_succeed_after_it(setup: Setup) {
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

/// Answers each request with `stored`. Before that, it sends a `put` as a `copy` to the member
/// `replica`.
pub(crate) async fn copy_each_put(node: TestNode, replica: String, mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let node = node.clone();
        let replica = replica.clone();
        tokio::spawn(async move {
            if request.payload == "put" {
                node.request(&replica, "copy", MAX_WAIT).await.unwrap();
            }
            request.respond("stored");
        });
    }
}

async fn a_thousand_nested_requests_each_way_succeed(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = Vec::new();
    for (name, other) in [("a", "b"), ("b", "a")] {
        let (node, requests) = node_with_requests(&cluster, Config::lan(name)).await;
        tokio::spawn(copy_each_put(node.clone(), other.to_owned(), requests));
        nodes.push(node);
    }
    nodes[0].join(nodes[1].addr()).await.unwrap();
    agree(&[&nodes[0], &nodes[1]]).await;
    let put = |call: usize| nodes[call % 2].request(nodes[1 - call % 2].name(), "put", MAX_WAIT);
    for answer in join_all((0..2000).map(put)).await {
        assert_eq!(answer.unwrap(), "stored");
    }
}

async fn unanswered_requests_hold_up_no_request_and_no_message(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, _b, mut requests) = sender_and_receiver(&cluster, lan).await;
    // Every tenth payload travels in pieces.
    let payloads = (0..100).map(|call| noise(call, if call % 10 == 0 { 100_000 } else { 4 }));
    let mut slow = spawn_requests(&a, payloads);
    let unanswered = take(&mut requests, slow.len()).await;

    tokio::spawn(echo(requests));
    assert_eq!(a.request("b", "fast", MAX_WAIT).await.unwrap(), "afast");
    within("the message", a.send_reliable("b", "note")).await.unwrap();

    assert!(slow.try_join_next().is_none());
    for request in unanswered {
        request.respond("late");
    }
    for answer in within("the late answers", slow.join_all()).await {
        assert_eq!(answer.unwrap(), "late");
    }
}

/// The receiver has streams for half of the senders, and answers only after it has rejected a
/// stream.
async fn senders_wait_for_a_receiver_at_its_limit_of_streams(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut config = lan("b");
    config.max_inbound_streams = 4;
    let (b, requests) = node_with_requests(&cluster, config).await;
    let mut senders = Vec::new();
    for number in 0..8 {
        let sender = cluster.start(Builder::new(lan(&format!("a{number}")))).await;
        sender.join(b.addr()).await.unwrap();
        senders.push(sender);
    }
    let rejected_before = b.drops().streams;
    let calls = join_all((0..400).map(async |call: usize| {
        let sender = &senders[call % senders.len()];
        let answer = sender.request("b", call.to_string(), MAX_WAIT).await;
        assert_eq!(answer.unwrap(), format!("{}{call}", sender.name()));
    }));
    tokio::join!(calls, async {
        until("a stream is rejected", || b.drops().streams > rejected_before).await;
        tokio::spawn(echo(requests));
    });
}

/// Repeats a request to `b` with growing timeouts, until it expires after it was sent.
async fn send_and_let_expire(sender: &TestNode, payload: Bytes) {
    let mut timeout = Duration::from_millis(250);
    loop {
        match sender.request("b", payload.clone(), timeout).await {
            Err(RequestError::Timeout(_)) => return,
            Err(RequestError::NotDelivered(_)) if timeout < MAX_WAIT => timeout *= 2,
            other => panic!("{} bytes with a timeout of {timeout:?}: {other:?}", payload.len()),
        }
    }
}

/// The application never reads its queue. A large payload is only sent when the receiver has memory
/// for it.
async fn expired_requests_free_their_memory(setup: Setup) {
    const LIMIT_BYTES: usize = 40 << 20;
    let cluster = Cluster::new(setup);
    let config = |name: &str| {
        let mut config = lan(name);
        config.max_buffered_stream_bytes = LIMIT_BYTES;
        config
    };
    let (a, b, _unread_queue) = sender_and_receiver(&cluster, config).await;
    let half = Bytes::from(vec![7; LIMIT_BYTES / 2 - 1024]);
    tokio::join!(send_and_let_expire(&a, half.clone()), send_and_let_expire(&a, half));
    send_and_let_expire(&a, noise(0, 100_000)).await;

    for key in 0..16 {
        a.set_state(key.to_string(), noise(key, 32_000)).await.unwrap();
    }
    let version_at = |node: &TestNode| node.member_state("a").version();
    until("the receiver has the sender's state", || version_at(&b) == version_at(&a)).await;
}

async fn a_handler_sees_that_its_sender_has_given_up(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, _b, mut requests) = sender_and_receiver(&cluster, lan).await;
    let call = spawn_requests(&a, ["work".into()]);
    let dropped = take(&mut requests, 1).await.remove(0);
    assert!(dropped.is_awaited());
    drop(call);
    until("the dropped request is not awaited", || !dropped.is_awaited()).await;

    // On a busy machine, a request can expire before the handler reads it.
    tokio::spawn(async move {
        loop {
            send_and_let_expire(&a, "work".into()).await;
        }
    });
    let expired = take(&mut requests, 1).await.remove(0);
    until("the expired request is not awaited", || !expired.is_awaited()).await;
}

async fn a_leave_delivers_the_last_answer(setup: Setup) {
    for len in [4, 2 << 20] {
        let cluster = Cluster::new(setup);
        let (a, b, mut requests) = sender_and_receiver(&cluster, lan).await;
        let last = noise(0, len);
        let (answer, ()) = tokio::join!(a.request("b", "stop", MAX_WAIT), async {
            take(&mut requests, 1).await.remove(0).respond(last.clone());
            b.leave(MAX_WAIT).await.unwrap();
            b.shutdown().await;
        });
        assert!(answer.unwrap() == last, "{len} bytes");
    }
}

/// The partition leaves open streams intact, so only the member's death can end the accepted
/// requests.
async fn requests_end_when_their_member_is_declared_dead(setup: Setup) {
    let cluster = Cluster::new(setup);
    let (a, b, mut requests) = sender_and_receiver(&cluster, quick).await;
    let calls = spawn_requests(&a, vec!["work".into(); 100]);
    let _unanswered = take(&mut requests, calls.len()).await;
    cluster.rules().partition(&addrs(&[&a]), &addrs(&[&b]));
    until_state(&[&a], "b", NodeState::Dead).await;
    for result in within("the end of the requests", calls.join_all()).await {
        assert!(matches!(result, Err(RequestError::Interrupted(_))), "{result:?}");
    }
}
