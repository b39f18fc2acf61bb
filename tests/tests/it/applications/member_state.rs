//! The watches of member state and of members, in virtual time.

use std::time::Duration;

use futures::FutureExt;
use memberlist::memory::LinkConfig;
use memberlist::{
    Builder, Config, MemberChange, MemberChanges, StateBatch, StateError, StateWatch, WireFormat,
};
use memberlist_tests::Cluster;
use memberlist_tests::cluster::{addr, builder};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the list that is ready after a second, as strings.
async fn next_list(watch: &mut StateWatch) -> Option<Vec<String>> {
    sleep(SECOND).await;
    let changes = watch.next().now_or_never()??;
    let show = |change: memberlist::StateChange| match change.value {
        Some(value) => format!("{} {}={}", change.member, change.key, value.escape_ascii()),
        None => format!("{} -{}", change.member, change.key),
    };
    Some(changes.into_iter().map(show).collect())
}

/// Returns the changes that are ready after a second, as strings.
async fn next_changes(changes: &mut MemberChanges) -> Vec<String> {
    sleep(SECOND).await;
    let show = |change| match change {
        MemberChange::Insert(member) => format!("insert {}", member.id()),
        MemberChange::Update(member) => format!("update {}", member.id()),
        MemberChange::Remove(member) => format!("remove {}", member.id()),
    };
    std::iter::from_fn(|| changes.next().now_or_never()?).map(show).collect()
}

#[tokio::test(start_paused = true)]
async fn a_watch_has_a_snapshot_and_then_the_changes_of_its_prefix() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    assert_eq!(next_list(&mut nodes[0].watch_state("")).await, Some(vec![]));
    nodes[0].set_state("s/own", "0").await.unwrap();
    nodes[1].update_state(StateBatch::new().set("s/a", "1").set("t", "1")).await.unwrap();
    let mut watch = nodes[0].watch_state("s/");
    assert_eq!(next_list(&mut watch).await.unwrap(), ["n0 s/own=0", "n1 s/a=1"]);

    nodes[1].set_state("t", "2").await.unwrap();
    assert_eq!(next_list(&mut watch).await, None);
    nodes[1].update_state(StateBatch::new().delete("s/a").set("s/b", "1")).await.unwrap();
    for value in 0..1000 {
        nodes[2].set_state("s/c", value.to_string()).await.unwrap();
    }
    assert_eq!(next_list(&mut watch).await.unwrap(), ["n1 -s/a", "n1 s/b=1", "n2 s/c=999"]);

    nodes[1].leave(SECOND * 5).await.unwrap();
    nodes[2].shutdown().await;
    let restarted = cluster.start_and_join(2, builder(2)).await;
    restarted.set_state("s/d", "1").await.unwrap();
    assert_eq!(next_list(&mut watch).await.unwrap(), ["n1 -s/b", "n2 -s/c", "n2 s/d=1"]);
    nodes[0].shutdown().await;
    assert_eq!(watch.next().await, None);
    assert_eq!(nodes[0].set_state("k", "v").await, Err(StateError::Closed));
}

#[tokio::test(start_paused = true)]
async fn a_rejected_batch_changes_no_key() {
    let nodes = Cluster::in_memory(1).numbered(1).await;
    let batch = StateBatch::new().set("a", "1").set("b", vec![0; 70_000]);
    let error = nodes[0].update_state(batch).await.unwrap_err();
    assert_eq!(error.to_string(), "the value of \"b\" has 70000 bytes; the limit is 65536");
    assert!(nodes[0].member_state("n0").is_empty());
}

#[tokio::test(start_paused = true)]
async fn ready_members_share_the_keys_and_a_leave_moves_only_its_own() {
    let nodes = Cluster::in_memory(1).numbered(5).await;
    assert_eq!(nodes[0].owner_of("key", "ready"), None);
    for node in &nodes[1..] {
        node.set_state("ready", "").await.unwrap();
    }
    sleep(SECOND).await;
    let owners = |at: usize| -> Vec<String> {
        let owner = |key: u32| nodes[at].owner_of(key.to_string(), "ready").unwrap();
        (0..1000).map(|key| owner(key).id().to_string()).collect()
    };
    let before = owners(0);
    assert_eq!(before, owners(3));
    for name in ["n1", "n2", "n3", "n4"] {
        assert!((200..300).contains(&before.iter().filter(|owner| *owner == name).count()));
    }
    nodes[4].leave(SECOND * 5).await.unwrap();
    assert!(before.iter().zip(owners(0)).all(|(old, new)| (*old == new) == (old != "n4")));
}

