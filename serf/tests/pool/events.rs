//! User events.

use std::time::Duration;

use memberlist::transport::{Wrapped, Wrapper};
use memberlist::{LeaveError, Transport};
use memberlist_serf::wire::{Message, UserEvent};
use memberlist_serf::{Event, QueryOptions, SendError, Serf, Status};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::net::{
    BOUND, Events, GOSSIP_TIME, Net, Node, addr, config, leave, run_push_pulls, tags, wait_for,
};

/// Serf: `TestSerf_eventsUser`.
#[tokio::test(start_paused = true)]
async fn each_member_receives_each_event_once() {
    let all = Net::new().pool::<4>().await;
    let subscriptions = all.each_ref().map(Events::of);
    all[1].send_event("deploy", "v7").unwrap();
    sleep(GOSSIP_TIME).await;
    all[2].send_latest("restart", "web").unwrap();
    run_push_pulls(&all.each_ref()).await;
    for mut events in subscriptions {
        let user_event = |event| match event {
            Event::User(event) => Some((event.time, event.name, event.payload)),
            _ => None,
        };
        let received: Vec<_> = events.take().await.into_iter().filter_map(user_event).collect();
        let expected = [(1, "deploy".into(), "v7".into()), (2, "restart".into(), "web".into())];
        assert_eq!(received, expected);
    }
}

/// Serf: `TestSerf_eventsUser_sizeLimit`.
#[tokio::test(start_paused = true)]
async fn name_and_payload_of_an_event_have_up_to_512_bytes() {
    let [first, second] = Net::new().pool().await;
    let mut events = Events::of(&second);
    first.send_event("fits", vec![0; 508]).unwrap();
    let error = first.send_event("over", vec![0; 509]).unwrap_err();
    assert!(matches!(error, SendError::TooLarge { len: 513, limit: 512 }), "{error}");
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await, ["fits"]);
}

