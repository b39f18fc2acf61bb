//! A panic in the member's own task, and a node that stops by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use memberlist::transport::{Destination, Wrapped, Wrapper};
use memberlist::{Finding, Transport};
use memberlist_serf::{QueryOptions, Serf};
use tokio::time::{sleep, timeout};

use crate::net::{BOUND, GOSSIP_TIME, Net, config};

/// Once armed, panics for a destination without a name, such as that of a query's receipt.
struct Buggy(Arc<AtomicBool>);

impl<T: Transport> Wrapper<T> for Buggy {
    fn max_packet_bytes(&self, inner: &T, to: &Destination) -> usize {
        assert!(to.name.is_some() || !self.0.swap(false, Relaxed), "on purpose");
        inner.max_packet_bytes(to)
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_members_task_makes_its_node_unhealthy() {
    let net = Net::new();
    let is_armed = Arc::new(AtomicBool::new(false));
    let transport = Wrapped::new(net.bind(1), Buggy(Arc::clone(&is_armed)));
    let buggy = Serf::start(transport, config(1)).await.unwrap();
    let other = net.join(2, config(2), 1).await;
    sleep(GOSSIP_TIME).await;

    is_armed.store(true, Relaxed);
    let options = QueryOptions { wants_receipts: true, ..QueryOptions::default() };
    let _answers = other.query("load", "", &options).unwrap();
    sleep(GOSSIP_TIME).await;

    let health = buggy.memberlist().health().await.unwrap();
    assert!(matches!(health.findings[..], [Finding::TaskPanicked(_)]), "{health}");
    assert_eq!(other.memberlist().alive_members().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn subscriptions_end_when_the_node_stops_by_itself() {
    let member = Net::new().start(1, config(1)).await;
    let mut events = member.subscribe();
    member.memberlist().transport().close().await;
    timeout(BOUND, async { while events.next().await.is_some() {} }).await.unwrap();
}
