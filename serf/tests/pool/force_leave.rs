//! Members that an operator removes.

use std::time::Duration;

use memberlist_serf::Status;
use memberlist_serf::wire::{Leave, Message};
use tokio::time::sleep;

use crate::net::{
    AckPayload, Events, GOSSIP_TIME, Net, SYNC_TIME, config, leave, status, wait_for,
    wait_until_reaped,
};

/// Serf: `TestSerfRemoveFailedNode`, `TestSerf_RemoveFailed_eventsLeave`.
#[tokio::test(start_paused = true)]
async fn a_removed_failed_member_has_left_at_all_members() {
    let [first, second, third] = Net::new().pool().await;
    let mut events = [&first, &second].map(Events::of);
    third.shutdown().await;
    wait_for(&[&first, &second], "n3", Status::Failed).await;
    first.force_leave("n3", false).await;
    wait_for(&[&first, &second], "n3", Status::Left).await;
    for events in &mut events {
        assert_eq!(events.about("n3").await, ["joined", "failed", "left"]);
    }
}

/// Serf: `TestSerf_forceLeaveFailed`, `TestSerfRemoveFailedNode_prune`.
#[tokio::test(start_paused = true)]
async fn a_pruned_failed_member_is_reaped_at_all_members() {
    let [first, second, third] = Net::new().pool().await;
    third.shutdown().await;
    wait_for(&[&first, &second], "n3", Status::Failed).await;
    first.force_leave("n3", true).await;
    wait_until_reaped(&[&first, &second], "n3").await;
}

/// Serf: `TestSerf_forceLeaveLeft`.
#[tokio::test(start_paused = true)]
async fn a_pruned_left_member_is_reaped_at_all_members() {
    let [first, second, third] = Net::new().pool().await;
    leave(third).await;
    wait_for(&[&first, &second], "n3", Status::Left).await;
    first.force_leave("n3", true).await;
    wait_until_reaped(&[&first, &second], "n3").await;
}

/// Serf: `TestSerf_forceLeaveLeaving`.
#[tokio::test(start_paused = true)]
async fn a_pruned_leaving_member_is_reaped_when_it_is_gone() {
    let net = Net::new();
    let [first, second] = net.pool().await;
    let third = net.puppet(3, AckPayload::default()).await;
    third.send(1, Message::Leave(Leave { time: 9, node: "n3".to_owned(), prune: false })).await;
    wait_for(&[&first, &second], "n3", Status::Leaving).await;
    first.force_leave("n3", true).await;
    third.0.shutdown().await;
    wait_until_reaped(&[&first, &second], "n3").await;
}

/// Serf: `TestSerfRemoveFailedNode_ourself`.
#[tokio::test(start_paused = true)]
async fn the_removal_of_an_unknown_name_or_of_the_own_one_changes_nothing() {
    let [node] = Net::new().pool().await;
    let before = node.members();
    node.force_leave("unknown", false).await;
    node.force_leave("n1", true).await;
    assert_eq!(node.members(), before);
}

#[tokio::test(start_paused = true)]
async fn a_live_member_refutes_its_removal() {
    for prune in [false, true] {
        let [first, second, third] = Net::new().pool().await;
        first.force_leave("n3", prune).await;
        sleep(GOSSIP_TIME).await;
        assert_eq!([&first, &second, &third].map(|at| status(at, "n3")), [Some(Status::Alive); 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn members_reconnect_to_a_failed_member_but_not_to_a_removed_one() {
    for prune in [false, true] {
        let net = Net::new();
        let [first, second, failed, removed] = net
            .pool_with(|config| {
                config.memberlist.protocol.reconnect_interval = Duration::from_secs(2)
            })
            .await;
        failed.shutdown().await;
        removed.shutdown().await;
        for name in ["n3", "n4"] {
            wait_for(&[&first, &second], name, Status::Failed).await;
        }
        first.force_leave("n4", prune).await;
        // Gossip goes to a dead member for some time.
        sleep(config(1).memberlist.protocol.gossip_to_the_dead_time + GOSSIP_TIME).await;
        let _failed = net.start(3, config(3)).await;
        let removed = net.start(4, config(4)).await;
        wait_for(&[&first, &second], "n3", Status::Alive).await;
        let unreachable = net.0.stats().packets_unreachable;
        assert_eq!(removed.members().len(), 1);
        removed.shutdown().await;
        sleep(SYNC_TIME).await;
        let stats = net.0.stats();
        assert_eq!(stats.packets_unreachable, unreachable, "no packet goes to the address of n4");
        assert_eq!(status(&second, "n4"), (!prune).then_some(Status::Left));
    }
}
