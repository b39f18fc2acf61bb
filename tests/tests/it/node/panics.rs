//! A panic in one of a node's tasks never goes unnoticed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use memberlist::transport::{Destination, OpenError, Wrapped, Wrapper};
use memberlist::{Builder, Delegate, Encryption, Finding, NodeState, Transport, UserMessage};
use memberlist_tests::cluster::{addr, until_state, with_reader};
use memberlist_tests::keys::key;
use memberlist_tests::transport::PanicOnce;
use memberlist_tests::{Cluster, MAX_WAIT, Setup, Traffic, agree, quick, until, within};
use tokio::time::sleep;

use super::metrics::recorded;

const UNHEALTHY: &str = "memberlist.unhealthy";

#[tokio::test(start_paused = true)]
async fn a_panic_while_receiving_or_accepting_stops_the_node() {
    for traffic in [Traffic::Packets, Traffic::Streams] {
        let cluster = Cluster::new(Setup::Memory);
        let (config, metrics) = recorded("buggy");
        let bug = Arc::new(PanicOnce::default());
        let buggy = cluster.start_with_hooks(Builder::new(config), bug.clone()).await;
        let other = cluster.node("other").await;
        other.join(buggy.addr()).await.unwrap();
        agree(&[&buggy, &other]).await;
        assert_eq!(metrics.value(UNHEALTHY, &[]), 0.0);

        bug.arm(traffic);
        // This only makes the node accept again, so its result doesn't matter.
        let _ = other.send_reliable("buggy", "hello").await;
        until_state(&[&other], "buggy", NodeState::Dead).await;
        assert!(cluster.is_free(buggy.addr()).await, "{traffic:?}");
        within("the node stops", buggy.wait_for_shutdown()).await;
        assert_eq!(metrics.value(UNHEALTHY, &[]), 1.0, "{traffic:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_transport_closes_itself_is_unhealthy_unless_it_has_left() {
    for has_left in [false, true] {
        let (config, metrics) = recorded("a");
        let node = Cluster::new(Setup::Memory).start(Builder::new(config)).await;
        if has_left {
            node.leave(MAX_WAIT).await.unwrap();
        }
        node.transport().close().await;
        within("the node stops", node.wait_for_shutdown()).await;
        assert_eq!(metrics.value(UNHEALTHY, &[]), f64::from(!has_left));
    }
}

/// Once armed, panics in each dial, such as those of a key rotation.
struct Broken(Arc<AtomicBool>);

impl<T: Transport> Wrapper<T> for Broken {
    async fn open_stream(
        &self,
        inner: &T,
        to: &Destination,
        timeout: Duration,
    ) -> Result<T::Stream, OpenError> {
        assert!(!self.0.load(Relaxed), "on purpose");
        inner.open_stream(to, timeout).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_another_task_keeps_the_member_but_makes_it_unhealthy() {
    let cluster = Cluster::in_memory(1);
    let mut encryption = Encryption::from_join_key(key(1));
    encryption.rotate_every = Some(Duration::from_secs(600));
    let (mut config, metrics) = recorded("a");
    config.encryption = Some(encryption);
    let is_armed = Arc::new(AtomicBool::new(false));
    let transport =
        Wrapped::new(cluster.network().bind(addr(0)).unwrap(), Broken(is_armed.clone()));
    let buggy = with_reader(config).start(transport).await.unwrap();

    let mut config = quick("b");
    config.encryption = Some(Encryption::from_join_key(key(1)));
    let other = cluster.start_at(addr(1), Builder::new(config)).await;
    other.join(buggy.addr()).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    assert!(buggy.health().await.unwrap().is_healthy());

    is_armed.store(true, Relaxed);
    sleep(Duration::from_secs(700)).await;
    is_armed.store(false, Relaxed);
    sleep(Duration::from_secs(20)).await;

    let health = buggy.health().await.unwrap();
    assert!(health.findings.contains(&Finding::TaskPanicked("scheduled key rotation")), "{health}");
    assert!(!health.is_healthy());
    assert_eq!(metrics.value(UNHEALTHY, &[]), 1.0);
    assert_eq!(other.alive_members().len(), 2);
    other.send_reliable("a", "still accepted").await.unwrap();

    buggy.shutdown().await;
    assert_eq!(metrics.value(UNHEALTHY, &[]), 0.0);
}

#[tokio::test(start_paused = true)]
async fn cancelled_seed_tasks_are_no_panic() {
    let cluster = Cluster::new(Setup::Memory);
    let seed = cluster.node("seed").await;
    let node = cluster.node("a").await;
    for _ in 0..2 {
        node.set_seeds(seed.addr()).unwrap();
        node.seed_results().await.unwrap();
    }
    assert_eq!(node.health().await.unwrap().findings, []);
}

struct Panicking;

impl Delegate for Panicking {
    fn notify_message(&self, _: UserMessage) {
        panic!("on purpose");
    }
}

#[tokio::test(start_paused = true)]
async fn messages_for_a_panicking_delegate_are_counted_as_drops() {
    let cluster = Cluster::new(Setup::Memory);
    let (config, metrics) = recorded("buggy");
    let buggy = cluster.start(Builder::new(config).delegate(Panicking)).await;
    let other = cluster.node("other").await;
    other.join(buggy.addr()).await.unwrap();

    other.send_reliable("buggy", "one").await.unwrap();
    other.send("buggy", "two").await.unwrap();
    until("both are counted", || buggy.drops().panicked == 2).await;
    metrics.until("memberlist.drops", &[("reason", "application_panicked")], |it| it == 2.0).await;
}
