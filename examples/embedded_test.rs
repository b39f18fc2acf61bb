//! Tests of an application that uses memberlist. A whole cluster runs in one thread, in virtual
//! time, over a network in memory that can be partitioned and slowed down.
//!
//! The application is small: the live member with the first name is on duty. The tests check the
//! failure of this member, a partition, and a network that loses packets.
//!
//! The tests use tokio's paused clock. When all tasks wait, it advances to the next timer at once.
//! So minutes of the protocol take milliseconds. This works only if all tasks wait for tokio's
//! timers and channels. Do not use real sockets, `std::thread::sleep`, `std::time::Instant` or
//! `spawn_blocking`. The notifications of a `Delegate` use `spawn_blocking`, so these tests receive
//! events by `subscribe`.
//!
//! ```text
//! cargo run --release --example embedded_test
//! cargo test -p memberlist-examples --example embedded_test
//! ```
//!
//! `start_paused` needs tokio's feature `test-util`; put it into your dev-dependencies.

use std::net::SocketAddr;
use std::time::Duration;

use memberlist::memory::{LinkConfig, MemoryNetwork, MemoryTransport};
use memberlist::{Config, Event, Memberlist, NodeState, Subscription, Transport};
use tokio::time::{Instant, sleep, timeout};

// ---- the application ----------------------------------------------------------------------------

/// Returns the member on duty, from the view of this node. The function is generic, so that it
/// works with sockets in production and in memory here.
fn on_duty<T: Transport>(node: &Memberlist<T>) -> Option<String> {
    node.members().first().map(|member| member.id().to_string())
}

// ---- functions for the tests --------------------------------------------------------------------

type Node = Memberlist<MemoryTransport>;

/// The longest time to wait. It is virtual, so it can be long.
const BOUND: Duration = Duration::from_secs(300);

/// Starts nodes with these names, and waits until they know each other.
async fn cluster<const N: usize>(network: &MemoryNetwork, names: [&str; N]) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in names {
        let transport = network.bind(SocketAddr::from(([10, 0, 0, 1], 0))).expect("a free port");
        let mut config = Config::lan(name);
        // Nodes try to reconnect to failed members at this interval. In production, 30 seconds are
        // sufficient.
        config.protocol.reconnect_interval = Duration::from_secs(5);
        nodes.push(Memberlist::start(transport, config).await.expect("usable settings"));
    }
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.expect("the first node answers");
    }
    let all = nodes.iter().collect::<Vec<_>>();
    until("all nodes know each other", || all.iter().all(|node| node.member_count() == N)).await;
    nodes.try_into().expect("as many nodes as names")
}

