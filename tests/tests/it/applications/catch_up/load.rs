//! Senders follow their receivers, and a member that misses broadcasts anyway is told.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use memberlist::memory::LinkConfig;
use memberlist::{
    Builder, Bytes, Config, Delegate, Event, Messages, Priority, Relation, Subscription,
};
use memberlist_tests::cluster::addr;
use memberlist_tests::transport::Inner;
use memberlist_tests::{Cluster, TestNode};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::world::SECOND;
use crate::transports::quic_links;

const LARGE: usize = 32 << 10;

struct Member {
    node: TestNode,
    events: Subscription,
    /// The queue, until the member starts to read it.
    unread: Option<Messages>,
    received: Arc<AtomicUsize>,
}

impl Member {
    fn read(&mut self) {
        let mut messages = self.unread.take().unwrap();
        let received = Arc::clone(&self.received);
        tokio::spawn(async move {
            while messages.next().await.is_some() {
                received.fetch_add(1, Relaxed);
            }
        });
    }

    fn is_told(&mut self) -> bool {
        let events = std::iter::from_fn(|| self.events.next().now_or_never().flatten());
        events.filter(|event| *event == Event::BroadcastsMissed).count() > 0
    }

    /// Broadcasts as fast as the node accepts for this long, and returns how often.
    fn flood(&self, len: usize, time: Duration) -> JoinHandle<usize> {
        let (node, end) = (self.node.clone(), Instant::now() + time);
        tokio::spawn(async move {
            let mut count = 0;
            while Instant::now() < end {
                node.broadcast(noise(len, count)).await.unwrap();
                count += 1;
                // A lone node never waits, which would stop the paused clock.
                sleep(Duration::from_millis(1)).await;
            }
            count
        })
    }
}

/// Returns bytes that don't compress, and that differ for each `number`.
fn noise(len: usize, number: usize) -> Bytes {
    let mut bytes = vec![0; len];
    StdRng::seed_from_u64(number as u64).fill_bytes(&mut bytes);
    bytes.into()
}

/// Starts a cluster in which the first `readers` members read their messages.
async fn start(size: usize, readers: usize, is_quic: bool) -> (Cluster, Vec<Member>) {
    let cluster = if is_quic { quic_links::cluster() } else { Cluster::in_memory(1) };
    quic_links::set_round_trip(&cluster, Duration::from_millis(if is_quic { 80 } else { 2 }));
    let mut members = Vec::new();
    for number in 0..size {
        let name = format!("n{number}");
        let config = if is_quic { Config::wan(name) } else { Config::lan(name) };
        let (builder, messages) = Builder::new(config).messages();
        let node = if is_quic {
            cluster.start_over(Inner::Quic(quic_links::bind(&cluster, number)), builder).await
        } else {
            cluster.start_at(addr(number), builder).await
        };
        node.join(addr(0)).await.unwrap();

        let events = node.subscribe();
        let mut member = Member { node, events, unread: Some(messages), received: Arc::default() };
        if number < readers {
            member.read();
        }
        members.push(member);
    }
    sleep(10 * SECOND).await;
    (cluster, members)
}

