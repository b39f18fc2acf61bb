//! Requests under load and during faults, in virtual time with default settings.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::memory::{LinkConfig, MemoryNetwork, MemoryTransport};
use memberlist::{Builder, Bytes, Config, IncomingRequests, Memberlist, RequestError, WireFormat};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

type Node = Memberlist<MemoryTransport>;

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn addr(i: u16) -> SocketAddr {
    ([10, 0, 0, 1], 7000 + i).into()
}

/// Returns bytes that cannot be compressed.
fn noise(seed: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes.into()
}

async fn cluster(
    network: &MemoryNetwork,
    size: u16,
    adjust: impl Fn(&mut Config),
) -> (Vec<Node>, Vec<IncomingRequests>) {
    let mut started = Vec::new();
    for i in 0..size {
        let mut config = Config::lan(format!("n{i}"));
        adjust(&mut config);
        let (builder, requests) = Builder::new(config).requests();
        let node = builder.start(network.bind(addr(i)).unwrap()).await.unwrap();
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
    let network = MemoryNetwork::new(1);
    let (nodes, mut queues) = cluster(&network, 5, |_| {}).await;
    let mut calls = JoinSet::new();
    for _ in 0..1000 {
        let node = nodes[1].clone();
        calls.spawn(async move { node.request("n0", "work", secs(600)).await.unwrap_err() });
    }
    let _accepted = queues[0].next().await.unwrap();
    network.partition(&[addr(0)], &[1, 2, 3, 4].map(addr));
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
    let network = MemoryNetwork::new(1);
    let (nodes, mut queues) = cluster(&network, 3, |_| {}).await;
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
async fn expired_requests_in_the_queue_hold_no_memory() {
    let network = MemoryNetwork::new(1);
    let (nodes, _unread_queues) = cluster(&network, 3, |_| {}).await;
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
    let network = MemoryNetwork::new(1);
    let (nodes, mut queues) = cluster(&network, 2, |_| {}).await;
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
async fn a_dropped_queue_ends_its_requests() {
    let network = MemoryNetwork::new(1);
    let (nodes, queues) = cluster(&network, 2, |_| {}).await;
    let (result, ()) = tokio::join!(nodes[1].request("n0", "work", secs(60)), async {
        sleep(secs(1)).await;
        drop(queues);
    });
    assert_eq!(result, Err(RequestError::Dropped));
}

/// The members do not probe, so the request has to find out the member's format.
#[tokio::test(start_paused = true)]
async fn in_the_mixed_format_a_request_survives_lost_pings() {
    let network = MemoryNetwork::new(1);
    let mixed = |config: &mut Config| {
        config.protocol.wire_format = WireFormat::Mixed;
        config.protocol.probe_interval = Duration::ZERO;
    };
    network.set_default_link(LinkConfig { loss: 1.0, ..LinkConfig::default() });
    let (nodes, mut queues) = cluster(&network, 2, mixed).await;
    let mut requests = queues.remove(0);
    tokio::spawn(async move { requests.next().await.unwrap().respond("done") });
    let (answer, ()) = tokio::join!(nodes[1].request("n0", "work", secs(60)), async {
        sleep(secs(3)).await;
        network.set_default_link(LinkConfig::default());
    });
    assert_eq!(answer.unwrap(), "done");
}
