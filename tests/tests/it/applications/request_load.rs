//! Requests under load and during faults, in virtual time with default settings.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use memberlist::memory::LinkConfig;
use memberlist::security::{KeySize, Keyring, SecretKey};
use memberlist::{
    Builder, Bytes, Config, Encryption, IncomingRequests, LeaveError, RequestError, WireFormat,
};
use memberlist_tests::cluster::{addr_on_one_host as addr, with_reader};
use memberlist_tests::keys::keyring;
use memberlist_tests::transport::{Hooks, Inner};
use memberlist_tests::{Cluster, MAX_WAIT, TestNode, agree};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::applications::requests::{copy_each_put, noise};

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

async fn nodes_with_queues(
    cluster: &Cluster,
    size: u16,
    adjust: impl Fn(&mut Config),
) -> (Vec<TestNode>, Vec<IncomingRequests>) {
    let mut started = Vec::new();
    for i in 0..size {
        let mut config = Config::lan(format!("n{i}"));
        adjust(&mut config);
        let (builder, requests) = with_reader(config).requests();
        let node = cluster.start_at(addr(i), builder).await;
        if i > 0 {
            node.join(addr(0)).await.unwrap();
        }
        started.push((node, requests));
    }
    sleep(secs(5)).await;
    started.into_iter().unzip()
}

