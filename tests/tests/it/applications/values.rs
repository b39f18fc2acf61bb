//! The types that an application constructs or serializes, and the values that it derives.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use memberlist::{
    Delegate, Member, MemberState, NodeState, Placement, StateBatch, StateError, UserMessage,
    ValueChange,
};
use memberlist_tests::cluster::{addr, builder};
use memberlist_tests::{Cluster, until};
use serde_json::json;
use tokio::time::sleep;

#[derive(Default)]
struct Log(Mutex<Vec<String>>);

impl Delegate for Log {
    fn notify_join(&self, member: &Member) {
        self.0.lock().unwrap().push(format!(
            "{} {:?} {:?}",
            member.name(),
            member.zone(),
            member.meta()
        ));
    }

    fn notify_message(&self, message: UserMessage) {
        self.0.lock().unwrap().push(format!("{:?}", message.payload));
    }
}

fn member(number: usize) -> Member {
    Member::new(format!("n{number}").parse().unwrap(), addr(number))
}

#[test]
fn a_delegate_is_tested_without_a_node() {
    let log = Log::default();
    log.notify_join(&member(1).with_zone("us").with_zone("eu").with_meta("db"));
    log.notify_join(&member(2).with_zone(" padded"));
    log.notify_message(UserMessage::new("hello", addr(1)));
    assert_eq!(*log.0.lock().unwrap(), [r#"n1 Some("eu") b"db""#, r#"n2 None b"""#, r#"b"hello""#]);
}

#[tokio::test(start_paused = true)]
async fn the_application_keeps_a_shared_delegate() {
    let log = Arc::new(Log::default());
    let cluster = Cluster::in_memory(1);
    let _seed = cluster.start_and_join(0, builder(0).shared_delegate(log.clone())).await;
    let _other = cluster.start_and_join(1, builder(1)).await;
    until("the join is logged", || log.0.lock().unwrap().iter().any(|it| it.starts_with("n1")))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_collected_placement_has_the_owners_of_a_cluster() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(4).await;
    for node in &nodes {
        node.set_state("ready", "").await.unwrap();
    }
    until("all are ready", || nodes[0].placement("ready").members().len() == 4).await;

    let mut dead = member(4);
    dead.state = NodeState::Dead;
    let collected: Placement = [3, 1, 0, 2, 1].map(member).into_iter().chain([dead]).collect();
    for key in ["a", "b", "c"] {
        let names = |placement: &Placement| -> Vec<String> {
            placement.owners(key, 9).iter().map(|owner| owner.name().to_owned()).collect()
        };
        assert_eq!(names(&collected), names(&nodes[0].placement("ready")));
    }
}

#[test]
fn a_member_state_is_built_iterated_and_serialized() {
    let batch = StateBatch::from_iter([("text", &b"ready"[..]), ("binary", &[255, 0])]);
    let state = MemberState::try_from(batch).unwrap();
    assert_eq!(Vec::from_iter(&state), [("binary", &[255, 0][..]), ("text", b"ready")]);
    assert_eq!(json!(state), json!({ "binary": [255, 0], "text": "ready" }));
    memberlist::typed::bincode::encode(&state).unwrap();

    let invalid = MemberState::try_from(StateBatch::new().set("", "value"));
    assert_eq!(invalid, Err(StateError::KeyLength { len: 0 }));
}

#[tokio::test(start_paused = true)]
async fn health_and_stats_are_serialized() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
    sleep(Duration::from_secs(3)).await;

    let health = nodes[0].health().await.unwrap();
    assert!(health.score > 0);
    let written = json!(health);
    assert_eq!(written["score"], health.score);
    assert_eq!(written["changes"][0]["cause"], health.changes[0].cause.to_string());

    let stats = nodes[0].stats().await.unwrap();
    let written = json!(stats);
    let pings = stats.packets_sent_of(memberlist::protocol::PacketKind::Ping).packets;
    assert!(pings > 0);
    assert_eq!(written["packets_sent_by_kind"]["ping"]["packets"], pings);
    assert_eq!(written["drops"]["wrong_key"], 0);
    memberlist::typed::bincode::encode(&(health, stats)).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_derived_value_changes_with_the_state_and_with_a_restart() {
    let cluster = Cluster::in_memory(1);
    let mut nodes = cluster.numbered(2).await;
    let mut servers =
        nodes[0].member_values(|_, state| state.get_str("rpc")?.parse::<SocketAddr>().ok());
    let mut changes = async || {
        sleep(Duration::from_secs(2)).await;
        std::iter::from_fn(|| servers.next().now_or_never()?).collect::<Vec<_>>()
    };
    let name = || member(1).id().clone();

    nodes[1].set_state("rpc", addr(7).to_string()).await.unwrap();
    assert_eq!(changes().await, [ValueChange::Insert(name(), addr(7))]);
    nodes[1].set_state("load", "high").await.unwrap();
    assert_eq!(changes().await, []);
    nodes[1].set_state("rpc", addr(8).to_string()).await.unwrap();
    assert_eq!(changes().await, [ValueChange::Update(name(), addr(8))]);

    nodes[1].shutdown().await;
    nodes[1] = cluster.start_and_join(1, builder(1)).await;
    nodes[1].set_state("rpc", addr(8).to_string()).await.unwrap();
    let restart = [ValueChange::Remove(name(), addr(8)), ValueChange::Insert(name(), addr(8))];
    assert_eq!(changes().await, restart);

    nodes[1].set_state("rpc", "not an address").await.unwrap();
    assert_eq!(changes().await, [ValueChange::Remove(name(), addr(8))]);
}