/// Waits in virtual time until a condition holds.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + BOUND;
    while !holds() {
        assert!(Instant::now() < deadline, "this did not happen: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Receives events until the expected one.
async fn expect(events: &mut Subscription, what: &str, wanted: impl Fn(&Event) -> bool) -> Event {
    let mut seen = Vec::new();
    let waiting = async {
        while let Some(event) = events.next().await {
            if wanted(&event) {
                return Some(event);
            }
            seen.push(event);
        }
        None
    };
    match timeout(BOUND, waiting).await {
        Ok(Some(event)) => event,
        _ => panic!("this did not happen: {what}; instead: {seen:#?}"),
    }
}

/// Subscribes to events, and takes the snapshot at the start. It is made at the first call of
/// `next`, so later changes are events.
async fn subscribe(node: &Node) -> Subscription {
    let mut events = node.subscribe();
    expect(&mut events, "a snapshot", |event| matches!(event, Event::Snapshot { .. })).await;
    events
}

fn is_about(event: &Event, name: &str) -> bool {
    matches!(event, Event::Joined(member) | Event::Left(member) if member.id().as_str() == name)
}

// ---- the tests ----------------------------------------------------------------------------------

async fn another_member_takes_over_when_the_one_on_duty_dies() {
    let network = MemoryNetwork::new(1);
    let [ada, bob, eve] = cluster(&network, ["ada", "bob", "eve"]).await;
    assert_eq!(on_duty(&eve).as_deref(), Some("ada"));

    let mut events = subscribe(&eve).await;
    let began = Instant::now();
    // This sends no leave message, as if the process was killed.
    ada.shutdown().await;
    let died = expect(&mut events, "the death of ada", |event| is_about(event, "ada")).await;
    assert!(matches!(&died, Event::Left(member) if member.state == NodeState::Dead), "{died:?}");
    until("bob is on duty", || {
        [&bob, &eve].iter().all(|node| on_duty(node).as_deref() == Some("bob"))
    })
    .await;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(60), "it took {took:?}");
}

async fn two_members_are_on_duty_during_a_partition() {
    let network = MemoryNetwork::new(2);
    let [ada, bob, eve, joe] = cluster(&network, ["ada", "bob", "eve", "joe"]).await;
    let mut events = subscribe(&joe).await;

    network.partition(&[ada.addr(), bob.addr()], &[eve.addr(), joe.addr()]);
    until("each side has declared the other one dead", || {
        [&ada, &bob, &eve, &joe].iter().all(|node| node.member_count() == 2)
    })
    .await;
    // Gossip cannot guarantee that only one member is on duty. An application that needs this must
    // use a quorum.
    assert_eq!(on_duty(&bob).as_deref(), Some("ada"));
    assert_eq!(on_duty(&eve).as_deref(), Some("eve"));

    network.heal();
    let gone = expect(&mut events, "the death of ada", |event| is_about(event, "ada")).await;
    assert!(matches!(gone, Event::Left(_)), "{gone:?}");
    let back = expect(&mut events, "the return of ada", |event| is_about(event, "ada")).await;
    assert!(matches!(back, Event::Joined(_)), "{back:?}");
    until("ada is on duty everywhere", || {
        [&ada, &bob, &eve, &joe].iter().all(|node| on_duty(node).as_deref() == Some("ada"))
    })
    .await;
}

async fn packet_loss_does_not_change_the_member_on_duty() {
    let network = MemoryNetwork::new(3);
    let [ada, bob, eve] = cluster(&network, ["ada", "bob", "eve"]).await;
    let mut events = subscribe(&bob).await;
    network.set_default_link(LinkConfig {
        delay: Duration::from_millis(20),
        jitter: Duration::from_millis(30),
        loss: 0.1,
        ..LinkConfig::default()
    });
    // During this time, no member may be declared dead.
    sleep(Duration::from_secs(600)).await;
    assert!(network.stats().packets_lost > 0, "{:?}", network.stats());
    for node in [ada, bob, eve] {
        assert_eq!(on_duty(&node).as_deref(), Some("ada"), "at {}", node.name());
        node.shutdown().await;
    }
    // After the shutdown, the subscription returns its remaining events and then ends.
    while let Some(event) = events.next().await {
        assert!(!matches!(event, Event::Left(_)), "no member may be lost: {event:?}");
    }
}

/// Runs the tests one after the other. A panic makes the program fail.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    let (real, virtual_clock) = (std::time::Instant::now(), Instant::now());
    another_member_takes_over_when_the_one_on_duty_dies().await;
    println!("another member takes over when the one on duty dies: ok");
    two_members_are_on_duty_during_a_partition().await;
    println!("two members are on duty during a partition: ok");
    packet_loss_does_not_change_the_member_on_duty().await;
    println!("packet loss does not change the member on duty: ok");
    println!("{:?} of virtual time took {:?}", virtual_clock.elapsed(), real.elapsed());
}

#[cfg(test)]
mod tests {
    #[tokio::test(start_paused = true)]
    async fn another_member_takes_over_when_the_one_on_duty_dies() {
        super::another_member_takes_over_when_the_one_on_duty_dies().await;
    }

    #[tokio::test(start_paused = true)]
    async fn two_members_are_on_duty_during_a_partition() {
        super::two_members_are_on_duty_during_a_partition().await;
    }

    #[tokio::test(start_paused = true)]
    async fn packet_loss_does_not_change_the_member_on_duty() {
        super::packet_loss_does_not_change_the_member_on_duty().await;
    }
}
