//! A process that was paused.

use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

use memberlist::Memberlist;
use memberlist::net::NetTransport;
use memberlist_tests::{quick, within};

const PACKETS: usize = 2000;
/// The buffer space that the system counts for a small waiting packet, with a margin.
const WAITING_PACKET_BYTES: usize = 1024;

/// After a pause, the node reads all received packets before it handles the timers that became due. tokio lets a task
/// read only some of them at a time.
#[tokio::test(flavor = "current_thread")]
async fn received_packets_are_read_before_timers_are_handled() {
    let transport = NetTransport::bind_addr("127.0.0.1:0".parse().unwrap()).unwrap();
    let packets = PACKETS.min(transport.udp_recv_buffer_bytes() / WAITING_PACKET_BYTES);
    let mut config = quick("paused");
    config.protocol.probe_interval = Duration::from_millis(20);
    config.protocol.probe_timeout = Duration::from_millis(10);
    let pause = config.protocol.probe_interval * 3;
    let node = Memberlist::start(transport, config).await.unwrap();
    within("the first answer of the node", node.stats()).await.unwrap();

    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..packets {
        sender.send_to(b"not even a packet", node.addr()).unwrap();
    }
    // This blocks the only thread. The node receives nothing, and its next probe becomes due.
    thread::sleep(pause);
    // The first answer may come before the packets are read. The second one comes after that.
    within("an answer", node.stats()).await.unwrap();
    let stats = within("the next answer", node.stats()).await.unwrap();
    assert_eq!(stats.packets_received, packets as u64);
}
