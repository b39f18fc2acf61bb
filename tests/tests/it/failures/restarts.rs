//! Failures and restarts: nodes return under the same name, at the same address or another one.

use std::time::Duration;

use memberlist::{Builder, Config, NodeState};

use memberlist_tests::cluster::{addr, addrs, state, until_state};
use memberlist_tests::wait::{MAX_WAIT, agree, until};
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, quick};
use tokio::time::sleep;

scenarios! {
    connections: [
        a_dead_node_can_return,
        a_node_can_restart_before_its_failure_is_detected,
        members_find_a_restarted_node,
        another_node_at_the_address_of_a_dead_member_stays_apart,
    ],
    general: [
        a_killed_node_is_declared_dead,
        a_reaped_node_can_return,
        a_restart_at_the_same_incarnation_updates_the_meta,
        a_dead_node_can_return_at_another_address,
        a_node_that_left_can_return_at_another_address,
    ],
}

fn builder(name: &str, change: impl Fn(&mut Config)) -> Builder {
    let mut config = quick(name);
    change(&mut config);
    Builder::new(config)
}

/// Stops a node without a leave message, and returns its address.
async fn kill(node: TestNode) -> std::net::SocketAddr {
    let addr = node.addr();
    node.shutdown().await;
    addr
}

/// Every member reports the death once, with its reason.
async fn a_killed_node_is_declared_dead(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(4).await;
    let logs = [EventLog::of(&nodes[0]).await, EventLog::of(&nodes[1]).await];
    let lost = nodes.remove(3);
    let rest: Vec<_> = nodes.iter().collect();
    // The host is lost with the node, so no connection closes. `crashes.rs` has the other case.
    cluster.rules().partition(&addrs(&rest), &[lost.addr()]);
    kill(lost).await;
    until_state(&rest, "n3", NodeState::Dead).await;
    agree(&rest).await;

    let deaths: Vec<_> = rest.iter().map(|n| n.member("n3").unwrap().death.unwrap()).collect();
    for death in &deaths {
        assert!(!death.left);
        let text = death.to_string();
        assert!(text.starts_with("declared dead by n"), "{text}");
        let suspicion = death.suspicion.as_ref().expect("a death is preceded by a suspicion");
        assert!(!suspicion.suspected_by.is_empty());
    }
    // The member that raised the suspicion states which parts of its probe failed.
    let with_probe = deaths.iter().filter(|death| death.to_string().contains("direct ping"));
    assert!(with_probe.count() >= 1, "{deaths:?}");
    for log in &logs {
        until("the death is reported", || !log.gone().is_empty()).await;
        assert_eq!(log.gone(), ["n3"]);
    }
}

/// The node starts again at the same address, directly after it was declared dead.
async fn a_dead_node_can_return(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(3).await;
    let addr = kill(nodes.remove(2)).await;
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Dead).await;
    let logs = [EventLog::of(&nodes[0]).await, EventLog::of(&nodes[1]).await];
    let back = cluster.start_at(addr, Builder::new(quick("n2"))).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
    assert!(back.local_member().unwrap().incarnation > 1);
    assert!(logs.iter().all(|log| log.gone().is_empty()));
}

/// The node starts again at the same address after all members have reaped it.
async fn a_reaped_node_can_return(setup: Setup) {
    let cluster = Cluster::new(setup);
    let change = |config: &mut Config| {
        config.protocol.gossip_to_the_dead_time = Duration::from_millis(200);
        config.protocol.reconnect_interval = Duration::ZERO;
    };
    let mut nodes = cluster.joined_with(3, change).await;
    let addr = kill(nodes.remove(2)).await;
    until("all members have reaped n2", || nodes.iter().all(|node| node.member("n2").is_none()))
        .await;
    // The reason of the death is still available.
    let tombstone = nodes[0].tombstone("n2").await.unwrap().expect("a tombstone");
    assert_eq!((tombstone.state, tombstone.node.addr), (NodeState::Dead, addr));
    assert!(tombstone.death.is_some_and(|death| !death.left));
    assert_eq!(nodes[0].tombstone("n1").await, Ok(None));
    let back = cluster.start_at(addr, builder("n2", change)).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
    assert_eq!(nodes[0].tombstone("n2").await, Ok(None));
}

/// The node starts again at the same address before a member suspects it. Its new meta replaces the
/// old one, although that had a higher incarnation.
async fn a_node_can_restart_before_its_failure_is_detected(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(3).await;
    for meta in ["first", "second", "third"] {
        nodes[2].update_meta(meta).await.unwrap();
    }
    agree(&[&nodes[0], &nodes[1], &nodes[2]]).await;
    let before = nodes[2].local_member().unwrap().incarnation;
    let addr = kill(nodes.remove(2)).await;
    let fresh = builder("n2", |config| config.meta = "fourth".into());
    let back = cluster.start_at(addr, fresh).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
    assert!(back.local_member().unwrap().incarnation > before);
    assert_eq!(&nodes[1].member("n2").unwrap().node.meta[..], b"fourth");
}

