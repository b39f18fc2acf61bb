//! A receipt is true, and a burst fits, however the application reads its messages.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use memberlist::{Builder, Delegate, UserMessage, WireFormat};
use memberlist_tests::TestNode;
use memberlist_tests::cluster::addr;
use tokio::time::{Instant, sleep, timeout};

use super::site::{MS, SECOND, Site, read};

async fn send_orders(from: &TestNode, count: usize) {
    try_join_all((0..count).map(|_| from.send_reliable("n0", "order"))).await.unwrap();
}

/// Leaves, and returns how long the shutdown takes.
async fn stop(node: &TestNode) -> Duration {
    node.leave(10 * SECOND).await.unwrap();
    let began = Instant::now();
    node.shutdown().await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_slow_reader() {
    for work in [300 * MS, 4 * SECOND] {
        for site in Site::both() {
            let (nodes, messages) = site.three_with_inbox().await;
            let counts = read(messages, work);
            send_orders(&nodes[1], 30).await;
            stop(&nodes[0]).await;
            assert_eq!(counts.reliable.load(Relaxed), 30, "{work:?}, WAN: {}", site.is_wan);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_does_not_wait_for_a_reader_that_has_stopped() {
    for reads_at_first in [false, true] {
        let (nodes, mut messages) = Site::lan().three_with_inbox().await;
        if reads_at_first {
            send_orders(&nodes[1], 1).await;
            while timeout(100 * MS, messages.next()).await.is_ok() {}
        }
        send_orders(&nodes[1], 30).await;
        let took = stop(&nodes[0]).await;
        assert!(took < 250 * MS, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_gives_up_on_a_stuck_reader_and_can_be_cancelled() {
    for (work, limit) in [(3600 * SECOND, 6 * SECOND), (SECOND, 2 * SECOND)] {
        let (nodes, messages) = Site::lan().three_with_inbox().await;
        read(messages, work);
        send_orders(&nodes[1], 30).await;
        let is_stuck = work > limit;
        assert_eq!(timeout(limit, stop(&nodes[0])).await.is_ok(), is_stuck);
        timeout(SECOND, nodes[0].wait_for_shutdown()).await.unwrap();
    }
}

async fn send_backlog(from: &TestNode, count: usize) {
    for _ in 0..count {
        from.broadcast("news").await.unwrap();
    }
    sleep(3 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_broadcasts_delays_a_stop_by_at_most_the_limit() {
    for (work, leave_timeout, limit) in [
        (100 * MS, 60 * SECOND, 5 * SECOND),
        (100 * MS, 6 * SECOND, 3 * SECOND),
        (4 * SECOND, 60 * SECOND, 5 * SECOND),
    ] {
        for site in Site::both() {
            let (nodes, messages) = site.three_with_inbox().await;
            let counts = read(messages, work);
            send_backlog(&nodes[1], 300).await;
            send_orders(&nodes[2], 1).await;
            nodes[0].leave(leave_timeout).await.unwrap();

            let began = Instant::now();
            let read_order = async {
                memberlist_tests::until("the order is read", || counts.reliable.load(Relaxed) == 1)
                    .await;
                began.elapsed()
            };
            let (took, ()) = tokio::join!(read_order, nodes[0].shutdown());
            // Before it waits for the reader, the node stays for four round trips.
            let limit = limit + if site.is_wan { 600 * MS } else { 10 * MS };
            assert!(took <= limit, "{work:?}, WAN: {}: {took:?}", site.is_wan);
            assert_eq!(counts.others.load(Relaxed) as u64 + nodes[0].drops().messages, 300);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reliable_messages_cost_no_broadcasts_at_a_stop() {
    let (nodes, mut messages) = Site::lan().three_with_inbox().await;
    send_orders(&nodes[1], 20).await;
    send_backlog(&nodes[1], 10).await;
    send_orders(&nodes[1], 1).await;
    let reading = async {
        let mut count = 0;
        while let Some(message) = messages.next().await {
            count += 1;
            sleep(if message.reliable { SECOND } else { 10 * MS }).await;
        }
        count
    };
    assert_eq!(tokio::join!(reading, stop(&nodes[0])).0, 31);
}

#[tokio::test(start_paused = true)]
async fn a_read_loop_that_stops_the_node_itself_still_gets_the_backlog() {
    let (nodes, mut messages) = Site::lan().three_with_inbox().await;
    send_backlog(&nodes[1], 10).await;
    send_orders(&nodes[1], 1).await;
    messages.next().await.unwrap();
    stop(&nodes[0]).await;
    assert_eq!(futures::StreamExt::count(messages).await, 10);
}

struct OnlyEvents;

impl Delegate for OnlyEvents {}

/// Counts messages, and forwards them to a delegate that discards them.
#[derive(Default)]
struct Forwards(AtomicUsize);

impl Delegate for Forwards {
    fn notify_message(&self, message: UserMessage) {
        self.0.fetch_add(1, Relaxed);
        OnlyEvents.notify_message(message);
    }
}

#[tokio::test(start_paused = true)]
async fn a_delegate_without_notify_message_acknowledges_nothing() {
    for site in Site::both() {
        let nodes = site.three(site.builder(0).delegate(OnlyEvents)).await;
        for _ in 0..2 {
            for sent in join_all((0..5).map(|_| nodes[1].send_reliable("n0", "order"))).await {
                assert!(sent.unwrap_err().to_string().contains("does not accept messages"));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_delegate_that_also_forwards_its_messages_is_a_reader() {
    for site in Site::both() {
        let delegate = Arc::<Forwards>::default();
        let nodes = site.three(site.builder(0).shared_delegate(delegate.clone())).await;
        send_orders(&nodes[1], 5).await;
        assert_eq!(delegate.0.load(Relaxed), 5);
    }
}

#[tokio::test]
async fn a_blocked_first_notification_does_not_hold_back_the_receipts() {
    struct Blocks(std::sync::Barrier);
    impl Delegate for Blocks {
        fn notify_message(&self, message: UserMessage) {
            if message.payload == "first" {
                self.0.wait();
            }
        }
    }

    let site = Site::lan();
    let delegate = Arc::new(Blocks(std::sync::Barrier::new(2)));
    let _receiver = site.start(0, site.builder(0).shared_delegate(delegate.clone())).await;
    let sender = site.start(1, site.builder(1)).await;
    sender.join(addr(0)).await.unwrap();
    sender.send_reliable("n0", "first").await.unwrap();
    send_orders(&sender, 3).await;
    delegate.0.wait();
}

#[tokio::test(start_paused = true)]
async fn in_the_format_of_go_a_node_without_a_reader_rejects_messages() {
    for has_delegate in [false, true] {
        for site in Site::both() {
            let builder = |number| -> Builder {
                let mut builder = site.builder(number);
                builder.config().protocol.wire_format = WireFormat::Hashicorp;
                if has_delegate { builder.delegate(OnlyEvents) } else { builder }
            };
            let _receiver = site.start(0, builder(0)).await;
            let sender = site.start(1, builder(1)).await;
            sender.join(addr(0)).await.unwrap();
            let error = sender.send_reliable("n0", "order").await.unwrap_err();
            assert!(error.to_string().contains("does not accept messages"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_a_whole_burst_of_broadcasts() {
    let (nodes, messages) = Site::lan().three_with_inbox().await;
    let counts = read(messages, 2 * MS);
    for _ in 0..5000 {
        nodes[1].broadcast(vec![7; 100]).await.unwrap();
    }
    sleep(20 * SECOND).await;
    assert_eq!(counts.others.load(Relaxed), 5000);
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_broadcasts_is_limited_in_bytes() {
    let site = Site::lan();
    let mut builder = site.builder(0);
    builder.config().message_capacity = 2;
    let (builder, _unread) = builder.messages();
    let nodes = site.three(builder).await;
    for _ in 0..50 {
        nodes[1].broadcast(vec![7; 1024 - 256]).await.unwrap();
    }
    sleep(5 * SECOND).await;
    assert_eq!(nodes[0].drops().messages, 50 - 32);
}
