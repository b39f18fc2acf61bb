//! Delegates that admit or reject nodes and provide application states, and conflicts over names.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::protocol::DropReason;
use memberlist::{
    Builder, Bytes, Config, Delegate, Event, ExchangeError, JoinError, Node, NodeState, Peer,
    Refusal, Rejection, RemoteRecord, SeedResult,
};

use memberlist_tests::cluster::{join_all, state};
use memberlist_tests::wait::{MAX_WAIT, agree, until, until_async, within};
use memberlist_tests::{Cluster, EventLog, Setup, quick};

scenarios! {
    general: [
        application_states_are_exchanged,
        a_delegate_that_panics_at_admission_admits_no_node,
        a_delegate_that_panics_at_its_state_fails_the_exchange,
        a_node_can_be_rejected_by_one_member,
        a_joiner_can_reject_a_merge,
        a_seed_can_reject_a_joiner,
        clusters_with_incompatible_versions_do_not_merge,
        the_first_node_keeps_a_claimed_name,
    ],
    slow_decisions: [
        a_slow_admission_does_not_make_the_seed_busy,
    ],
}

/// An application with a state. It stores the states that it receives.
#[derive(Clone)]
struct Stateful {
    own: String,
    received: Arc<Mutex<Vec<(Bytes, bool)>>>,
}

impl Stateful {
    fn new(own: &str) -> Self {
        Self { own: own.to_owned(), received: Arc::default() }
    }

    fn has_received(&self, state: &str, join: bool) -> bool {
        let expected = (Bytes::from(state.to_owned()), join);
        self.received.lock().unwrap().contains(&expected)
    }
}

impl Delegate for Stateful {
    fn local_state(&self, join: bool) -> Bytes {
        format!("{} {join}", self.own).into()
    }

    fn merge_remote_state(&self, state: Bytes, join: bool) {
        self.received.lock().unwrap().push((state, join));
    }
}

/// Both nodes send their state at the join, and again in later exchanges.
async fn application_states_are_exchanged(setup: Setup) {
    let cluster = Cluster::new(setup);
    let apps = [Stateful::new("A"), Stateful::new("B")];
    let mut nodes = Vec::new();
    for app in &apps {
        let mut config = quick(&app.own);
        config.protocol.push_pull_interval = Duration::from_millis(200);
        nodes.push(cluster.start(Builder::new(config).delegate(app.clone())).await);
    }
    join_all(&nodes).await;
    for (app, other) in [(&apps[0], "B"), (&apps[1], "A")] {
        let joined = format!("{other} true");
        until("the state of the join has arrived", || app.has_received(&joined, true)).await;
        let later = format!("{other} false");
        until("the state of a later exchange has arrived", || app.has_received(&later, false))
            .await;
    }
}

/// Skips the panic hook, whose backtrace can take seconds on a busy machine.
fn panic_without_backtrace() -> ! {
    std::panic::resume_unwind(Box::new("this panic is part of the test"))
}

/// Panics instead of returning its state.
struct PanicsAtState;

impl Delegate for PanicsAtState {
    fn local_state(&self, _: bool) -> Bytes {
        panic_without_backtrace()
    }
}

/// Each exchange fails on both sides without a delay. The node can still serve the next one.
async fn a_delegate_that_panics_at_its_state_fails_the_exchange(setup: Setup) {
    let cluster = Cluster::new(setup);
    let mut config = quick("panicking");
    // The next exchange can begin before the last one has ended.
    config.protocol.max_push_pulls = 2;
    let panicking = cluster.start(Builder::new(config).delegate(PanicsAtState)).await;
    let other = cluster.node("other").await;
    for _ in 0..4 {
        let inbound =
            within("an inbound exchange", other.join([panicking.addr().to_string()])).await;
        let Err(JoinError::NoneReached(results)) = inbound else { panic!("{inbound:?}") };
        let answer = &results[0].attempts[0].result;
        let Err(ExchangeError::Refused { message, .. }) = answer else { panic!("{answer:?}") };
        assert!(message.contains("panicked"), "{message}");

        let outbound =
            within("an outbound exchange", panicking.join([other.addr().to_string()])).await;
        let Err(JoinError::NoneReached(results)) = outbound else { panic!("{outbound:?}") };
        let failed = &results[0].attempts[0].result;
        assert!(matches!(failed, Err(ExchangeError::Io { .. })), "{failed:?}");
    }
}

