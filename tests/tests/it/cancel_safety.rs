//! Cancels each method that is documented as cancel safe, and checks that nothing is lost.

use std::time::Duration;

use futures::FutureExt;
use memberlist::{Builder, Config, Delegate, Event, MemberChange, Memberlist, ValueChange};
use memberlist_tests::cluster::{addr, builder, join_all};
use memberlist_tests::keys::{encrypted, fingerprint, held, keys};
use memberlist_tests::{Cluster, MAX_WAIT, agree, within};
use tokio::time::sleep;

/// Polls a future once, and drops it while it is pending.
#[track_caller]
fn cancel(future: impl Future) {
    assert!(future.now_or_never().is_none(), "the future completed on its first poll");
}

/// Polls a future once, and drops it after `action` has made it ready, as `select!` may do.
async fn cancel_after<T>(future: impl Future, action: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    cancel(future.as_mut());
    let output = action.await;
    sleep(Duration::from_secs(1)).await;
    output
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_on_the_first_poll() {
    // These methods call those of `Builder`.
    let transport = Cluster::in_memory(1).transport();
    Memberlist::start(transport, Config::lan("a")).now_or_never().unwrap().unwrap();
    Memberlist::bind("127.0.0.1:0", Config::lan("b")).now_or_never().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancelled_queries_change_nothing() {
    let cluster = Cluster::in_memory(1);
    let nodes = [
        cluster.start(Builder::new(encrypted("a", &[1]))).await,
        cluster.start(Builder::new(encrypted("b", &[1]))).await,
    ];
    join_all(&nodes).await;
    let [a, b] = &nodes;

    cancel(a.health());
    cancel(a.explain("b"));
    cancel(a.ping("b"));
    cancel(a.round_trips());
    cancel(a.stats());
    cancel(a.settings());
    cancel(a.tombstone("b"));
    cancel(keys(a).list());
    sleep(Duration::from_secs(5)).await;

    agree(&[a, b]).await;
    a.ping("b").await.unwrap();
    assert_eq!(a.health_score(), 0);
    let report = keys(a).list().await;
    assert_eq!(report.answers.values().filter(|answer| answer.result.is_ok()).count(), 2);
    assert!(nodes.iter().all(|node| held(node) == [fingerprint(1)]));
}

#[tokio::test(start_paused = true)]
async fn cancelled_waits_can_be_repeated() {
    // Without a delegate, `wait_for_remote_states` has nothing to wait for.
    struct App;
    impl Delegate for App {}

    let cluster = Cluster::in_memory(1);
    let seed = cluster.start_at(addr(0), builder(0)).await;
    let node = cluster.start_at(addr(1), builder(1).delegate(App)).await;
    node.set_seeds(seed.addr()).unwrap();

    cancel(node.seed_results());
    cancel(node.wait_for_members(2, MAX_WAIT));
    cancel(node.wait_until_settled(MAX_WAIT));
    cancel(node.wait_for_remote_states());
    cancel(node.wait_for_shutdown());

    assert!(within("the join", node.seed_results()).await.unwrap()[0].is_joined());
    node.wait_for_members(2, MAX_WAIT).await.unwrap();
    node.wait_until_settled(MAX_WAIT).await.unwrap();
    within("the merge", node.wait_for_remote_states()).await.unwrap();
    node.shutdown().await;
    within("the shutdown", node.wait_for_shutdown()).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_receivers_lose_no_join() {
    let cluster = Cluster::in_memory(1);
    let node = cluster.start_at(addr(0), builder(0)).await;
    let mut events = node.subscribe();
    let mut members = node.watch_members();
    events.next().await.unwrap();
    members.changed().await.unwrap();

    let receiving = async {
        tokio::select! {
            _ = events.next() => {}
            _ = members.changed() => {}
        }
    };
    let _joiner = cancel_after(receiving, cluster.start_and_join(1, builder(1))).await;

    assert!(matches!(within("the event", events.next()).await, Some(Event::Joined(_))));
    assert_eq!(within("the list", members.changed()).await.unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn cancelled_receivers_lose_no_state_change() {
    let cluster = Cluster::in_memory(1);
    let node = cluster.node("a").await;
    let mut changes = node.member_changes(|_, state| state.contains_key("ready"));
    let mut values = node.member_values(|_, state| state.get_str("ready").map(str::len));
    let mut states = node.watch_state("ready");
    let mut placements = node.watch_placement("ready");
    states.next().await.unwrap();
    placements.next().await.unwrap();

    let receiving = async {
        tokio::select! {
            _ = changes.next() => {}
            _ = values.next() => {}
            _ = states.next() => {}
            _ = placements.next() => {}
        }
    };
    cancel_after(receiving, node.set_state("ready", "yes")).await.unwrap();
    // This call sees the change, and is cancelled during the debounce delay.
    cancel(placements.next());

    assert!(matches!(within("the change", changes.next()).await, Some(MemberChange::Insert(_))));
    assert!(matches!(within("the value", values.next()).await, Some(ValueChange::Insert(_, 3))));
    assert_eq!(within("the state", states.next()).await.unwrap()[0].key, "ready");
    assert_eq!(within("the placement", placements.next()).await.unwrap().members().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn cancelled_receivers_lose_no_message_or_request() {
    let cluster = Cluster::in_memory(1);
    let (receiver, mut messages) = builder(0).messages();
    let (receiver, mut requests) = receiver.requests();
    let _receiver = cluster.start_at(addr(0), receiver).await;
    let sender = cluster.start_and_join(1, builder(1)).await;

    cancel_after(messages.next(), sender.send_reliable("n0", "hello")).await.unwrap();
    assert_eq!(within("the message", messages.next()).await.unwrap().payload, "hello");

    let call = tokio::spawn(async move { sender.request("n0", "ping", MAX_WAIT).await });
    cancel_after(requests.next(), tokio::task::yield_now()).await;
    within("the request", requests.next()).await.unwrap().respond("pong");
    assert_eq!(call.await.unwrap().unwrap(), "pong");
}