/// The node returns with other meta, at the incarnation that the members have stored.
async fn a_restart_at_the_same_incarnation_updates_the_meta(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(3).await;
    let addr = kill(nodes.remove(2)).await;
    let fresh = builder("n2", |config| config.meta = "new".into());
    let back = cluster.start_at(addr, fresh).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
}

/// The restarted node joins no seed. The members reconnect to it.
async fn members_find_a_restarted_node(setup: Setup) {
    let cluster = Cluster::new(setup);
    let change = |config: &mut Config| {
        config.protocol.reconnect_interval = Duration::from_millis(300);
    };
    let mut nodes = cluster.joined_with(3, change).await;
    let addr = kill(nodes.remove(2)).await;
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Dead).await;
    let back = cluster.start_at(addr, builder("n2", change)).await;
    agree(&[&nodes[0], &nodes[1], &back]).await;
}

/// The node starts at another address after it was declared dead.
async fn a_dead_node_can_return_at_another_address(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(3).await;
    // The new process starts first, so that it cannot get the old port.
    let back = cluster.node("n2").await;
    kill(nodes.remove(2)).await;
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Dead).await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
}

/// The members accept the new address at once. `dead_node_reclaim_time` has no effect after a
/// leave.
async fn a_node_that_left_can_return_at_another_address(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes = cluster.joined(3).await;
    let leaver = nodes.remove(2);
    let old = leaver.addr();
    leaver.leave(MAX_WAIT).await.unwrap();
    leaver.shutdown().await;
    until_state(&[&nodes[0], &nodes[1]], "n2", NodeState::Left).await;
    // Another node occupies the old address, so that the new one differs.
    let _other = cluster.start_at(old, Builder::new(quick("other"))).await;
    let back = cluster.node("n2").await;
    back.join([nodes[0].addr().to_string()]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &back]).await;
}

/// Members try to reconnect to a dead member. Another node that now has its address does not join
/// the cluster.
async fn another_node_at_the_address_of_a_dead_member_stays_apart(setup: Setup) {
    let cluster = Cluster::new(setup);
    let change = |config: &mut Config| {
        config.protocol.reconnect_interval = Duration::from_millis(100);
    };
    let mut nodes = cluster.joined_with(2, change).await;
    let addr = kill(nodes.remove(1)).await;
    until_dead_or_reaped(&nodes[0], "n1").await;
    let other = cluster.start_at(addr, builder("other", change)).await;
    let attempts = nodes[0].stats().await.unwrap().reconnects + 3;
    memberlist_tests::wait::until_async("the node has tried to reconnect", || async {
        nodes[0].stats().await.unwrap().reconnects >= attempts
    })
    .await;
    assert_eq!((nodes[0].member_count(), other.member_count()), (1, 1));
    assert!(other.member("n0").is_none());
}

async fn until_dead_or_reaped(at: &TestNode, name: &str) {
    until("the member is dead or reaped", || {
        state(at, name).is_none_or(|state| state == NodeState::Dead)
    })
    .await;
}

/// The others have forgotten the member by the time it returns, so it has the same incarnation as
/// before, and all view digests are equal.
#[tokio::test(start_paused = true)]
async fn an_isolated_node_finds_a_member_that_has_restarted_elsewhere() {
    for seed in 0..3 {
        let cluster = Cluster::in_memory(seed);
        let mut nodes = cluster.numbered(8).await;
        sleep(Duration::from_secs(20)).await;
        let isolated = nodes.remove(7);
        let others = [0, 1, 2, 3, 4, 5, 6, 20].map(addr);
        cluster.network().partition(&[isolated.addr()], &others);
        kill(nodes.remove(6)).await;
        sleep(Duration::from_secs(60)).await;

        let back = cluster.start_and_join(20, Builder::new(Config::lan("n6"))).await;
        back.set_state("role", "cache").await.unwrap();
        sleep(Duration::from_secs(10)).await;
        let before = isolated.member("n6").unwrap();
        assert_eq!((before.state, before.addr()), (NodeState::Alive, addr(6)));
        assert_eq!(before.incarnation, back.local_member().unwrap().incarnation);

        cluster.network().heal();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(isolated.member("n6").unwrap().addr(), back.addr(), "seed {seed}");
        // Its pulls have backed off, since they brought only the other run's map.
        sleep(Duration::from_secs(10)).await;
        assert_eq!(isolated.member_state("n6").get("role"), Some(&b"cache"[..]), "seed {seed}");
    }
}
