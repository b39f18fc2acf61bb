//! Callbacks that use their own node, that block, or that are slow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

use memberlist::protocol::DropReason;
use memberlist::{
    Builder, Bytes, Delegate, Event, Member, Node, NodeId, NodeState, Peer, Refusal, RemoteRecord,
    UserMessage,
};
use tokio::runtime::Handle;
use tokio::time::timeout;

use memberlist_tests::cluster::{addrs, join_all, until_state};
use memberlist_tests::wait::{agree, until, until_async, within};
use memberlist_tests::{Cluster, EventLog, Setup, TestNode, Traffic, quick};

scenarios! {
    general: [
        callbacks_can_use_their_node,
    ],
    blocked_threads: [
        notifications_can_wait_for_their_node,
        a_blocked_notification_does_not_stall_the_node,
        a_slow_delegate_receives_a_snapshot,
        a_joiner_can_wait_for_the_state_of_its_seed,
    ],
    blocked_only_thread: [
        notifications_can_wait_for_their_node,
        a_blocked_notification_does_not_stall_the_node,
        a_slow_delegate_receives_a_snapshot,
        a_joiner_can_wait_for_the_state_of_its_seed,
    ],
}

/// A delegate that uses its own node in every callback.
struct Reentrant(Arc<Inner>);

struct Inner {
    /// Whether notifications wait for answers of the node.
    waits: bool,
    node: OnceLock<TestNode>,
    calls: Mutex<BTreeMap<&'static str, usize>>,
}

impl Clone for Reentrant {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl Reentrant {
    fn new(waits: bool) -> Self {
        Self(Arc::new(Inner { waits, node: OnceLock::new(), calls: Mutex::default() }))
    }

    fn calls(&self, callback: &str) -> usize {
        self.0.calls.lock().unwrap().get(callback).copied().unwrap_or(0)
    }

    fn count(&self, callback: &'static str) {
        *self.0.calls.lock().unwrap().entry(callback).or_default() += 1;
    }

    /// Does what every callback may do: it reads from the node, and starts a task that waits.
    fn read(&self, callback: &'static str) {
        self.count(callback);
        let Some(node) = self.0.node.get() else { return };
        let known = node.known_members();
        assert!(node.members().len() <= known.len() && node.alive_members().len() <= known.len());
        assert!(node.member_count() <= known.len() + 1);
        assert!(node.local_member().is_some() && node.member(node.name()).is_some());
        let _ = (node.health_score(), node.drops().messages, node.drops().streams);
        let _ = format!("{node:?}");
        drop(node.subscribe());
        let (node, this) = (node.clone(), self.clone());
        tokio::spawn(async move {
            // This fails after the shutdown.
            let _ = node.stats().await;
            this.count("spawned");
        });
    }