/// The owners come from another implementation of SipHash-1-3.
#[tokio::test(start_paused = true)]
async fn keys_have_the_same_owners_on_all_platforms() {
    let nodes = Cluster::in_memory(1).numbered(4).await;
    for node in &nodes {
        node.set_state("ready", "").await.unwrap();
    }
    sleep(SECOND).await;

    let owner = |key| nodes[0].owner_of(format!("user/{key}"), "ready").unwrap().id().to_string();
    let owners: Vec<_> = (0..16).map(owner).collect();
    assert_eq!(owners.join(" "), "n1 n0 n0 n3 n0 n0 n2 n0 n1 n1 n3 n3 n1 n0 n0 n2");
}

#[tokio::test(start_paused = true)]
async fn member_changes_follow_the_filter() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(4).await;
    nodes[1].set_state("ready", "").await.unwrap();
    let mut changes = nodes[0].member_changes(|_, state| state.contains_key("ready"));
    assert_eq!(next_changes(&mut changes).await, ["insert n1"]);
    nodes[1].update_meta("new").await.unwrap();
    nodes[2].set_state("ready", "").await.unwrap();
    nodes[3].update_meta("not ready").await.unwrap();
    assert_eq!(next_changes(&mut changes).await, ["update n1", "insert n2"]);
    nodes[1].set_state("other", "").await.unwrap();
    nodes[2].delete_state("ready").await.unwrap();
    assert_eq!(next_changes(&mut changes).await, ["remove n2"]);

    cluster.network().partition(&[addr(1)], &[addr(0), addr(2), addr(3)]);
    sleep(SECOND * 60).await;
    assert_eq!(next_changes(&mut changes).await, ["remove n1"]);
    cluster.network().heal();
    sleep(SECOND * 60).await;
    assert_eq!(next_changes(&mut changes).await, ["insert n1"]);
    nodes[0].shutdown().await;
    assert_eq!(changes.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_quick_restart_is_no_event_for_existing_subscriptions() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    let mut changes = nodes[0].member_changes(|member, _| member.id() == "n2");
    assert_eq!(next_changes(&mut changes).await, ["insert n2"]);
    let mut events = nodes[0].subscribe();
    let mut watch = nodes[0].watch_members();
    events.next().await.unwrap();
    watch.changed().await.unwrap();

    nodes[2].shutdown().await;
    let restarted = cluster.start_and_join(2, builder(2)).await;
    restarted.set_state("k", "v").await.unwrap();
    assert_eq!(next_changes(&mut changes).await, ["remove n2", "insert n2"]);
    assert_eq!(events.next().now_or_never(), None);
    assert_eq!(watch.changed().now_or_never(), None);
    assert_eq!(nodes[0].member("n2").unwrap().run_id(), restarted.local_member().unwrap().run_id());
    assert_eq!(restarted.health_score(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_partition_holds_changes_back_until_it_heals() {
    let cluster = Cluster::in_memory(1);
    let nodes = cluster.numbered(3).await;
    nodes[0].set_state("small", "1").await.unwrap();
    sleep(SECOND).await;
    cluster.network().partition(&[addr(0)], &[addr(1), addr(2)]);
    nodes[0].delete_state("small").await.unwrap();
    nodes[1].set_state("large", [7; 60_000]).await.unwrap();
    let have = |owner, key| -> Vec<bool> {
        nodes.iter().map(|node| node.member_state(owner).contains_key(key)).collect()
    };
    sleep(2 * SECOND).await;
    assert_eq!(have("n0", "small"), [false, true, true]);
    assert_eq!(have("n1", "large"), [false, true, true]);
    cluster.network().heal();
    sleep(5 * SECOND).await;
    assert_eq!(have("n0", "small"), [false; 3]);
    assert_eq!(have("n1", "large"), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn state_arrives_in_the_mixed_format_without_packets() {
    let cluster = Cluster::in_memory(1);
    let link = LinkConfig { packets_ok: false, ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let mut nodes = Vec::new();
    for number in 0..4 {
        let mut config = Config::lan(format!("n{number}"));
        config.protocol.wire_format = WireFormat::Mixed;
        let node = cluster.start_and_join(number, Builder::new(config)).await;
        node.set_state("key", "value").await.unwrap();
        nodes.push(node);
    }

    sleep(20 * SECOND).await;
    for node in &nodes {
        let snapshot = next_list(&mut node.watch_state("")).await;
        assert_eq!(snapshot.map(|changes| changes.len()), Some(4));
    }
}