async fn assert_flood_arrives(size: usize, senders: usize, is_quic: bool) {
    let (cluster, mut members) = start(size, size, is_quic).await;
    for number in 0..size {
        cluster.network().set_bandwidth(addr(number), Some(100_000));
    }
    let floods: Vec<_> = members[..senders].iter().map(|it| it.flood(LARGE, 40 * SECOND)).collect();
    let sent = futures::future::try_join_all(floods).await.unwrap();
    sleep(90 * SECOND).await;

    for (number, member) in members.iter_mut().enumerate() {
        let due = sent.iter().sum::<usize>() - sent.get(number).unwrap_or(&0);
        assert_eq!(member.received.load(Relaxed), due, "n{number} of {size}");
        assert!(!member.is_told());
        assert_eq!(member.node.stats().await.unwrap().drops_total(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_on_narrow_links_reaches_everyone() {
    for (size, senders) in [(2, 1), (3, 3), (4, 1)] {
        assert_flood_arrives(size, senders, false).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_flood_on_narrow_links_reaches_everyone_over_quic() {
    let (cluster, mut members) = start(3, 3, true).await;
    for number in 0..3 {
        cluster.network().set_bandwidth(addr(number), Some(100_000));
    }
    let sent = members[0].flood(LARGE, 30 * SECOND).await.unwrap();
    sleep(90 * SECOND).await;
    for member in &mut members[1..] {
        assert_eq!(member.received.load(Relaxed), sent);
        assert!(!member.is_told());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn fragments_that_fill_narrow_links_cause_no_suspicion() {
    let (cluster, members) = start(20, 20, false).await;
    for number in 0..20 {
        cluster.network().set_bandwidth(addr(number), Some(125_000));
    }
    let floods = members.iter().map(|it| it.flood(8000, 40 * SECOND));
    futures::future::try_join_all(floods).await.unwrap();
    for member in &members {
        assert_eq!(member.node.stats().await.unwrap().suspicions, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn one_sick_peer_of_several_delays_no_sender() {
    let faults: [fn(&Cluster, usize); 3] = [
        |cluster, sick| cluster.network().set_bandwidth(addr(sick), Some(10)),
        |cluster, sick| {
            cluster.network().partition(&[addr(0), addr(1), addr(2)][..sick], &[addr(sick)])
        },
        |cluster, sick| cluster.network().vanish(addr(sick)),
    ];
    for size in 3..=4 {
        let (_cluster, members) = start(size, size, false).await;
        let unhindered = members[0].flood(LARGE, 5 * SECOND).await.unwrap();
        for fault in faults {
            let (cluster, members) = start(size, size, false).await;
            fault(&cluster, size - 1);
            let sent = members[0].flood(LARGE, 5 * SECOND).await.unwrap();
            assert!(sent >= unhindered, "{sent} instead of {unhindered} among {size} members");
        }
    }
}

/// Returns a cluster whose sender has used up its allowance, since no other member reads.
async fn start_paced(size: usize) -> (Cluster, Vec<Member>) {
    let (cluster, members) = start(size, 1, false).await;
    members[0].flood(LARGE, 60 * SECOND).await.unwrap();
    (cluster, members)
}

#[tokio::test(start_paused = true)]
async fn a_light_sender_and_high_broadcasts_never_wait_for_slow_receivers() {
    for size in 2..=4 {
        let (_cluster, members) = start_paced(size).await;
        let node = &members[0].node;
        let flood = members[0].flood(LARGE, 20 * SECOND);
        // Each stays a little below 128 KiB in 10 s.
        for priority in [Priority::High, Priority::Normal] {
            for number in 0..200 {
                let began = Instant::now();
                let payload = noise(1200, number);
                node.broadcast_with(payload, Relation::Unique, priority).await.unwrap();
                assert_eq!(began.elapsed(), Duration::ZERO, "{size} members, {priority:?}");
                sleep(SECOND / 10).await;
            }
            sleep(10 * SECOND).await;
        }
        assert!(flood.await.unwrap() <= 10, "the flood wasn't held back");
    }
}

#[tokio::test(start_paused = true)]
async fn a_high_value_follows_the_one_that_waits_for_slow_receivers() {
    let (_cluster, mut members) = start_paced(3).await;
    let node = &members[0].node;
    let set = async |value: &'static str, priority| {
        node.broadcast_with(value, Relation::Named("key".into()), priority).await.unwrap();
        Instant::now()
    };
    let began = Instant::now();
    let (old, new) = tokio::join!(biased; set("old", Priority::Low), set("new", Priority::High));
    assert!(old <= new && new < began + SECOND / 10);

    let mut messages = members[1].unread.take().unwrap();
    let mut last = Bytes::new();
    while let Ok(Some(message)) = timeout(10 * SECOND, messages.next()).await {
        last = if message.payload.len() == 3 { message.payload } else { last };
    }
    assert_eq!(last, "new");
}

#[tokio::test(start_paused = true)]
async fn two_pulls_are_served_at_once_but_stalled_ones_give_way() {
    let (cluster, members) = start(4, 4, false).await;
    let network = cluster.network();
    let set_streams = |member, streams_ok| {
        let link = LinkConfig { streams_ok, ..LinkConfig::default() };
        network.set_link(addr(0), addr(member), link);
        network.set_link(addr(member), addr(0), link);
    };
    (1..4).for_each(|member| set_streams(member, false));
    // The first pulls ask for all of these, which is more than a stream buffers.
    let sent = members[0].flood(LARGE, 2 * SECOND).await.unwrap();
    network.set_bandwidth(addr(0), Some(20_000));
    (1..3).for_each(|member| set_streams(member, true));
    sleep(SECOND / 2).await;
    (1..3).for_each(|member| network.freeze(addr(member)));
    network.set_bandwidth(addr(0), None);
    set_streams(3, true);

    sleep(SECOND).await;
    assert_eq!(members[3].received.load(Relaxed), 0);
    sleep(3 * SECOND).await;
    assert_eq!(members[3].received.load(Relaxed), sent);
    assert_eq!(members[3].node.stats().await.unwrap().broadcast_pulls_failed, 0);
    assert_eq!(members[0].node.stats().await.unwrap().drops_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_is_told_after_a_long_cut_even_if_the_origin_has_left() {
    for (seconds, is_lost) in [(240, false), (1800, true)] {
        let (cluster, mut members) = start(4, 4, false).await;
        cluster.network().partition(&[addr(0), addr(1), addr(2)], &[addr(3)]);
        members[1].node.broadcast("missed").await.unwrap();
        members[1].node.leave(5 * SECOND).await.unwrap();
        members[1].node.shutdown().await;
        sleep(seconds * SECOND).await;
        cluster.network().heal();
        sleep(50 * SECOND).await;

        assert_eq!(members[3].received.load(Relaxed), usize::from(!is_lost));
        assert_eq!(members[3].is_told(), is_lost);
        assert!(!members[2].is_told());
    }
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_no_loss_if_the_last_broadcast_is_hours_old() {
    let (cluster, mut members) = start(2, 2, false).await;
    members[0].node.broadcast("old").await.unwrap();
    sleep(7500 * SECOND).await;
    cluster.network().partition(&[addr(0)], &[addr(1)]);
    sleep(120 * SECOND).await;
    cluster.network().heal();
    sleep(120 * SECOND).await;
    assert!(!members[1].is_told());
}

#[tokio::test(start_paused = true)]
async fn members_are_told_what_a_lone_node_has_dropped() {
    let (cluster, mut members) = start(2, 2, false).await;
    cluster.network().partition(&[addr(0)], &[addr(1)]);
    sleep(60 * SECOND).await;
    for number in 0..4100 {
        members[0].node.broadcast(noise(8, number)).await.unwrap();
    }
    cluster.network().heal();
    sleep(60 * SECOND).await;
    assert_eq!(members[1].received.load(Relaxed), 4096);
    assert!(members[1].is_told());
}

#[derive(Default)]
struct Losses(AtomicUsize);

impl Delegate for Losses {
    fn notify_event(&self, event: &Event) {
        self.0.fetch_add(usize::from(*event == Event::BroadcastsMissed), Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_inbox_is_reported_for_broadcasts_even_to_a_subscriber_that_overflows() {
    let (cluster, members) = start(1, 1, false).await;
    let mut config = Config::lan("slow");
    config.message_capacity = 1;
    config.event_capacity = 1;
    let losses = Arc::new(Losses::default());
    let (builder, unread) = Builder::new(config).shared_delegate(losses.clone()).messages();
    let node = cluster.start_and_join(1, builder).await;
    let events = node.subscribe();
    let mut slow = Member { node, events, unread: Some(unread), received: Arc::default() };

    for number in 0..100 {
        members[0].node.send("slow", noise(1000, number)).await.unwrap();
    }
    sleep(5 * SECOND).await;
    assert!(slow.node.drops().messages > 0 && !slow.is_told());

    members[0].node.broadcast(noise(1000, 0)).await.unwrap();
    sleep(SECOND).await;
    for number in 0..5 {
        members[0].node.update_meta(number.to_string()).await.unwrap();
        sleep(SECOND).await;
    }
    assert!(slow.is_told());
    assert_eq!(losses.0.load(Relaxed), 1);
}