/// Serf: `TestSerf_Join_IgnoreOld`.
#[tokio::test(start_paused = true)]
async fn a_new_member_receives_earlier_events_unless_it_ignores_them() {
    for (ignores, expected) in [(false, &["before", "after"][..]), (true, &["after"])] {
        let net = Net::new();
        let [first] = net.pool().await;
        first.send_event("before", "").unwrap();
        let mut config = config(2);
        config.ignore_old_events = ignores;
        let (second, mut events) = net.start_recorded(2, config).await;
        second.join(addr(1)).await.unwrap();
        first.send_event("after", "").unwrap();
        run_push_pulls(&[&first, &second]).await;
        assert_eq!(events.names().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_member_receives_the_events_that_it_missed() {
    let net = Net::new();
    let [first, second] = net.pool_with(|config| config.ignore_old_events = true).await;
    let mut events = Events::of(&first);
    net.0.partition(&[addr(1)], &[addr(2)]);
    wait_for(&[&first], "n2", Status::Failed).await;
    wait_for(&[&second], "n1", Status::Failed).await;
    second.send_event("missed", "").unwrap();

    // Only the first member may reconnect, which is a join through a seed.
    second.memberlist().stop_reconnecting("n1").await.unwrap();
    net.0.heal();
    wait_for(&[&first], "n2", Status::Alive).await;
    run_push_pulls(&[&first, &second]).await;
    assert_eq!(events.names().await, ["missed"]);
}

#[tokio::test(start_paused = true)]
async fn a_full_window_of_large_events_is_delivered() {
    let all = Net::new().pool_with::<2>(|config| config.max_event_bytes = 9000).await;
    let subscriptions = all.each_ref().map(Events::of);
    for number in 0..500 {
        all[0].send_event(&number.to_string(), vec![0; 8900]).unwrap();
    }
    run_push_pulls(&all.each_ref()).await;
    for mut events in subscriptions {
        assert_eq!(events.names().await.len(), 500);
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_a_burst_displaces_are_counted() {
    let net = Net::new();
    let [first, second] = net.pool().await;
    let mut events = Events::of(&second);
    // Unlike ours, a Serf agent accepts any burst.
    let agent = net.puppet(9, ()).await;
    first.send_event("first", "").unwrap();
    sleep(GOSSIP_TIME).await;
    net.0.partition(&[addr(2)], &[addr(1), addr(9)]);
    for time in 2..=2000 {
        let event = UserEvent { time, name: time.to_string(), ..UserEvent::default() };
        agent.0.send_to(addr(1), Message::UserEvent(event).encode()).await.unwrap();
        sleep(GOSSIP_TIME / 3000).await;
    }
    sleep(GOSSIP_TIME / 30).await;
    net.0.heal();
    let late = net.join(3, config(3), 1).await;
    run_push_pulls(&[&first, &second, &late]).await;

    let missed = 2000 - events.names().await.len() as u64;
    assert!(missed > 0);
    assert_eq!([&first, &second, &late].map(|node| node.drops().missed_events), [0, missed, 0]);
    assert_eq!(second.memberlist().drops().serf_events, missed);
}

#[tokio::test(start_paused = true)]
async fn a_young_pool_that_joins_an_old_one_has_missed_nothing() {
    let net = Net::new();
    let [old] = net.pool().await;
    for number in 0..700 {
        old.send_event(&number.to_string(), "").unwrap();
        sleep(GOSSIP_TIME / 30).await;
    }
    let second = net.join(2, config(2), 1).await;
    sleep(GOSSIP_TIME * 10).await;

    let young = [net.start(3, config(3)).await, net.join(4, config(4), 3).await];
    young[0].join(addr(2)).await.unwrap();
    sleep(GOSSIP_TIME).await;
    old.send_event("new", "").unwrap();
    run_push_pulls(&[&old, &second, &young[0], &young[1]]).await;
    assert_eq!(young.map(|node| node.drops().missed_events), [0, 0]);
}

async fn a_burst_reaches<const N: usize>() {
    let all = Net::new().pool::<N>().await;
    let subscriptions = all.each_ref().map(Events::of);
    let mut refusals = 0;
    for number in 0..1500 {
        while let Err(error) = all[1].send_event(&number.to_string(), vec![7; 100]) {
            assert!(matches!(error, SendError::Busy), "{error}");
            refusals += 1;
            sleep(GOSSIP_TIME / 3).await;
        }
    }
    assert!(refusals > 0);
    sleep(BOUND).await;
    for mut events in subscriptions {
        assert_eq!(events.names().await.len(), 1500, "{N} members");
    }
}

#[tokio::test(start_paused = true)]
async fn every_accepted_event_of_a_burst_arrives() {
    a_burst_reaches::<2>().await;
    a_burst_reaches::<3>().await;
    a_burst_reaches::<4>().await;
}

/// Sends events at a steady rate, and returns the median delay of their deliveries.
async fn median_delay<const N: usize>(rate: u32, count: u32, len: usize) -> Duration {
    let all = Net::new().pool::<N>().await;
    let began = Instant::now();
    let due = move |number: u32| began + Duration::from_secs(1) * number / rate;
    let receive = |node: &Node| {
        let mut events = node.subscribe();
        tokio::spawn(async move {
            let mut delays = Vec::new();
            while delays.len() < count as usize {
                if let Event::User(event) = events.next().await.unwrap() {
                    delays.push(due(event.name.parse().unwrap()).elapsed());
                }
            }
            delays
        })
    };
    let receivers: Vec<_> = all[1..].iter().map(receive).collect();
    for number in 0..count {
        sleep_until(due(number)).await;
        all[0].send_event(&number.to_string(), vec![7; len]).unwrap();
    }

    let mut delays = Vec::new();
    for receiver in receivers {
        // There are no push/pulls, so gossip itself must reach everyone.
        delays.extend(timeout(BOUND, receiver).await.expect("an event is lost").unwrap());
    }
    delays.sort();
    delays[delays.len() / 2]
}

#[tokio::test(start_paused = true)]
async fn steady_events_beyond_the_capacity_of_gossip_arrive_promptly() {
    assert!(median_delay::<5>(15, 200, 400).await < Duration::from_millis(500));
    // Gossip alone would have refused the 501st.
    assert!(median_delay::<10>(20, 540, 200).await < Duration::from_millis(500));
}

pub(crate) fn send_events(node: &Node, count: usize, len: usize) {
    for number in 0..count {
        node.send_event(&number.to_string(), vec![7; len]).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_waits_for_the_last_events_or_fails() {
    for (count, fits) in [(20, true), (400, false)] {
        let [first, second] = Net::new().pool().await;
        let mut events = Events::of(&first);
        send_events(&second, count, 400);
        let left = second.leave(GOSSIP_TIME * 3).await;
        assert_eq!(left.is_ok(), fits, "{left:?}");
        if !fits {
            assert!(matches!(left, Err(LeaveError::BroadcastsUnsent { .. })), "{left:?}");
            second.leave(BOUND).await.unwrap();
        }
        second.shutdown().await;
        sleep(GOSSIP_TIME).await;
        assert_eq!(events.names().await.len(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_program_sends_its_event_or_fails_to_leave() {
    let net = Net::new();
    let [first] = net.pool().await;
    let mut events = Events::of(&first);
    for (host, seeds, is_ok) in
        [(2, &[1][..], true), (3, &[9], false), (4, &[4], true), (5, &[], true)]
    {
        let mut config = config(host);
        config.memberlist.seeds = seeds.iter().map(|seed| addr(*seed).to_string()).collect();
        let node = net.start(host, config).await;
        node.send_event(&format!("from {host}"), "").unwrap();
        assert_eq!(node.leave(BOUND).await.is_ok(), is_ok, "{host}");
        node.shutdown().await;
    }
    assert_eq!(events.names().await, ["from 2"]);
}

/// An event that stayed queued would make `first` busy 500 events later, and fail its leave.
async fn assert_nothing_stays_queued(first: &Node, second: &Node) {
    run_push_pulls(&[first, second]).await;
    for _ in 0..2 {
        send_events(first, 400, 0);
        sleep(BOUND).await;
    }
    first.leave(BOUND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn neither_a_lone_members_backlog_nor_an_oversized_event_blocks_later_events() {
    let net = Net::new();
    let [first] = net.pool_with(|config| config.max_event_bytes = 9000).await;
    send_events(&first, 3000, 0);
    let second = net.join(2, config(2), 1).await;
    send_events(&first, 200, 0);

    send_events(&first, 1, 8000);
    assert_nothing_stays_queued(&first, &second).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_gets_the_net_changes_of_the_members() {
    let net = Net::new();
    let [first, left, failed, pruned, tagged] = net.pool().await;
    let mut events = Events::of(&first);
    events.take().await;

    let _joined = net.join(6, config(6), 1).await;
    leave(left).await;
    drop((failed, pruned));
    tagged.set_tags(tags("role", "db")).await.unwrap();
    for name in ["n3", "n4"] {
        wait_for(&[&first], name, Status::Failed).await;
    }
    first.force_leave("n4", true).await;
    for _ in 0..7 {
        send_events(&first, 300, 0);
        sleep(GOSSIP_TIME * 3).await;
    }
    // This event is still in the buffer.
    let _late = net.join(7, config(7), 1).await;
    sleep(GOSSIP_TIME).await;

    let describe = |event| match event {
        Event::Joined(it) => Some(format!("joined {}", it.name)),
        Event::Left(it) => Some(format!("left {}", it.name)),
        Event::Failed(it) => Some(format!("failed {}", it.name)),
        Event::Updated(it) => Some(format!("updated {}", it.name)),
        Event::Reaped(it) => Some(format!("reaped {}", it.name)),
        Event::Missed(_) => Some("missed".to_owned()),
        _ => None,
    };
    let all = events.take().await;
    assert_eq!(all.iter().filter(|it| matches!(it, Event::User(_))).count(), 2047);
    assert_eq!(
        Vec::from_iter(all.into_iter().filter_map(describe)).join(", "),
        "missed, left n2, failed n3, failed n4, reaped n4, updated n5, joined n6, joined n7"
    );
}

#[tokio::test(start_paused = true)]
async fn the_bursts_of_two_senders_arrive() {
    let all = Net::new().pool::<3>().await;
    let mut events = Events::of(&all[0]);
    let send = async |sender: usize| {
        sleep(GOSSIP_TIME * sender as u32).await;
        for number in 0..750 {
            while all[sender].send_event(&format!("{sender}-{number}"), vec![7; 100]).is_err() {
                sleep(GOSSIP_TIME / 3).await;
            }
        }
    };
    tokio::join!(send(1), send(2));
    sleep(BOUND).await;
    assert_eq!(events.names().await.len(), 1500);
}

#[tokio::test(start_paused = true)]
async fn events_from_before_the_first_join_reach_an_old_pool_once() {
    let net = Net::new();
    let [first] = net.pool().await;
    send_events(&first, 600, 1);
    let mut late = config(3);
    late.ignore_old_events = true;
    let late = net.join(3, late, 1).await;
    let mut events = Events::of(&late);

    let mut config = config(2);
    // Another newcomer responds first, and one seed never does.
    let _newcomer = net.start(4, crate::net::config(4)).await;
    let _silent = net.bind(5);
    net.0.set_link(addr(1), addr(2), crate::net::delayed(20));
    config.memberlist.seeds = [1, 4, 5].map(|host| addr(host).to_string()).into();
    let (job, mut own) = net.start_recorded(2, config).await;
    send_events(&job, 1500, 0);
    job.leave(BOUND).await.unwrap();
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.names().await.len(), 1500);
    assert_eq!(own.names().await.len(), 512 + 1500, "the pool's old events, and its own");
}

#[tokio::test(start_paused = true)]
async fn a_leave_hands_over_an_event_that_exceeds_a_packet() {
    let [first, second] = Net::new().pool_with(|config| config.max_event_bytes = 9000).await;
    let mut events = Events::of(&first);
    send_events(&second, 1, 2000);
    leave(second).await;
    wait_for(&[&first], "n2", Status::Left).await;
    assert_eq!(events.names().await, ["0"]);
}

#[tokio::test(start_paused = true)]
async fn a_leave_hands_over_a_large_event_despite_a_silent_member() {
    for is_frozen in [false, true] {
        let net = Net::new();
        let [_silent, second, third] = net.pool_with(|config| config.max_event_bytes = 9000).await;
        let mut events = Events::of(&second);
        if is_frozen {
            net.0.freeze(addr(1));
        } else {
            net.0.partition(&[addr(1)], &[addr(2), addr(3)]);
        }

        send_events(&third, 1, 2000);
        third.leave(Duration::from_secs(10)).await.unwrap();
        third.shutdown().await;
        wait_for(&[&second], "n3", Status::Left).await;
        assert_eq!(events.names().await, ["0"]);
    }
}

#[tokio::test(start_paused = true)]
async fn each_leave_fails_while_no_member_has_read_a_large_event() {
    let net = Net::new();
    let [_frozen, second] = net.pool_with(|config| config.max_event_bytes = 9000).await;
    net.0.freeze(addr(1));
    send_events(&second, 1, 2000);
    for _ in 0..2 {
        let left = second.leave(Duration::from_secs(2)).await;
        assert!(matches!(left, Err(LeaveError::BroadcastsUnsent { unsent: 1, .. })), "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_that_exceeds_only_the_transports_packets_blocks_nothing() {
    let net = Net::new();
    net.0.set_max_packet_bytes(1200);
    let [first, second] = net.pool_with(|config| config.max_event_bytes = 9000).await;
    send_events(&first, 1, 1250);
    assert_nothing_stays_queued(&first, &second).await;
}

#[tokio::test(start_paused = true)]
async fn a_leave_hands_over_a_burst_of_events_that_only_fit_an_empty_packet() {
    let [first, second] = Net::new().pool_with(|config| config.max_event_bytes = 9000).await;
    let mut events = Events::of(&first);
    send_events(&second, 60, 1320);
    second.leave(Duration::from_secs(10)).await.unwrap();
    assert_eq!(events.names().await.len(), 60);
}

#[tokio::test(start_paused = true)]
async fn a_leave_gossips_an_event_that_only_fits_an_empty_packet_to_everyone() {
    let net = Net::new();
    let [others @ .., last] = net.pool_with::<4>(|config| config.max_event_bytes = 9000).await;
    let subscriptions = others.each_ref().map(Events::of);
    send_events(&last, 1, 1320);
    last.leave(Duration::from_secs(10)).await.unwrap();
    for mut events in subscriptions {
        assert_eq!(events.names().await, ["0"]);
    }
}

/// Like QUIC, assures less than its paths turn out to carry.
struct Cautious;

impl<T: Transport> Wrapper<T> for Cautious {
    fn assured_packet_bytes(&self, _: &T) -> usize {
        1150
    }
}

#[tokio::test(start_paused = true)]
async fn gossip_carries_what_exceeds_only_the_assured_packet_size() {
    let net = Net::new();
    let others = net.pool::<2>().await;
    let mut config = config(3);
    (config.max_event_bytes, config.max_query_bytes) = (9000, 1300);
    let sender = Serf::start(Wrapped::new(net.bind(3), Cautious), config).await.unwrap();
    sender.join(addr(1)).await.unwrap();
    sleep(GOSSIP_TIME).await;
    let subscriptions = others.each_ref().map(Events::of);

    sender.query("load", vec![0; 1100], &QueryOptions::default()).unwrap();
    sender.send_event("last", vec![0; 1200]).unwrap();
    sender.leave(BOUND).await.unwrap();
    sleep(GOSSIP_TIME).await;
    for mut events in subscriptions {
        assert_eq!(events.names().await, ["load", "last"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leave_hands_over_large_events_on_a_slow_uplink() {
    let net = Net::new();
    let [others @ .., last] = net.pool_with::<10>(|config| config.max_event_bytes = 9000).await;
    let mut events = Events::of(&others[0]);
    net.0.set_bandwidth(addr(10), Some(100_000));
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..15 {
        last.send_event("random", Vec::from_iter((0..8000).map(|_| rng.random::<u8>()))).unwrap();
    }
    last.leave(Duration::from_secs(10)).await.unwrap();
    assert_eq!(events.names().await.len(), 15);
}