/// Panics instead of admitting or rejecting a node.
struct PanicsAtAdmission;

impl Delegate for PanicsAtAdmission {
    fn admit_alive(&self, _: &Node) -> Result<(), Refusal> {
        panic_without_backtrace()
    }

    fn ack_payload(&self) -> Bytes {
        panic_without_backtrace()
    }
}

/// The node itself keeps running.
async fn a_delegate_that_panics_at_admission_admits_no_node(setup: Setup) {
    let cluster = Cluster::new(setup);
    let panicking =
        cluster.start(Builder::new(quick("panicking")).delegate(PanicsAtAdmission)).await;
    let other = cluster.node("other").await;
    let join = within("a join", other.join([panicking.addr().to_string()])).await;
    assert_eq!(rejection(join), Rejection::Application);
    assert_eq!(panicking.stats().await.unwrap().drops(DropReason::NotAdmitted), 1);
    assert_eq!(panicking.member_count(), 1);
    let again = within("another join", other.join([panicking.addr().to_string()])).await;
    assert_eq!(rejection(again), Rejection::Application);
}

/// Needs this time to admit a merge.
struct SlowAdmission(Duration);

impl Delegate for SlowAdmission {
    fn admit_merge(&self, _: &Peer, _: &[RemoteRecord]) -> Result<(), Refusal> {
        tokio::task::block_in_place(|| std::thread::sleep(self.0));
        Ok(())
    }
}

/// A decision takes longer than a push/pull may wait in the queue. The second join waits behind the
/// first decision.
async fn a_slow_admission_does_not_make_the_seed_busy(setup: Setup) {
    let cluster = Cluster::new(setup);
    let config = quick("slow");
    let delegate = SlowAdmission(config.protocol.stream_timeout / 10);
    let slow = cluster.start(Builder::new(config).delegate(delegate)).await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let seeds = [slow.addr().to_string()];
    within("the joins", async { tokio::try_join!(a.join(&seeds), b.join(&seeds)) }).await.unwrap();
    assert_eq!(slow.stats().await.unwrap().joins_deferred, 0);
    agree(&[&slow, &a, &b]).await;
}

/// Rejects the node of this name, and merges with clusters that have it.
#[derive(Clone)]
struct RejectsMerge(&'static str);

impl Delegate for RejectsMerge {
    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        if node.id.as_str() == self.0 { Err(Refusal("not this one".to_owned())) } else { Ok(()) }
    }

    fn admit_merge(&self, _: &Peer, nodes: &[RemoteRecord]) -> Result<(), Refusal> {
        if nodes.iter().any(|record| record.node.id.as_str() == self.0) {
            Err(Refusal("not with this one".to_owned()))
        } else {
            Ok(())
        }
    }
}

