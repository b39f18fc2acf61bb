//! What applications build on, mostly in virtual time: requests, settled views and weak handles.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use memberlist::{
    Bytes, Delegate, IncomingRequests, RequestError, UserMessage, WaitError, WeakMemberlist,
    WireFormat,
};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, Setup, TestTransport, within};
use tokio::time::{Instant, sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

async fn echo(mut requests: IncomingRequests) {
    while let Some(request) = requests.next().await {
        let answer = request.payload.clone();
        request.respond(answer);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_timeout_of_a_request_limits_its_handler() {
    let cluster = Cluster::in_memory(1);
    let (server, mut requests) = builder(0).requests();
    let _server = cluster.start_and_join(0, server).await;
    let client = cluster.start_and_join(1, builder(1)).await;
    for seconds in [1, 4, 9, 11, 35, 59, 61] {
        let answering = async {
            let request = requests.next().await.unwrap();
            sleep(Duration::from_secs(seconds)).await;
            request.respond("done");
        };
        let (answer, ()) = tokio::join!(client.request("n0", "", MINUTE), answering);
        let expected =
            if seconds < 60 { Ok("done".into()) } else { Err(RequestError::Timeout(MINUTE)) };
        assert_eq!(answer, expected, "{seconds} s");
    }
    assert_eq!(client.request("n0", "", MINUTE).await, Err(RequestError::Timeout(MINUTE)));
    sleep(Duration::from_secs(1)).await;
    assert!(requests.next().now_or_never().is_none(), "an expired request is skipped");
}

#[tokio::test(start_paused = true)]
async fn an_answer_above_the_limit_is_dropped() {
    let cluster = Cluster::in_memory(1);
    let (server, mut requests) = builder(0).requests();
    let _server = cluster.start_and_join(0, server).await;
    let client = cluster.start_and_join(1, builder(1)).await;
    let answering = async { requests.next().await.unwrap().respond(vec![0; (20 << 20) + 1]) };
    let (answer, ()) = tokio::join!(client.request("n0", "", MINUTE), answering);
    assert_eq!(answer.err(), Some(RequestError::Dropped));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_may_have_arrived_is_not_repeated() {
    let cluster = Cluster::in_memory(1);
    let (server, mut requests) = builder(0).requests();
    let server = cluster.start_and_join(0, server).await;
    let client = cluster.start_and_join(1, builder(1)).await;
    let crashing = async {
        let request = requests.next().await;
        server.shutdown().await;
        request
    };
    let (answer, _request) = tokio::join!(client.request("n0", "", MINUTE), crashing);
    assert!(matches!(answer, Err(RequestError::Interrupted(_))), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn in_a_mixed_cluster_only_the_format_of_go_has_no_handler() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for (number, format) in (0..).zip([WireFormat::Hashicorp, WireFormat::Mixed, WireFormat::Mixed])
    {
        let (mut builder, requests) = builder(number).requests();
        builder.config().protocol.wire_format = format;
        tokio::spawn(echo(requests));
        nodes.push(cluster.start_and_join(number, builder).await);
    }
    assert_eq!(nodes[2].request("n1", "hi", MINUTE).await, Ok("hi".into()));
    assert_eq!(nodes[2].request("n0", "", MINUTE).await, Err(RequestError::NoHandler));
}

#[tokio::test(start_paused = true)]
async fn the_largest_encrypted_message_in_gos_format_arrives() {
    const LIMIT: usize = (20 << 20) - 64;
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for number in 0..2 {
        let (mut builder, messages) = builder(number).messages();
        builder.config().protocol.wire_format = WireFormat::Hashicorp;
        let keyring = memberlist::security::Keyring::new(memberlist_tests::keys::key(1));
        builder.config().encryption = Some(memberlist::Encryption::new(keyring));
        nodes.push((cluster.start_and_join(number, builder).await, messages));
    }

    let error = nodes[1].0.send_reliable("n0", vec![0; LIMIT + 1]).await.unwrap_err();
    assert!(matches!(error, memberlist::SendError::TooLarge { limit: LIMIT, .. }), "{error}");
    nodes[1].0.send_reliable("n0", vec![0; LIMIT]).await.unwrap();
    assert_eq!(nodes[0].1.next().await.unwrap().payload.len(), LIMIT);
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_free_their_streams_and_do_not_reach_the_handler() {
    let cluster = Cluster::in_memory(1);
    let (mut server, mut requests) = builder(0).requests();
    server.config().max_inbound_streams = 4;
    let _server = cluster.start_and_join(0, server).await;
    let client = cluster.start_and_join(1, builder(1)).await;
    for _ in 0..20 {
        let request = client.request("n0", "", MINUTE);
        assert!(timeout(Duration::from_millis(50), request).await.is_err(), "not busy");
    }
    sleep(Duration::from_millis(50)).await;
    assert!(requests.next().now_or_never().is_none());
}

/// This needs sockets, since only streams that cost a connection stay open for reuse.
#[tokio::test]
async fn streams_that_stay_open_hold_no_memory_of_their_answers() {
    let cluster = Cluster::new(Setup::Net);
    let (mut server, mut requests) = builder(0).requests();
    server.config().protocol.compression = false;
    let server = cluster.start(server).await;
    let mut client = builder(1);
    client.config().max_buffered_stream_bytes = 40 << 20;
    let client = cluster.start(client).await;
    client.join(server.addr()).await.unwrap();
    let answering = async {
        let mut waiting = Vec::new();
        for _ in 0..5 {
            waiting.push(requests.next().await.unwrap());
        }
        let answer = Bytes::from(vec![7; 15 << 20]);
        for request in waiting {
            request.respond(answer.clone());
        }
    };
    let (answers, ()) =
        tokio::join!(join_all((0..5).map(|_| client.request("n0", "", MINUTE))), answering);
    assert_eq!(answers.into_iter().find_map(Result::err), None);
}

#[tokio::test(start_paused = true)]
async fn small_zones_ask_other_zones_to_confirm_a_view() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = Vec::new();
    for number in 0..6 {
        let mut builder = builder(number);
        builder.config().protocol.zone = format!("zone-{}", number / 2);
        nodes.push(cluster.start_and_join(number, builder).await);
    }
    sleep(MINUTE).await;
    nodes[0].wait_until_settled(Duration::from_millis(100)).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_view_settles_at_once_in_a_quiet_cluster() {
    for size in [2, 3, 4, 30] {
        let cluster = Cluster::in_memory(1);
        let nodes = cluster.numbered(size).await;
        sleep(MINUTE).await;
        let began = Instant::now();
        nodes[1].wait_until_settled(MINUTE).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(50), "{size}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn no_view_settles_on_a_part_of_a_join_burst() {
    let cluster = &Cluster::in_memory(1);
    let _seed = cluster.start_and_join(0, builder(0)).await;
    let settled = join_all((1..50).map(|number| async move {
        let node = cluster.start_and_join(number, builder(number)).await;
        node.wait_until_settled(MINUTE).await.unwrap();
        (node.member_count(), node)
    }));
    let counts: Vec<usize> = settled.await.iter().map(|(count, _)| *count).collect();
    assert_eq!(counts, [50; 49]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_is_cut_off_settles_only_after_the_heal() {
    for seconds in [1, 3, 15, 60, 300] {
        let cluster = Cluster::in_memory(1);
        let nodes = cluster.numbered(5).await;
        nodes[0].wait_until_settled(MINUTE).await.unwrap();
        sleep(MINUTE).await;
        cluster.network().partition(&[addr(0)], &[1, 2, 3, 4].map(addr));
        sleep(Duration::from_secs(2)).await;
        let cut_off = nodes[0].wait_until_settled(Duration::from_secs(seconds)).await;
        assert!(matches!(cut_off, Err(WaitError::Unsettled { .. })), "{seconds} s: {cut_off:?}");
        cluster.network().heal();
        nodes[0].wait_until_settled(5 * MINUTE).await.unwrap();
        assert_eq!(nodes[0].member_count(), 5, "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_updates_its_meta_at_once_and_never_settles() {
    let cluster = Cluster::in_memory(1);
    let node = cluster.start_and_join(0, builder(0)).await;
    within("the update", node.update_meta("ready")).await.unwrap();
    assert_eq!(
        node.wait_until_settled(MINUTE).await,
        Err(WaitError::Unsettled { found: 1, waited: MINUTE })
    );
}

#[tokio::test(start_paused = true)]
async fn waits_fail_after_shutdown() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(2).await;
    nodes[1].shutdown().await;
    assert!(matches!(nodes[1].wait_for_members(2, MINUTE).await, Err(WaitError::Closed(_))));
    assert!(matches!(nodes[1].wait_until_settled(MINUTE).await, Err(WaitError::Closed(_))));
}

/// Returns each message to its sender, as the documentation of `Delegate` recommends.
#[derive(Clone, Default)]
struct Echo(Arc<OnceLock<WeakMemberlist<TestTransport>>>);

impl Delegate for Echo {
    fn notify_message(&self, message: UserMessage) {
        let node = self.0.get().unwrap().upgrade().unwrap();
        tokio::spawn(
            async move { node.send_reliable(&message.origin.unwrap(), message.payload).await },
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_delegate_answers_under_the_paused_clock_and_does_not_keep_its_node() {
    let cluster = Cluster::in_memory(1);
    let echo = Echo::default();
    let server = cluster.start_and_join(0, builder(0).delegate(echo.clone())).await;
    echo.0.set(server.downgrade()).unwrap();
    let (client, mut messages) = builder(1).messages();
    let client = cluster.start_and_join(1, client).await;
    sleep(Duration::from_secs(1)).await;
    client.send("n0", "hi").await.unwrap();
    assert_eq!(within("the answer", messages.next()).await.unwrap().payload, "hi");
    drop(server);
    sleep(MINUTE).await;
    assert!(echo.0.get().unwrap().upgrade().is_none());
    assert_eq!(client.member_count(), 1);
}