#[tokio::test(start_paused = true)]
async fn requests_end_when_the_death_of_their_member_is_known() {
    let cluster = Cluster::in_memory(1);
    let (nodes, mut queues) = nodes_with_queues(&cluster, 5, |_| {}).await;
    let mut calls = JoinSet::new();
    let mut call = |payload: Bytes| {
        let node = nodes[1].clone();
        calls.spawn(async move { node.request("n0", payload, secs(600)).await.unwrap_err() });
    };
    (0..500).for_each(|_| call("work".into()));
    let _accepted = queues[0].next().await.unwrap();
    cluster.network().partition(&[addr(0)], &[1, 2, 3, 4].map(addr));
    // A large payload leaves the node only when the member asks for it.
    let large = noise(0, 100_000);
    (0..500).for_each(|_| call(large.clone()));
    while nodes[1].member_count() == 5 {
        sleep(Duration::from_millis(10)).await;
    }
    let death = Instant::now();
    let errors = calls.join_all().await;
    assert!(death.elapsed() <= Duration::from_millis(250), "{:?}", death.elapsed());
    let delivered = errors.iter().filter(|error| error.may_be_delivered()).count();
    assert!((1..errors.len()).contains(&delivered), "{delivered}");
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_left_can_answer_an_accepted_request() {
    let cluster = Cluster::in_memory(1);
    let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
    let handler = async {
        let request = queues[0].next().await.unwrap();
        nodes[0].leave(secs(5)).await.unwrap();
        sleep(secs(2)).await;
        request.respond("done");
    };
    let (answer, ()) = tokio::join!(nodes[1].request("n0", "work", secs(60)), handler);
    assert_eq!(answer.unwrap(), "done");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn expired_requests_in_the_queue_hold_no_memory() {
    let cluster = Cluster::in_memory(1);
    let (nodes, _unread_queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
    let payload = noise(0, 16 << 20);
    for _ in 0..5 {
        let result = nodes[1].request("n0", payload.clone(), secs(2)).await;
        assert!(matches!(result, Err(RequestError::Timeout(_))), "{result:?}");
    }
    sleep(secs(30)).await;
    for key in 0..16 {
        nodes[2].set_state(key.to_string(), noise(key, 32_000)).await.unwrap();
    }
    sleep(secs(5)).await;
    assert_eq!(nodes[0].member_state("n2").version(), nodes[2].member_state("n2").version());
}

#[tokio::test(start_paused = true)]
async fn a_handler_sees_whether_the_sender_waits() {
    let cluster = Cluster::in_memory(1);
    let (nodes, mut queues) = nodes_with_queues(&cluster, 2, |_| {}).await;
    for sender in &nodes {
        let (result, request) = tokio::join!(sender.request("n0", "work", secs(2)), async {
            let request = queues[0].next().await.unwrap();
            sleep(secs(1)).await;
            assert!(request.is_awaited());
            request
        });
        assert_eq!(result, Err(RequestError::Timeout(secs(2))));
        sleep(Duration::from_millis(100)).await;
        assert!(!request.is_awaited());
    }
}

#[tokio::test(start_paused = true)]
async fn the_requests_in_a_dropped_queue_are_safe_to_repeat() {
    let cluster = Cluster::in_memory(1);
    let (nodes, queues) = nodes_with_queues(&cluster, 2, |_| {}).await;
    let (result, ()) = tokio::join!(nodes[1].request("n0", "work", secs(60)), async {
        sleep(secs(1)).await;
        drop(queues);
    });
    assert_eq!(result, Err(RequestError::NoHandler));
}

/// The members do not probe, so the request has to find out the member's format.
#[tokio::test(start_paused = true)]
async fn in_the_mixed_format_a_request_survives_lost_pings() {
    let cluster = Cluster::in_memory(1);
    let mixed = |config: &mut Config| {
        config.protocol.wire_format = WireFormat::Mixed;
        config.protocol.probe_interval = Duration::ZERO;
    };
    cluster.network().set_default_link(LinkConfig { loss: 1.0, ..LinkConfig::default() });
    let (nodes, mut queues) = nodes_with_queues(&cluster, 2, mixed).await;
    let mut requests = queues.remove(0);
    tokio::spawn(async move { requests.next().await.unwrap().respond("done") });
    let (answer, ()) = tokio::join!(nodes[1].request("n0", "work", secs(60)), async {
        sleep(secs(3)).await;
        cluster.network().set_default_link(LinkConfig::default());
    });
    assert_eq!(answer.unwrap(), "done");
}

fn delayed_cluster() -> Cluster {
    let cluster = Cluster::in_memory(1);
    let delay = Duration::from_millis(1);
    cluster.network().set_default_link(LinkConfig { delay, ..LinkConfig::default() });
    cluster
}

/// Returns each payload from a task of its own. The payload `fast` needs no work.
fn echo_after(work: Duration, mut requests: IncomingRequests) {
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            tokio::spawn(async move {
                if request.payload != "fast" {
                    sleep(work).await;
                }
                let answer = request.payload.clone();
                request.respond(answer);
            });
        }
    });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_requests_hold_up_neither_a_fast_one_nor_a_message() {
    for (count, len) in [(5000, 4), (100, 100_000)] {
        let cluster = delayed_cluster();
        let (nodes, mut queues) = nodes_with_queues(&cluster, 2, |_| {}).await;
        echo_after(secs(30), queues.remove(0));
        let payload = noise(0, len);
        let slow =
            try_join_all((0..count).map(|_| nodes[1].request("n0", payload.clone(), secs(60))));
        let fast = async {
            sleep(secs(1)).await;
            let began = Instant::now();
            nodes[1].request("n0", "fast", secs(60)).await.unwrap();
            nodes[1].send_reliable("n0", "note").await.unwrap();
            began.elapsed()
        };
        let (slow, took) = tokio::join!(slow, fast);
        assert!(slow.unwrap().iter().all(|answer| *answer == payload));
        assert!(took < Duration::from_millis(20), "{took:?}");
    }
}

/// With a limit of four streams, most senders have to wait for a stream.
#[tokio::test(start_paused = true)]
async fn many_senders_wait_for_one_receiver() {
    for max_streams in [256, 4] {
        let cluster = delayed_cluster();
        let (nodes, mut queues) =
            nodes_with_queues(&cluster, 21, |config| config.max_inbound_streams = max_streams)
                .await;
        echo_after(Duration::from_millis(100), queues.remove(0));
        let calls = (0..1000).map(async |call: usize| {
            let answer = nodes[1 + call % 20].request("n0", call.to_string(), secs(60)).await;
            assert_eq!(answer.unwrap(), call.to_string());
        });
        join_all(calls).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reliable_messages_wait_for_a_receiver_at_its_limit_of_streams() {
    let cluster = delayed_cluster();
    let mut config = Config::lan("receiver");
    config.max_inbound_streams = 4;
    config.message_capacity = 1;
    let (builder, mut messages) = Builder::new(config).messages();
    let receiver = cluster.start_at(addr(1), builder).await;
    let (nodes, _queues) = nodes_with_queues(&cluster, 1, |_| {}).await;
    nodes[0].join(receiver.addr()).await.unwrap();
    tokio::spawn(async move {
        sleep(secs(40)).await;
        while messages.next().await.is_some() {}
    });
    try_join_all((0..7).map(|_| nodes[0].send_reliable("receiver", "note"))).await.unwrap();
}

/// The requests exceed the receiver's memory for small and for large payloads, and its application
/// is late.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_wait_for_memory_and_leave_the_memory_of_the_protocol() {
    let cluster = Cluster::in_memory(1);
    let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
    let payloads = [noise(0, 16 << 20), noise(1, 60_000)];
    let sizes = std::iter::repeat_n(0, 5).chain(std::iter::repeat_n(1, 300));
    let calls =
        try_join_all(sizes.map(|at| nodes[1].request("n0", payloads[at].clone(), secs(200))));
    let others = async {
        sleep(secs(5)).await;
        for key in 0..16 {
            nodes[2].set_state(key.to_string(), noise(key, 32_000)).await.unwrap();
        }
        sleep(secs(5)).await;
        assert_eq!(nodes[0].member_state("n2").version(), nodes[2].member_state("n2").version());
        sleep(secs(90)).await;
        for _ in 0..305 {
            let request = queues[0].next().await.unwrap();
            assert!(payloads.contains(&request.payload));
            request.respond("done");
        }
    };
    tokio::join!(async { calls.await.unwrap() }, others);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn requests_continue_during_a_key_rotation() {
    let cluster = delayed_cluster();
    let key = SecretKey::generate(KeySize::Bits256).unwrap();
    let encrypted = |config: &mut Config| {
        config.encryption = Some(Encryption::new(Keyring::new(key.clone())));
    };
    let (nodes, mut queues) = nodes_with_queues(&cluster, 3, encrypted).await;
    echo_after(secs(100), queues.remove(0));
    let calls = try_join_all((0..200).map(async |call| {
        sleep(Duration::from_millis(500) * call).await;
        nodes[1].request("n0", "work", secs(200)).await
    }));
    let (answers, rotation) = tokio::join!(calls, async {
        sleep(secs(1)).await;
        nodes[2].keys().unwrap().forced().rotate().await
    });
    rotation.unwrap();
    answers.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leave_delivers_accepted_answers() {
    for len in [4, 20 << 20] {
        let cluster = delayed_cluster();
        cluster.network().set_bandwidth(addr(0), Some(2 << 20));
        let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
        let handler = async {
            queues[0].next().await.unwrap().respond(noise(0, len));
            nodes[0].leave(secs(30)).await.unwrap();
            nodes[0].shutdown().await;
        };
        let (answer, ()) = tokio::join!(nodes[1].request("n0", "stop", secs(60)), handler);
        assert_eq!(answer.unwrap().len(), len);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_reports_an_answer_without_a_receipt() {
    let cluster = delayed_cluster();
    let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
    let handler = async {
        let request = queues[0].next().await.unwrap();
        cluster.network().set_link(
            addr(0),
            addr(1),
            LinkConfig { streams_ok: false, ..LinkConfig::default() },
        );
        request.respond("lost");
        nodes[0].leave(secs(5)).await
    };
    let (_, left) = tokio::join!(nodes[1].request("n0", "stop", secs(60)), handler);
    assert_eq!(left, Err(LeaveError::AnswersUnsent { unsent: 1, timeout: secs(5) }));
}

#[tokio::test(start_paused = true)]
async fn a_leave_ignores_an_answer_for_a_caller_that_has_left_or_restarted() {
    for restarts in [false, true] {
        let cluster = delayed_cluster();
        let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
        let stopping = async {
            let request = queues[0].next().await.unwrap();
            nodes[1].leave(secs(5)).await.unwrap();
            // The close of the caller's stream is lost.
            cluster.network().block(addr(1), addr(0));
            nodes[1].shutdown().await;
            request
        };
        let (_, request) = tokio::join!(nodes[1].request("n0", "work", secs(60)), stopping);

        let restarted = cluster.start_at(addr(3), Builder::new(Config::lan("n1"))).await;
        if restarts {
            restarted.join(addr(0)).await.unwrap();
        }
        request.respond("lost");
        let began = Instant::now();
        assert_eq!(nodes[0].leave(secs(5)).await, Ok(()), "restarts: {restarts}");
        assert!(began.elapsed() >= secs(5), "the answer was not pending");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn callers_wait_above_the_limit_of_open_requests() {
    const LIMIT: usize = 65_536;
    const FURTHER: usize = 100;
    let cluster = Cluster::in_memory(1);
    let (nodes, mut queues) = nodes_with_queues(&cluster, 3, |_| {}).await;
    let requests = &mut queues[0];
    let mut calls = JoinSet::new();
    for _ in 0..LIMIT + FURTHER {
        let node = nodes[1].clone();
        calls.spawn(async move { node.request("n0", "work", secs(60)).await });
    }
    let mut open = Vec::new();
    while let Ok(request) = timeout(Duration::from_millis(100), requests.next()).await {
        open.push(request.unwrap());
    }
    assert_eq!(open.len(), LIMIT);

    // The limit applies to all senders together.
    let began = Instant::now();
    let error = nodes[2].request("n0", "work", secs(1)).await.unwrap_err();
    assert!(matches!(error, RequestError::NotDelivered(_)), "{error}");
    assert_eq!(began.elapsed(), secs(1));
    assert!(calls.try_join_next().is_none());

    for request in open {
        request.respond("work");
    }
    echo_after(Duration::ZERO, queues.remove(0));
    for answer in calls.join_all().await {
        assert_eq!(answer.unwrap(), "work");
    }
}

/// Makes nodes use the mesh on the in-memory network.
struct Mesh;

impl Hooks for Mesh {
    fn needs_connections(&self) -> bool {
        true
    }
}

/// Each zone has more than 16 members, so not all of them are partners.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nested_requests_succeed_with_keys_label_mesh_zones_and_packet_loss() {
    const SIZE: u16 = 36;
    let cluster = Cluster::in_memory(1);
    let delay = Duration::from_millis(2);
    let link = LinkConfig { delay, jitter: delay, loss: 0.05, ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let mut nodes = Vec::new();
    for i in 0..SIZE {
        let mut config = Config::lan(format!("n{i}"));
        config.encryption = Some(Encryption::new(keyring(&[1, 2])));
        config.label = "store".into();
        config.protocol.zone = format!("zone-{}", i % 2);
        let (builder, requests) = Builder::new(config).requests();
        let transport = Inner::Memory(cluster.network().bind(addr(i)).unwrap());
        let node = cluster.try_start(builder, transport.with_hooks(Arc::new(Mesh))).await.unwrap();
        // Two members of different zones are each other's replicas.
        tokio::spawn(copy_each_put(node.clone(), format!("n{}", i ^ 1), requests));
        if i > 0 {
            node.join(addr(0)).await.unwrap();
        }
        nodes.push(node);
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    // Each member calls each one, in waves that span several probe intervals.
    let puts = (0..SIZE * SIZE).map(async |call| {
        sleep(secs((call % 5).into())).await;
        let receiver = format!("n{}", call / SIZE);
        let answer = nodes[usize::from(call % SIZE)].request(&receiver, "put", MAX_WAIT).await;
        assert_eq!(answer.unwrap(), "stored");
    });
    join_all(puts).await;
}
