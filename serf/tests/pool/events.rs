//! User events.

use memberlist_serf::{Event, SendError, Status};
use tokio::time::sleep;

use crate::net::{Events, GOSSIP_TIME, Net, addr, config, run_push_pulls, wait_for};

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
    for number in 0..2000 {
        first.send_event(&number.to_string(), "").unwrap();
    }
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
