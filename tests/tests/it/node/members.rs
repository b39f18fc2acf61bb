//! Meta, pings, IPv6, and concurrent calls.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use memberlist::protocol::MetaError;
use memberlist::{Event, PingError, UpdateError};

use memberlist_tests::wait::{agree, until, until_async, until_pinged, within};
use memberlist_tests::{Cluster, EventLog, Setup, Traffic};

scenarios! {
    general: [
        a_view_settles_after_a_join,
        new_meta_reaches_all_members,
        meta_above_the_limit_is_rejected,
        a_ping_measures_the_round_trip,
        a_cluster_works_over_ipv6,
        concurrent_calls_are_all_answered,
    ],
    exact_health: [
        members_without_a_fault_have_no_findings,
    ],
}

/// Each node changes its meta once.
async fn new_meta_reaches_all_members(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(5).await;
    let log = EventLog::of(&nodes[4]).await;
    for (i, node) in nodes.iter().enumerate() {
        within("the update is sent", node.update_meta(format!("rack {i}"))).await.unwrap();
    }
    let all: Vec<_> = nodes.iter().collect();
    agree(&all).await;
    assert_eq!(&nodes[4].member("n0").unwrap().node.meta[..], b"rack 0");
    until("all updates are reported", || log.count(|e| matches!(e, Event::Updated(_))) >= 5).await;
    assert_eq!(log.count(|event| matches!(event, Event::Updated(_))), 5);
}

/// The node keeps its previous meta.
async fn meta_above_the_limit_is_rejected(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(2).await;
    nodes[0].update_meta(vec![b'x'; 512]).await.unwrap();
    let before = nodes[0].local_member().unwrap();
    let too_long = nodes[0].update_meta(vec![b'y'; 513]).await;
    assert_eq!(too_long, Err(UpdateError::Meta(MetaError { len: 513, limit: 512 })));
    assert_eq!(nodes[0].local_member().unwrap(), before);
    agree(&[&nodes[0], &nodes[1]]).await;
    assert_eq!(nodes[1].member("n0").unwrap().node.meta.len(), 512);
}

/// A ping of a non-member, or without an answer, returns an error.
async fn a_ping_measures_the_round_trip(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(2).await;
    // A stall of this node makes a single round trip longer.
    until_async("a round trip is shorter than the timeout", async || {
        let began = tokio::time::Instant::now();
        let rtt = until_pinged(&nodes[0], "n1").await;
        assert!(rtt <= began.elapsed(), "the round trip is longer than the call: {rtt:?}");
        rtt < Duration::from_millis(150)
    })
    .await;
    let non_member = nodes[0].ping("n2").await;
    assert_eq!(non_member, Err(PingError::NotAMember("n2".to_owned())));
    cluster.rules().block(nodes[1].addr(), nodes[0].addr(), Traffic::Packets);
    let (addr, timeout) = (nodes[1].addr(), Duration::from_millis(150));
    let unanswered = nodes[0].ping("n1").await;
    assert_eq!(unanswered, Err(PingError::NoAnswer { name: "n1".to_owned(), addr, timeout }));
}

/// The nodes listen on `::1`.
async fn a_cluster_works_over_ipv6(setup: Setup) {
    if !memberlist_tests::skip::has_ipv6() {
        return;
    }
    let cluster = Cluster::at(setup, IpAddr::V6(Ipv6Addr::LOCALHOST));
    let nodes = cluster.joined(3).await;
    assert!(nodes.iter().all(|node| node.addr().is_ipv6()));
    until_async("probes are answered", || async {
        nodes[0].stats().await.unwrap().probes_acked_direct >= 2
    })
    .await;
    // The address of a seed can have the name of the expected node.
    let newcomer = cluster.node("newcomer").await;
    newcomer.join([format!("n0/{}", nodes[0].addr())]).await.unwrap();
    agree(&[&nodes[0], &nodes[1], &nodes[2], &newcomer]).await;
    newcomer.send_reliable("n2", "over IPv6").await.unwrap();
}

/// Many tasks call one node at the same time.
async fn concurrent_calls_are_all_answered(setup: Setup) {
    let cluster = Cluster::new(setup);
    let node = cluster.node("n0").await;
    let calls: Vec<_> = (0..500)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move { node.stats().await.is_ok() })
        })
        .collect();
    for call in calls {
        assert!(within("an answer", call).await.unwrap());
    }
}

async fn a_view_settles_after_a_join(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(3).await;
    let late = cluster.node("late").await;
    late.join(nodes[0].addr()).await.unwrap();
    late.wait_until_settled(memberlist_tests::MAX_WAIT).await.unwrap();
    assert_eq!(late.member_count(), 4);
}

async fn members_without_a_fault_have_no_findings(setup: Setup) {
    let nodes = Cluster::new(setup).joined(3).await;
    for node in &nodes {
        until_async("probes have been answered", async || node.stats().await.unwrap().probes >= 3)
            .await;
        let health = node.health().await.unwrap();
        assert_eq!((health.score, health.findings), (0, Vec::new()));
    }
}