    /// Also waits for answers of the node, which only notifications may do.
    fn wait(&self, callback: &'static str) {
        self.read(callback);
        // These calls cause further notifications, so their number is limited.
        if self.calls(callback) > 3 || !self.0.waits {
            return;
        }
        let Some(node) = self.0.node.get() else { return };
        Handle::current().block_on(async {
            // Each call may fail, because the node may be leaving or closed. None may hang.
            let _ = within("stats", node.stats()).await;
            let _ = within("a broadcast", node.broadcast(callback)).await;
            let _ = within("a ping", node.ping("n0")).await;
            let _ = within("a packet", node.send("n0", "packet")).await;
            let _ = within("a join", node.join([node.addr().to_string()])).await;
        });
        self.count("waited");
    }
}

impl Delegate for Reentrant {
    fn node_meta(&self, _: usize) -> Option<Bytes> {
        self.read("node_meta");
        None
    }
    fn admit_alive(&self, _: &Node) -> Result<(), Refusal> {
        self.read("admit_alive");
        Ok(())
    }
    fn admit_merge(&self, _: &Peer, _: &[RemoteRecord]) -> Result<(), Refusal> {
        self.read("admit_merge");
        Ok(())
    }
    fn ack_payload(&self) -> Bytes {
        self.read("ack_payload");
        "pong".into()
    }
    fn has_broadcasts(&self) -> bool {
        self.read("has_broadcasts");
        self.calls("broadcasts") < 3
    }
    fn broadcasts(&self, _: usize, _: usize) -> Vec<Bytes> {
        self.read("broadcasts");
        vec!["from the delegate".into()]
    }
    fn allows_stream_ping(&self, _: &Node) -> bool {
        self.read("allows_stream_ping");
        true
    }
    fn local_state(&self, _: bool) -> Bytes {
        self.read("local_state");
        "state".into()
    }
    fn notify_message(&self, _: UserMessage) {
        self.wait("notify_message");
    }
    fn notify_snapshot(&self, _: &Arc<[Member]>, _: u64) {
        self.wait("notify_snapshot");
    }
    fn notify_join(&self, member: &Member) {
        let stored = self.0.node.get().and_then(|node| node.member(member.id().as_str()));
        assert!(
            self.0.node.get().is_none() || stored.is_some(),
            "members() already has the new member"
        );
        self.wait("notify_join");
    }
    fn notify_leave(&self, _: &Member) {
        self.wait("notify_leave");
    }
    fn notify_update(&self, _: &Member) {
        self.wait("notify_update");
    }
    fn notify_state(&self, _: &Member) {
        self.wait("notify_state");
    }
    fn notify_conflict(&self, _: &Arc<Node>, _: &Node) {
        self.wait("notify_conflict");
    }
    fn notify_forgotten(&self, _: &NodeId) {
        self.wait("notify_forgotten");
    }
    fn notify_ping_complete(&self, _: &Arc<Node>, _: Duration, payload: &Bytes) {
        // A member does not send its payload to a non-member.
        assert!(payload.is_empty() || payload == "pong");
        self.wait("notify_ping_complete");
    }
    fn merge_remote_state(&self, _: Bytes, _: bool) {
        self.wait("merge_remote_state");
    }
}

/// Every callback is called, reads from the node, and starts tasks.
async fn callbacks_can_use_their_node(setup: Setup) {
    exercise(setup, false).await;
}

/// Notifications wait for answers of the node. This needs the real clock: virtual time stops while
/// a thread is blocked.
async fn notifications_can_wait_for_their_node(setup: Setup) {
    exercise(setup, true).await;
}

async fn exercise(setup: Setup, waits: bool) {
    let cluster = Cluster::new(setup);
    let (mut nodes, mut apps) = (Vec::new(), Vec::new());
    for i in 0..4 {
        let mut config = quick(&format!("n{i}"));
        config.protocol.gossip_to_the_dead_time = Duration::from_millis(500);
        let app = Reentrant::new(waits);
        let node = cluster.start(Builder::new(config).delegate(app.clone())).await;
        assert!(app.0.node.set(node.clone()).is_ok());
        nodes.push(node);
        apps.push(app);
    }
    join_all(&nodes).await;
    nodes[1].update_meta("new").await.unwrap();
    nodes[2].send_reliable("n0", "hello").await.unwrap();
    nodes[1].broadcasts_available().await.unwrap();
    let namesake = cluster.node("n1").await;
    namesake.join([nodes[0].addr().to_string()]).await.unwrap_err();
    until("the conflict is reported", || apps[0].calls("notify_conflict") > 0).await;
    namesake.shutdown().await;
    cluster.rules().block(nodes[3].addr(), nodes[0].addr(), Traffic::Packets);
    cluster.rules().block(nodes[1].addr(), nodes[0].addr(), Traffic::Packets);
    until("a stream probe is allowed", || apps[0].calls("allows_stream_ping") > 0).await;
    cluster.rules().heal();
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    // A lost host becomes suspect first. A crash would skip that state.
    cluster.rules().partition(&addrs(&[&nodes[0], &nodes[1], &nodes[2]]), &[nodes[3].addr()]);

    let notifications = [
        "notify_message",
        "notify_snapshot",
        "notify_join",
        "notify_leave",
        "notify_update",
        "notify_state",
        "notify_forgotten",
        "notify_ping_complete",
        "merge_remote_state",
    ];
    let others =
        ["admit_alive", "admit_merge", "ack_payload", "has_broadcasts", "local_state", "spawned"];
    for callback in notifications.iter().chain(&others) {
        until(callback, || apps[0].calls(callback) > 0).await;
    }
    until("the delegates have sent broadcasts", || {
        apps.iter().any(|app| app.calls("broadcasts") >= 3)
    })
    .await;
    if waits {
        until("the notifications have waited", || apps[0].calls("waited") > notifications.len())
            .await;
    }
    agree(&[&nodes[0], &nodes[1], &nodes[2]]).await;
    // Handles inside delegates keep their nodes running.
    for node in &nodes {
        node.shutdown().await;
    }
}

/// A delegate whose notifications block until they are released.
#[derive(Clone, Default)]
struct Blocking(Arc<(Mutex<bool>, Condvar)>);

impl Blocking {
    fn block(&self) {
        let (released, changed) = &*self.0;
        let mut released = released.lock().unwrap();
        while !*released {
            released = changed.wait(released).unwrap();
        }
    }

    /// Returns a guard that releases the notifications when it is dropped. So a failed test does
    /// not wait for the blocked thread.
    fn release_on_drop(&self) -> ReleaseOnDrop {
        ReleaseOnDrop(self.clone())
    }
}

struct ReleaseOnDrop(Blocking);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        let (released, changed) = &*self.0.0;
        *released.lock().unwrap() = true;
        changed.notify_all();
    }
}

impl Delegate for Blocking {
    fn notify_event(&self, _: &Event) {
        self.block();
    }
    fn notify_message(&self, _: UserMessage) {
        self.block();
    }
}

