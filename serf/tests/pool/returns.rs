//! Members that return after a leave or a crash.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use memberlist::{Delegate, Memberlist, NodeState, UserMessage, WireFormat};
use memberlist_serf::Status;
use memberlist_serf::wire::{Leave, Message};
use tokio::time::{sleep, timeout};

use crate::net::{
    BOUND, Events, GOSSIP_TIME, Net, SYNC_TIME, addr, config, leave, member, run_push_pulls,
    status, tags, wait, wait_for,
};

/// Serf: `TestSerf_joinLeaveJoin`, `TestSerf_leaveRejoinDifferentRole`.
#[tokio::test(start_paused = true)]
async fn a_left_member_returns_with_other_tags_whichever_side_joins() {
    for is_joined_by_the_pool in [false, true] {
        let net = Net::new();
        let [first, second] = net.pool_with(|config| config.tags = tags("role", "old")).await;
        let mut events = Events::of(&first);
        leave(second).await;
        wait_for(&[&first], "n2", Status::Left).await;
        let mut config = config(2);
        config.tags = tags("role", "new");
        let second = net.start(2, config).await;
        if is_joined_by_the_pool {
            first.join(addr(2)).await.unwrap()
        } else {
            second.join(addr(1)).await.unwrap()
        };
        sleep(GOSSIP_TIME).await;
        assert_eq!(first.members(), second.members());
        let listed = member(&first, "n2").unwrap();
        assert_eq!((listed.status, listed.tags), (Status::Alive, tags("role", "new")));
        assert_eq!(events.about("n2").await, ["joined", "left", "joined"]);
    }
}

/// Serf: `TestSerf_reconnect`, `TestSerf_reconnect_sameIP`.
#[tokio::test(start_paused = true)]
async fn a_failed_member_that_restarts_without_a_join_is_reconnected() {
    for address in [addr(2), (addr(1).ip(), 7947).into()] {
        let net = Net::new();
        let start = || memberlist_serf::Serf::start(net.0.bind(address).unwrap(), config(2));
        let (first, mut events) = net.start_recorded(1, config(1)).await;
        let second = start().await.unwrap();
        first.join(address).await.unwrap();
        second.shutdown().await;
        wait_for(&[&first], "n2", Status::Failed).await;
        let second = start().await.unwrap();
        wait_for(&[&first], "n2", Status::Alive).await;
        wait_for(&[&second], "n1", Status::Alive).await;
        assert_eq!(events.about("n2").await, ["joined", "failed", "joined"]);
    }
}

/// Serf: `TestSerf_update`.
#[tokio::test(start_paused = true)]
async fn a_restart_before_the_failure_is_detected_is_an_update() {
    let net = Net::new();
    let [first, second] = net.pool().await;
    let mut events = Events::of(&first);
    second.shutdown().await;
    let mut config = config(2);
    config.tags = tags("build", "8");
    config.memberlist.protocol.application_versions.2 = 3;
    let _second = net.join(2, config, 1).await;
    sleep(GOSSIP_TIME).await;
    assert_eq!(events.about("n2").await, ["joined", "updated"]);
    let listed = member(&first, "n2").unwrap();
    assert_eq!((listed.tags, listed.versions.application().2), (tags("build", "8"), 3));
}

/// Counts the received leave messages.
struct LeaveCounter(Arc<AtomicUsize>);

impl Delegate for LeaveCounter {
    fn notify_message(&self, message: UserMessage) {
        let is_leave = matches!(Message::decode(&message.payload), Ok(Message::Leave(_)));
        self.0.fetch_add(is_leave.into(), Ordering::Relaxed);
    }
}

