//! Subscriptions to events.

use memberlist::{Builder, Event, NodeState};

use memberlist_tests::cluster::until_state;
use memberlist_tests::events::apply_all;
use memberlist_tests::wait::{MAX_WAIT, agree, until, within};
use memberlist_tests::{Cluster, EventLog, Setup, quick};

scenarios! {
    general: [
        subscribers_receive_all_events_in_order,
    ],
}

/// The order is the same for each subscriber. The last events match the member table of the node.
async fn subscribers_receive_all_events_in_order(setup: Setup) {
    let cluster = Cluster::new(setup);
    // With crash detection, a member can die without a suspicion.
    let start = |name| {
        let mut config = quick(name);
        config.protocol.crash_detection = false;
        cluster.start(Builder::new(config))
    };
    let watcher = start("watcher").await;
    let mut logs = Vec::new();
    for _ in 0..3 {
        logs.push(EventLog::of(&watcher).await);
    }
    let mut nodes = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let node = start(name).await;
        node.join([watcher.addr().to_string()]).await.unwrap();
        nodes.push(node);
    }
    agree(&[&watcher, &nodes[0], &nodes[1], &nodes[2], &nodes[3]]).await;
    nodes[0].update_meta("changed").await.unwrap();
    nodes[1].leave(MAX_WAIT).await.unwrap();
    let addr = nodes[2].addr();
    nodes.remove(2).shutdown().await;
    until_state(&[&watcher], "c", NodeState::Dead).await;
    let back = cluster.start_at(addr, Builder::new(quick("c"))).await;
    back.join([watcher.addr().to_string()]).await.unwrap();
    nodes[1].join([watcher.addr().to_string()]).await.unwrap();
    agree(&[&watcher, &nodes[0], &nodes[1], &back, &nodes[2]]).await;
    let late = EventLog::of(&watcher).await;
    watcher.shutdown().await;
    until("the subscriptions end", || logs.iter().chain([&late]).all(EventLog::has_ended)).await;

    let all = logs[0].all();
    assert!(logs[1].all() == all && logs[2].all() == all);
    let expected: std::collections::BTreeMap<_, _> =
        watcher.known_members().iter().map(|m| (m.id().to_string(), m.state)).collect();
    assert_eq!(apply_all(&all), expected);
    assert_eq!(apply_all(&late.all()), expected);
    let names = logs[0].texts();
    for expected in ["joined a", "updated a", "left b", "suspected c", "dead c", "joined c"] {
        assert!(names.iter().any(|name| name == expected), "{expected} is missing from {names:?}");
    }
    assert_eq!(names.iter().filter(|name| *name == "joined b").count(), 2);
}

/// The snapshot states how many events were missed. Later events follow it.
///
/// This runs in virtual time because suspicions on a busy machine would overflow the tiny queue
/// again, and a third snapshot would replace the `Left` event.
#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_receives_a_snapshot() {
    let cluster = Cluster::in_memory(1);
    let mut config = quick("watcher");
    config.event_capacity = 4;
    let watcher = cluster.start(Builder::new(config)).await;
    let mut slow = watcher.subscribe();
    let first = within("the first snapshot", slow.next()).await;
    assert!(
        matches!(first, Some(Event::Snapshot { missed: 0, ref members }) if members.len() == 1)
    );
    let fast_log = EventLog::of(&watcher).await;
    let mut nodes = Vec::new();
    for i in 0..8 {
        let node = cluster.node(&format!("n{i}")).await;
        node.join([watcher.addr().to_string()]).await.unwrap();
        nodes.push(node);
    }
    agree(&nodes.iter().chain([&watcher]).collect::<Vec<_>>()).await;
    let joined = |event: &Event| matches!(event, Event::Joined(_));
    until("the fast subscriber has received all events", || fast_log.count(joined) == 8).await;

    let mut events = vec![within("the second snapshot", slow.next()).await.unwrap()];
    let Event::Snapshot { members, missed } = &events[0] else { panic!("{events:?}") };
    assert!(members.len() == 9 && *missed >= 8, "{} members, {missed} missed", members.len());
    nodes.pop().unwrap().leave(MAX_WAIT).await.unwrap();
    while !matches!(events.last(), Some(Event::Left(member)) if member.id().as_str() == "n7") {
        events.push(within("a later event", slow.next()).await.unwrap());
    }
}
