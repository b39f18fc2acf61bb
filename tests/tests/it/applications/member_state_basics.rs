//! Member state and visible restarts.

use std::time::Duration;

use futures::future::join_all;
use memberlist::{Builder, Config, MemberChange, PingError, StateBatch};
use memberlist_tests::cluster::addrs;
use memberlist_tests::wait::{MAX_WAIT, agree, until, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick};

scenarios! {
    native_format: [
        maps_reach_joiners_and_agree_after_a_partition,
        a_restart_is_a_removal_and_an_insert,
        a_sharded_service_starts_with_twenty_members,
    ],
}

async fn until_current(nodes: &[&TestNode]) {
    let has_all = |reader: &&TestNode| {
        nodes
            .iter()
            .all(|owner| reader.member_state(owner.name()) == owner.member_state(owner.name()))
    };
    until("all copies are current", || nodes.iter().all(has_all)).await;
}

async fn maps_reach_joiners_and_agree_after_a_partition(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [a, b, c] = [cluster.node("a").await, cluster.node("b").await, cluster.node("c").await];
    b.join(a.addr()).await.unwrap();
    let large: Vec<u8> = (0..60_000_u32).map(|at| (at * at % 251) as u8).collect();
    a.update_state(StateBatch::new().set("small", "1").set("large", &large)).await.unwrap();
    c.set_state("before the join", "").await.unwrap();
    c.join(b.addr()).await.unwrap();
    until_current(&[&a, &b, &c]).await;
    assert_eq!(c.member_state("a").get("large"), Some(&large[..]));

    cluster.rules().partition(&addrs(&[&a]), &addrs(&[&b, &c]));
    a.delete_state("small").await.unwrap();
    b.set_state("during the partition", &large).await.unwrap();
    until_current(&[&b, &c]).await;
    // A stream that was open before the partition can still carry the large value to `a`. But `a`
    // must be cut off.
    assert!(matches!(
        a.ping("b").await,
        Err(PingError::NoAnswer { .. } | PingError::NotAMember(_))
    ));
    cluster.rules().heal();
    until_current(&[&a, &b, &c]).await;

    a.leave(MAX_WAIT).await.unwrap();
    until("the state has gone with its member", || c.member_state("a").is_empty()).await;
}

async fn a_restart_is_a_removal_and_an_insert(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [a, b] = [cluster.node("a").await, cluster.node("b").await];
    b.set_state("first run", "").await.unwrap();
    b.join(a.addr()).await.unwrap();
    until_current(&[&a, &b]).await;
    let mut changes = a.member_changes(|member, _| member.id() == "b");
    let Some(MemberChange::Insert(first)) = changes.next().await else { panic!("no insert") };
    let at = b.addr();
    b.shutdown().await;
    let b = cluster.start_at(at, Builder::new(quick("b"))).await;
    b.join(a.addr()).await.unwrap();
    let mut runs = Vec::new();
    while runs.len() < 2 {
        match within("a change", changes.next()).await.unwrap() {
            MemberChange::Remove(member) => runs.push(("remove", member.run_id())),
            MemberChange::Insert(member) => runs.push(("insert", member.run_id())),
            MemberChange::Update(_) => {}
        }
    }
    assert_eq!(runs, [("remove", first.run_id()), ("insert", b.local_member().unwrap().run_id())]);
    assert_ne!(runs[0].1, runs[1].1);
    assert!(a.member_state("b").is_empty());
}

/// Over TCP and QUIC, this many members use a mesh.
async fn a_sharded_service_starts_with_twenty_members(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut nodes: Vec<TestNode> = Vec::new();
    for number in 0..20 {
        let (builder, mut requests) = Builder::new(Config::lan(format!("n{number}"))).requests();
        let node = cluster.start(builder).await;
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                request.respond(number.to_string());
            }
        });
        node.set_state("shard", number.to_string()).await.unwrap();
        if number == 19 {
            agree(&nodes.iter().collect::<Vec<_>>()).await;
            until_current(&nodes.iter().collect::<Vec<_>>()).await;
        }
        node.join(nodes.first().unwrap_or(&node).addr()).await.unwrap();
        nodes.push(node);
    }
    let last = &nodes[19];
    last.wait_until_settled(MAX_WAIT).await.unwrap();
    let members = last.members();
    assert_eq!(members.len(), 20);
    join_all(members.iter().map(async |member| {
        let state = last.member_state(member.id());
        let answer = last.request(member.id(), "", Duration::from_secs(60)).await.unwrap();
        assert_eq!(state.get("shard"), Some(&answer[..]));
    }))
    .await;
}