/// Rejects the node of this name only.
struct RejectsNode(&'static str);

impl Delegate for RejectsNode {
    fn admit_alive(&self, node: &Node) -> Result<(), Refusal> {
        RejectsMerge(self.0).admit_alive(node)
    }
}

/// One member rejects the node, and the others admit it.
async fn a_node_can_be_rejected_by_one_member(setup: Setup) {
    let cluster = Cluster::new(setup);
    let strict = cluster.start(Builder::new(quick("strict")).delegate(RejectsNode("bad"))).await;
    let open = cluster.node("open").await;
    strict.join([open.addr().to_string()]).await.unwrap();
    agree(&[&strict, &open]).await;
    let log = EventLog::of(&strict).await;
    let bad = cluster.node("bad").await;
    bad.join([strict.addr().to_string(), open.addr().to_string()]).await.unwrap();
    until("the other member admits the node", || state(&open, "bad") == Some(NodeState::Alive))
        .await;
    until_async("the rejections are counted", || async {
        strict.stats().await.unwrap().drops(DropReason::NotAdmitted) >= 2
    })
    .await;
    // A late probe can cause a suspicion of the other member.
    let mut events = log.texts();
    events.retain(|event| event != "suspected open" && event != "cleared open");
    assert_eq!((strict.member("bad"), events.len()), (None, 1), "{events:?}");
    assert_eq!(strict.member_count(), 2);
}

/// The join fails, and the joiner admits no member of the cluster.
async fn a_joiner_can_reject_a_merge(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(2).await;
    let joiner = cluster.start(Builder::new(quick("joiner")).delegate(RejectsMerge("n1"))).await;
    let Err(JoinError::NoneReached(results)) = joiner.join([nodes[0].addr().to_string()]).await
    else {
        panic!("the join should have failed");
    };
    let error = results[0].attempts[0].result.as_ref().unwrap_err();
    assert!(matches!(error, ExchangeError::MergeRefused { .. }), "{error}");
    assert!(error.to_string().contains("not with this one"), "{error}");
}

/// The rejected node receives the reason. No other member admits it.
async fn a_seed_can_reject_a_joiner(setup: Setup) {
    let cluster = Cluster::new(setup);
    let seed = cluster.start(Builder::new(quick("seed")).delegate(RejectsMerge("bad"))).await;
    let other = cluster.node("other").await;
    other.join([seed.addr().to_string()]).await.unwrap();
    agree(&[&seed, &other]).await;

    let bad = cluster.node("bad").await;
    let join = bad.join([seed.addr().to_string()]).await;
    assert!(join.as_ref().unwrap_err().to_string().contains("not with this one"), "{join:?}");
    assert_eq!(rejection(join), Rejection::Application);
    assert_eq!(seed.stats().await.unwrap().drops(DropReason::NotAdmitted), 1);
    for (node, count) in [(&seed, 2), (&other, 2), (&bad, 1)] {
        assert_eq!(node.known_members().len(), count, "{}", node.name());
    }
    // Other nodes can still join.
    let good = cluster.node("good").await;
    good.join([seed.addr().to_string()]).await.unwrap();
    agree(&[&seed, &other, &good]).await;
}

/// The error states the versions.
async fn clusters_with_incompatible_versions_do_not_merge(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster
        .joined_with(2, |config: &mut Config| config.protocol.application_versions = (1, 2, 2))
        .await;
    let mut config = quick("new");
    config.protocol.application_versions = (3, 4, 3);
    let newer = cluster.start(Builder::new(config)).await;
    let failed = newer.join([nodes[0].addr().to_string()]).await.unwrap_err().to_string();
    assert!(failed.contains("application version"), "{failed}");
    assert_eq!(newer.known_members().len(), 1);
    agree(&[&nodes[0], &nodes[1]]).await;
    assert!(nodes[0].member("new").is_none());
}

/// Returns the reason with which the seed has rejected a node.
fn rejection(join: Result<Vec<SeedResult>, JoinError>) -> Rejection {
    let Err(JoinError::NoneReached(results)) = join else { panic!("{join:?}") };
    match &results[0].attempts[0].result {
        Err(ExchangeError::Rejected { reason, .. }) => *reason,
        other => panic!("{other:?}"),
    }
}

/// The seed rejects the second node and reports the conflict. The leave of the second node does not
/// affect the first.
async fn the_first_node_keeps_a_claimed_name(setup: Setup) {
    let cluster = Cluster::new(setup);
    let nodes = cluster.joined(3).await;
    let all: Vec<_> = nodes.iter().collect();
    let log = EventLog::of(all[0]).await;
    let second = cluster.node("n1").await;
    assert_eq!(rejection(second.join([all[0].addr().to_string()]).await), Rejection::NameInUse);
    let first = all[1].addr();
    let is_conflict = |event: &Event| match event {
        Event::Conflict { existing, other } => {
            existing.addr == first && other.addr == second.addr() && other.id.as_str() == "n1"
        }
        _ => false,
    };
    until("the conflict is reported", || log.count(is_conflict) > 0).await;
    agree(&all).await;
    assert_eq!(log.gone(), [""; 0]);

    second.leave(MAX_WAIT).await.unwrap();
    second.shutdown().await;
    agree(&all).await;
    assert_eq!(all[0].member("n1").unwrap().addr(), first);
}