/// Probes, joins and reads continue while a notification blocks its thread.
async fn a_blocked_notification_does_not_stall_the_node(setup: Setup) {
    let cluster = Cluster::new(setup);
    let app = Blocking::default();
    let guard = app.release_on_drop();
    // Long enough for answers on a busy machine.
    let with_long_timeouts = |name: &str| {
        let mut config = quick(name);
        config.protocol.probe_interval = Duration::from_secs(1);
        config.protocol.probe_timeout = Duration::from_millis(500);
        config
    };
    let blocked =
        cluster.start(Builder::new(with_long_timeouts("blocked")).delegate(app.clone())).await;
    let other = cluster.start(Builder::new(with_long_timeouts("other"))).await;
    let log = EventLog::of(&other).await;
    other.join([blocked.addr().to_string()]).await.unwrap();
    other.send("blocked", "a message that is not processed").await.unwrap();
    agree(&[&blocked, &other]).await;
    let answered = other.stats().await.unwrap().probes_acked_direct + 4;
    until_async("probes are answered", || async {
        other.stats().await.unwrap().probes_acked_direct >= answered
    })
    .await;
    assert_eq!(log.texts(), ["snapshot of 1, 0", "joined blocked"]);
    let third = cluster.start(Builder::new(with_long_timeouts("third"))).await;
    third.join([blocked.addr().to_string()]).await.unwrap();
    agree(&[&blocked, &other, &third]).await;
    drop(guard);
    blocked.shutdown().await;
}

/// The wait ends when `merge_remote_state` has returned.
async fn a_joiner_can_wait_for_the_state_of_its_seed(setup: Setup) {
    struct Seed;
    impl Delegate for Seed {
        fn local_state(&self, _: bool) -> Bytes {
            "data".into()
        }
    }
    #[derive(Clone, Default)]
    struct Joiner(Blocking, Arc<Mutex<Vec<Bytes>>>);
    impl Delegate for Joiner {
        fn merge_remote_state(&self, state: Bytes, join: bool) {
            self.0.block();
            // On a busy machine, a periodic exchange can deliver the state again.
            if join {
                self.1.lock().unwrap().push(state);
            }
        }
    }
    let cluster = Cluster::new(setup);
    let seed = cluster.start(Builder::new(quick("seed")).delegate(Seed)).await;
    let app = Joiner::default();
    let guard = app.0.release_on_drop();
    let joiner = cluster.start(Builder::new(quick("joiner")).delegate(app.clone())).await;
    within("a wait without a state", joiner.wait_for_remote_states()).await.unwrap();
    joiner.join(seed.addr()).await.unwrap();
    let mut waiting = Box::pin(joiner.wait_for_remote_states());
    assert!(timeout(Duration::ZERO, &mut waiting).await.is_err());
    drop(guard);
    within("the merge", waiting).await.unwrap();
    assert_eq!(*app.1.lock().unwrap(), ["data"]);
    joiner.shutdown().await;
    assert!(joiner.wait_for_remote_states().await.is_err());
}

/// The snapshot replaces the events that the delegate has missed.
async fn a_slow_delegate_receives_a_snapshot(setup: Setup) {
    /// Blocks at the first join, and stores the size and the missed events of each snapshot.
    #[derive(Clone, Default)]
    struct Slow(Blocking, Arc<Mutex<Vec<(usize, u64)>>>, Arc<AtomicBool>);
    impl Delegate for Slow {
        fn notify_event(&self, event: &Event) {
            match event {
                Event::Snapshot { members, missed } => {
                    self.1.lock().unwrap().push((members.len(), *missed));
                }
                Event::Joined(_) => {
                    self.2.store(true, Ordering::Relaxed);
                    self.0.block();
                }
                _ => {}
            }
        }
    }
    let cluster = Cluster::new(setup);
    let app = Slow::default();
    let guard = app.0.release_on_drop();
    let mut config = quick("n0");
    config.event_capacity = 2;
    let mut nodes = vec![cluster.start(Builder::new(config).delegate(app.clone())).await];
    until("the first snapshot", || !app.1.lock().unwrap().is_empty()).await;
    for i in 1..8 {
        let node = cluster.node(&format!("n{i}")).await;
        node.join([nodes[0].addr().to_string()]).await.unwrap();
        nodes.push(node);
        until("the delegate blocks", || app.2.load(Ordering::Relaxed)).await;
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    drop(guard);
    until("a second snapshot", || app.1.lock().unwrap().len() >= 2).await;
    let (members, missed) = app.1.lock().unwrap()[1];
    assert!(members == 8 && missed > 0, "{members} members, {missed} missed");
    // Later events arrive as usual.
    nodes.pop().unwrap().shutdown().await;
    let rest: Vec<_> = nodes.iter().collect();
    until_state(&rest, "n7", NodeState::Dead).await;
    assert_eq!(nodes[0].stats().await.unwrap().drops(DropReason::Malformed), 0);
}