/// Serf: `TestSerf_eventsLeave_avoidInfiniteLeaveRebroadcast`.
#[tokio::test(start_paused = true)]
async fn gossip_about_a_second_leave_ends_at_members_that_missed_the_return() {
    let net = Net::new();
    let [first, second, third] = net.pool().await;
    let leaves = Arc::<AtomicUsize>::default();
    let puppet = net.puppet(9, LeaveCounter(Arc::clone(&leaves))).await;
    let mut events = Events::of(&first);
    leave(third).await;
    sleep(GOSSIP_TIME).await;
    leaves.store(0, Ordering::Relaxed);
    puppet.send(1, Message::Leave(Leave { time: 50, node: "n3".to_owned(), prune: false })).await;
    sleep(GOSSIP_TIME).await;
    assert_ne!(leaves.swap(0, Ordering::Relaxed), 0, "the members pass the message on");
    sleep(GOSSIP_TIME).await;
    assert_eq!(leaves.load(Ordering::Relaxed), 0);
    assert_eq!(status(&second, "n3"), Some(Status::Left));
    assert_eq!(events.about("n3").await, ["joined", "left"]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_moves_through_a_new_seed_stays_alive_until_it_crashes() {
    // The member list still stores the old record, or has reaped it.
    for seconds_away in [2, 45] {
        let net = Net::new();
        let [first, second, third] = net.pool().await;
        leave(third).await;
        wait_for(&[&first, &second], "n3", Status::Left).await;
        sleep(Duration::from_secs(seconds_away)).await;
        let seed = net.join(4, config(4), 1).await;
        let others = [&first, &second, &seed];
        let mut events = others.map(Events::of);
        let moved = net.join(5, config(3), 4).await;
        run_push_pulls(&[&first, &second, &seed, &moved]).await;
        for (node, events) in others.iter().zip(&mut events) {
            assert_eq!(events.about("n3").await, ["joined"], "after {seconds_away} s");
            assert_eq!(member(node, "n3"), member(&moved, "n3"));
            assert_eq!(status(node, "n3"), Some(Status::Alive));
        }
        moved.shutdown().await;
        wait_for(&others, "n3", Status::Failed).await;
        for events in &mut events {
            assert_eq!(events.about("n3").await, ["failed"]);
        }
    }
}

/// Checks the same move in a cluster without Serf's layer.
async fn check_plain_move(format: WireFormat, seconds_away: u64) {
    let net = Net::new();
    let start = async |host: u8, name: &str, seed: Option<u8>| {
        let mut config = memberlist::Config::lan(name);
        config.protocol.wire_format = format;
        let node = Memberlist::start(net.bind(host), config).await.unwrap();
        if let Some(seed) = seed {
            node.join(addr(seed)).await.unwrap();
        }
        node
    };
    let first = start(1, "n1", None).await;
    let second = start(2, "n2", Some(1)).await;
    let third = start(3, "n3", Some(1)).await;
    sleep(GOSSIP_TIME).await;
    third.leave(BOUND).await.unwrap();
    third.shutdown().await;
    wait("n3 has left", || first.member_count() == 2 && second.member_count() == 2).await;
    sleep(Duration::from_secs(seconds_away)).await;
    let seed = start(4, "n4", Some(1)).await;
    let others = [&first, &second, &seed];
    let subscriptions = others.map(Memberlist::subscribe);
    let _moved = start(5, "n3", Some(4)).await;
    sleep(SYNC_TIME).await;
    for (node, mut events) in others.into_iter().zip(subscriptions) {
        while let Ok(Some(event)) = timeout(Duration::from_millis(1), events.next()).await {
            let is_left = matches!(event, memberlist::Event::Left(_));
            assert!(!is_left, "{} after {seconds_away} s: {event:?}", node.name());
        }
        let listed = node.member("n3").unwrap();
        assert_eq!((listed.node.addr, listed.state), (addr(5), NodeState::Alive));
    }
}

#[tokio::test(start_paused = true)]
async fn a_plain_node_that_moves_through_a_new_seed_is_not_reported_as_left_in_native_format() {
    for seconds_away in [2, 45] {
        check_plain_move(WireFormat::Native, seconds_away).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_plain_node_that_moves_while_its_leave_is_in_gossip_is_not_reported_as_left() {
    for format in [WireFormat::Native, WireFormat::Hashicorp] {
        check_plain_move(format, 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_plain_node_that_moves_through_a_new_seed_is_not_reported_as_left_in_go_format() {
    for seconds_away in [2, 45] {
        check_plain_move(WireFormat::Hashicorp, seconds_away).await;
    }
}
