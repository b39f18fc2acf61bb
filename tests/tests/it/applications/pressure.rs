//! Calls and broadcasts beside slow readers, lost hosts and thin links, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Bytes, Config, Messages, WireFormat};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Traffic;
use memberlist_tests::{Cluster, TestNode};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::distance::{Distant, Kind, Over};
use crate::applications::requests::noise;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns settings with which a dozen senders exceed the streams of a receiver.
fn with_low_limits(name: &str) -> Config {
    let mut config = Config::wan(name);
    config.max_inbound_streams = 8;
    config.message_capacity = 4;
    config
}

/// Keeps this number of messages open from each node but the first two.
fn keep_sending(distant: &Distant, open: usize, bytes: usize) {
    let payload = Bytes::from(vec![7; bytes]);
    for node in distant.nodes[2..].iter().flat_map(|node| vec![node.clone(); open]) {
        let payload = payload.clone();
        tokio::spawn(
            async move { while node.send_reliable("n0", payload.clone()).await.is_ok() {} },
        );
    }
}

fn read_slowly(mut messages: Messages) {
    tokio::spawn(async move {
        while messages.next().await.is_some() {
            sleep(50 * MILLISECOND).await;
        }
    });
}

/// The cases exceed the places of the queue, its memory, half of the streams, and all streams.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn senders_take_turns_at_a_slow_reader() {
    for (senders, open, bytes, seconds) in
        [(1, 2000, 4, 1), (5, 64, 65_000, 2), (7, 4, 4, 2), (12, 4, 4, 5)]
    {
        let mut distant = Distant::start(Over::Memory, 2 + senders, with_low_limits).await;
        read_slowly(distant.messages.take().unwrap());
        keep_sending(&distant, open, bytes);
        sleep(3 * SECOND).await;

        for _ in 0..5 {
            let sent = timeout(seconds * SECOND, distant.call(Kind::Message, "one")).await;
            assert!(sent.is_ok(), "beside {senders} senders of {open} messages");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn unread_messages_leave_streams_for_requests() {
    for over in [Over::Memory, Over::Quic] {
        let distant = Distant::start(over, 14, with_low_limits).await;
        keep_sending(&distant, 1, 100);
        for _ in 0..35 {
            sleep(3 * SECOND).await;
            distant.nodes[1].request("n0", "ping", 2 * SECOND).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unread_messages_leave_memory_for_requests() {
    let config = |name: &str| {
        let mut config = Config::wan(name);
        config.max_buffered_stream_bytes = 40 << 20;
        config
    };
    let distant = Distant::start(Over::Memory, 3, config).await;
    keep_sending(&distant, 8, 1_000_000);
    sleep(30 * SECOND).await;
    distant.nodes[1].request("n0", vec![7; 2_000_000], 10 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_sender_retries_one_message_a_second_however_many_wait() {
    const SENDERS: usize = 12;
    const SECONDS: usize = 20;
    let mut distant = Distant::start(Over::Memory, 1 + SENDERS, with_low_limits).await;
    let mut sends = Vec::new();
    for number in 0..50 {
        for node in &distant.nodes[1..] {
            let node = node.clone();
            sends.push(tokio::spawn(
                async move { node.send_reliable("n0", noise(number, 2000)).await },
            ));
        }
        sleep(1370 * MILLISECOND).await;
    }

    distant.cluster.rules().start_recording();
    sleep(SECONDS as u32 * SECOND).await;
    let mut streams = distant.cluster.rules().take_recording();
    streams.retain(|(traffic, _)| *traffic == Traffic::Streams);
    let bytes: usize = streams.iter().map(|(_, written)| written.len()).sum();
    assert!(streams.len() <= SENDERS * SECONDS, "{} dials", streams.len());
    assert!(bytes <= SENDERS * SECONDS * 2500, "{bytes} bytes");

    read_slowly(distant.messages.take().unwrap());
    let results = timeout(120 * SECOND, try_join_all(sends)).await.unwrap().unwrap();
    assert!(results.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_message_to_a_dead_member_fails_within_the_stream_timeout() {
    let config = |name: &str| {
        let mut config = Config::lan(name);
        config.protocol.stream_timeout = 30 * SECOND;
        config
    };
    for (over, bytes) in [(Over::Memory, 10), (Over::Memory, 100_000), (Over::Quic, 10)] {
        let distant = Distant::start(over, 5, config).await;
        distant.call(Kind::Message, "first").await;
        distant.cluster.network().vanish(addr(0));

        let began = Instant::now();
        distant.nodes[1].send_reliable("n0", noise(0, bytes)).await.unwrap_err();
        assert!(began.elapsed() <= 30 * SECOND, "{over:?}, {bytes} bytes: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn calls_of_mixed_sizes_wait_for_each_other_on_a_thin_link() {
    for kind in [Kind::Request, Kind::Message] {
        let distant = Distant::start(Over::Quic, 2, |name| Config::lan(name)).await.reading();
        distant.cluster.network().set_bandwidth(addr(1), Some(60_000));
        let call =
            |number| distant.call(kind, noise(number, [100_000, 60_000][number as usize % 2]));
        join_all((0..60).map(call)).await;
    }
}

/// A stream's share of the link cannot carry a request within the timeout of its opening.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_burst_opens_many_streams_on_a_thin_link() {
    let distant = Distant::start(Over::Memory, 2, |name| Config::lan(name)).await;
    distant.cluster.network().set_bandwidth(addr(1), Some(40_000));
    let payload = noise(0, 60_000);
    join_all((0..140).map(|_| distant.call(Kind::Request, payload.clone()))).await;
}

/// The transport closes each stream after five minutes.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_message_waits_for_its_reader_over_several_streams() {
    let mut distant = Distant::start(Over::Quic, 2, with_low_limits).await;
    let messages = distant.messages.take().unwrap();
    let reading = async {
        sleep(700 * SECOND).await;
        read_slowly(messages);
    };
    tokio::join!(reading, join_all((0..5).map(|_| distant.call(Kind::Message, "late"))));
}

/// Go's format has no signal with which a receiver could keep the sender waiting.
#[tokio::test(start_paused = true)]
async fn messages_in_gos_format_outlast_a_full_queue() {
    const MESSAGES: u8 = 20;
    let config = |name: &str| {
        let mut config = with_low_limits(name);
        config.protocol.wire_format = WireFormat::Hashicorp;
        config
    };
    let mut distant = Distant::start(Over::Memory, 2, config).await;
    let mut messages = distant.messages.take().unwrap();

    let sending = async {
        for number in 0..MESSAGES {
            distant.call(Kind::Message, vec![number]).await;
        }
        Instant::now()
    };
    let reads_at = Instant::now() + 300 * SECOND;
    let reading = async {
        sleep_until(reads_at).await;
        for number in 0..MESSAGES {
            assert_eq!(messages.next().await.unwrap().payload, vec![number]);
        }
    };
    let both = async { tokio::join!(sending, reading) };
    let (sent_at, ()) = timeout(400 * SECOND, both).await.unwrap();
    assert!(sent_at >= reads_at, "the sender has not waited for the reader");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_answer_delays_no_later_call() {
    let distant = Distant::pair(Over::Quic).await;
    distant.call(Kind::Message, "first").await;
    distant.cluster.network().set_bandwidth(addr(0), Some(300_000));

    let small_calls = async {
        sleep(2 * SECOND).await;
        for _ in 0..4 {
            let round_trips = distant.call(Kind::Message, "small").await;
            assert!(round_trips <= 7, "{round_trips} round trips");
            sleep(SECOND).await;
        }
    };
    tokio::join!(distant.call(Kind::Request, "large"), small_calls);
}

/// Starts members that count their messages together.
async fn counting(
    size: usize,
    config: fn(String) -> Config,
) -> (Cluster, Vec<TestNode>, Arc<AtomicUsize>) {
    let cluster = Cluster::in_memory(1);
    cluster.network().set_default_link(LinkConfig { delay: MILLISECOND, ..LinkConfig::default() });
    let delivered = Arc::<AtomicUsize>::default();
    let mut nodes = Vec::new();
    for number in 0..size {
        let (builder, mut messages) = Builder::new(config(format!("n{number}"))).messages();
        nodes.push(cluster.start_and_join(number, builder).await);
        let delivered = Arc::clone(&delivered);
        tokio::spawn(async move {
            while messages.next().await.is_some() {
                delivered.fetch_add(1, Relaxed);
            }
        });
    }
    sleep(10 * SECOND).await;
    (cluster, nodes, delivered)
}

async fn broadcast(node: &TestNode, count: usize) {
    for _ in 0..count {
        node.broadcast(vec![7; 100]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_broadcasts_overflows_no_inbox_that_is_read() {
    let (_cluster, nodes, delivered) = counting(6, |name| with_low_limits(&name)).await;
    join_all(nodes.iter().map(|node| broadcast(node, 200))).await;
    sleep(20 * SECOND).await;
    assert_eq!(delivered.load(Relaxed), 6 * 200 * 5);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn broadcasts_at_the_full_rate_survive_a_short_cut() {
    for cut in [SECOND / 2, SECOND * 5 / 2] {
        let (cluster, nodes, delivered) = counting(3, Config::wan).await;
        let cutting = async {
            sleep(SECOND).await;
            cluster.network().partition(&[addr(2)], &[0, 1].map(addr));
            sleep(cut).await;
            cluster.network().heal();
        };
        tokio::join!(cutting, broadcast(&nodes[0], 12_000));
        sleep(20 * SECOND).await;
        assert_eq!(delivered.load(Relaxed), 24_000, "{cut:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_full_queue_of_a_lone_node_drops_its_oldest_broadcasts() {
    const CAPACITY: usize = 50;

    let cluster = Cluster::in_memory(1);
    let mut config = Config::lan("lone");
    config.protocol.max_user_broadcasts = CAPACITY;
    let lone = cluster.start_at(addr(0), Builder::new(config)).await;
    // The newest broadcasts are the smallest ones.
    for number in 0..2 * CAPACITY {
        lone.broadcast(vec![number as u8; 200 - number]).await.unwrap();
    }

    let (builder, mut messages) = Builder::new(Config::lan("joiner")).messages();
    let _joiner = cluster.start_and_join(1, builder).await;
    let mut numbers = Vec::new();
    while let Ok(Some(message)) = timeout(Duration::from_secs(30), messages.next()).await {
        numbers.push(usize::from(message.payload[0]));
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(CAPACITY..2 * CAPACITY));
}
