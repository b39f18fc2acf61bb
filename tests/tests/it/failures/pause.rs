//! A process that was paused.
//!
//! The sockets are real and the clock is virtual, so each test decides at which step of the node
//! the pause begins.

use std::net::UdpSocket;
use std::time::Duration;

use futures::FutureExt;
use memberlist::{Builder, Stats};
use memberlist_tests::cluster::{localhost, start_net};
use memberlist_tests::transport::Inner;
use memberlist_tests::{TestNode, quick, within};

/// The number of waiting packets. It exceeds the 128 that tokio's budget lets a task read at a
/// time.
const PACKETS: usize = 2000;
/// The buffer space that the system counts for a small waiting packet, with a margin.
const WAITING_PACKET_BYTES: usize = 1024;
/// A pause of this length makes a timer due.
const PROBE_INTERVAL: Duration = Duration::from_millis(4);
/// The node reports a pause of this length as a stall.
const LONG_PAUSE: Duration = Duration::from_millis(500);

/// Returns a node that waits for its next timer.
async fn idle_node() -> TestNode {
    let mut config = quick("paused");
    config.protocol.probe_interval = PROBE_INTERVAL;
    config.protocol.probe_timeout = PROBE_INTERVAL / 2;
    let node = start_net(localhost(), Builder::new(config)).await;
    stats_after_turn(&node).await;
    node
}

async fn stats(node: &TestNode) -> Stats {
    within("an answer of the node", node.stats()).await.unwrap()
}

/// Lets the node complete a turn. Its first answer may come before it handles its timers, but the
/// second one cannot.
async fn stats_after_turn(node: &TestNode) -> Stats {
    stats(node).await;
    stats(node).await
}

/// Advances the clock, and lets neither the runtime nor its tasks run.
fn pause(length: Duration) {
    assert!(tokio::time::advance(length).now_or_never().is_none());
}

/// Pauses the node while packets arrive. Checks that the node reads all packets in the turn that
/// handles its timers.
async fn pause_with_packets(node: &TestNode, length: Duration) -> Stats {
    let Inner::Net(transport) = node.transport().inner() else { panic!("another transport") };
    let packets = PACKETS.min(transport.udp_recv_buffer_bytes() / WAITING_PACKET_BYTES);
    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    // The system delivers packets on loopback in order, so the last one shows that the others have
    // arrived.
    for to in std::iter::repeat_n(node.addr(), packets).chain([sender.local_addr().unwrap()]) {
        sender.send_to(b"not even a packet", to).unwrap();
    }
    sender.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    sender.recv(&mut [0; 32]).unwrap();
    pause(length);
    let stats = stats_after_turn(node).await;
    assert_eq!(stats.packets_received, packets as u64, "after a pause of {length:?}");
    stats
}

/// The short pauses leave the timers only a little late. So does a long pause that ends just after
/// a timer is due.
#[tokio::test(start_paused = true)]
async fn received_packets_are_read_before_timers_are_handled() {
    for length in [PROBE_INTERVAL, PROBE_INTERVAL * 2, PROBE_INTERVAL * 10, LONG_PAUSE] {
        let node = idle_node().await;
        let stats = pause_with_packets(&node, length).await;
        assert_eq!(stats.stalls, u64::from(length == LONG_PAUSE));
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_while_the_node_catches_up_is_handled_and_reported() {
    let node = idle_node().await;
    pause(PROBE_INTERVAL * 10);
    // The node answers, and then yields to the runtime because its timers are late.
    stats(&node).await;
    assert_eq!(pause_with_packets(&node, LONG_PAUSE).await.stalls, 1);
}
