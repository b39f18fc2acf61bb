//! The promises of reliable messages that also travel as an early copy, in virtual time.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use memberlist::memory::LinkConfig;
use memberlist::{Builder, Bytes, Config, Encryption, Messages, Transport, WireFormat};
use memberlist_tests::cluster::addr;
use memberlist_tests::keys::{fingerprint, key, keyring, keys};
use memberlist_tests::transport::{Fate, Hooks, Tape};
use memberlist_tests::{Cluster, TestNode, Traffic};
use tokio::io::AsyncWriteExt;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use super::distance::{Distant, Kind, Over};
use crate::applications::requests::noise;

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(75);
/// The size by which the tests find a message and its copy. All other packets are smaller.
const MARKED: usize = 900;

fn marked() -> Bytes {
    noise(1, MARKED)
}

fn link() -> LinkConfig {
    LinkConfig { delay: DELAY, ..LinkConfig::default() }
}

/// Records what a node sends.
#[derive(Default)]
struct Recorder {
    tapes: Mutex<Vec<(Traffic, Tape)>>,
    /// Whether all packets are lost, so that no later packet makes a copy expire.
    holds_packets: AtomicBool,
    dials_fail_after: Mutex<Option<Duration>>,
}

impl Hooks for Recorder {
    fn packet_fate(&self, _: SocketAddr, _: SocketAddr, _: usize) -> Fate {
        if self.holds_packets.load(Relaxed) { Fate::Lost } else { Fate::Sent }
    }

    fn dial_refusal(&self) -> Option<Duration> {
        *self.dials_fail_after.lock().unwrap()
    }

    fn tape(&self, traffic: Traffic) -> Option<Tape> {
        let tape = Tape::default();
        self.tapes.lock().unwrap().push((traffic, Arc::clone(&tape)));
        Some(tape)
    }
}

struct Host {
    node: TestNode,
    messages: Messages,
    recorder: Arc<Recorder>,
}

impl Host {
    async fn start(cluster: &Cluster, name: &str, number: usize, change: fn(&mut Config)) -> Self {
        let mut config = Config::wan(name);
        config.encryption = Some(Encryption::new(keyring(&[1])));
        config.message_capacity = 200_000;
        change(&mut config);

        let recorder = Arc::new(Recorder::default());
        let transport = Over::Memory.bind(cluster, number).with_hooks(recorder.clone());
        let (builder, messages) = Builder::new(config).messages();
        Self { node: cluster.try_start(builder, transport).await.unwrap(), messages, recorder }
    }

    fn recorded(&self, wanted: Traffic) -> Vec<Vec<u8>> {
        let tapes = self.recorder.tapes.lock().unwrap();
        let tapes = tapes.iter().filter(|(traffic, _)| *traffic == wanted);
        tapes.map(|(_, tape)| tape.lock().unwrap().clone()).collect()
    }

    fn copies(&self) -> Vec<Vec<u8>> {
        self.recorded(Traffic::Packets).into_iter().filter(|it| it.len() > MARKED).collect()
    }

    fn take_messages(&mut self) -> Vec<Bytes> {
        let next = || unconstrained(self.messages.next()).now_or_never().flatten();
        std::iter::from_fn(next).map(|message| message.payload).collect()
    }

    fn count_marked(&mut self) -> usize {
        self.take_messages().iter().filter(|payload| payload.len() == MARKED).count()
    }

    /// Sends the only copy and the beginning of each stream again, from this host's address.
    async fn replay(&self, to: usize) {
        let raw = self.node.transport().inner();
        let to = &addr(to).into();
        let [copy] = &self.copies()[..] else { panic!("the message must have one early copy") };
        raw.send_packet(to, copy).await.unwrap();

        let mut open = Vec::new();
        for tape in self.recorded(Traffic::Streams) {
            if let Ok(mut stream) = raw.open_stream(to, SECOND).await {
                // The node may reset the stream.
                let _ = stream.write_all(&tape[..tape.len().min(2 * MARKED)]).await;
                open.push(stream);
            }
        }
        sleep(2 * SECOND).await;
    }
}

/// A sender at address 0, its receiver at address 1, and another member at address 2.
struct Trio {
    cluster: Cluster,
    sender: Host,
    receiver: Host,
    other: Host,
}

impl Trio {
    async fn start(change_receiver: fn(&mut Config)) -> Self {
        let cluster = Cluster::in_memory(1);
        cluster.network().set_default_link(link());
        let sender = Host::start(&cluster, "sender", 0, |_| {}).await;
        let receiver = Host::start(&cluster, "receiver", 1, change_receiver).await;
        let other = Host::start(&cluster, "other", 2, |_| {}).await;
        receiver.node.join(addr(0)).await.unwrap();
        other.node.join(addr(0)).await.unwrap();

        sleep(20 * SECOND).await;
        sender.recorder.tapes.lock().unwrap().clear();
        Self { cluster, sender, receiver, other }
    }

    /// Records a copy, of which neither the packet nor the stream reaches the receiver.
    async fn with_unused_copy() -> Self {
        let trio = Self::start(|_| {}).await;
        let without_streams = LinkConfig { streams_ok: false, ..link() };
        trio.cluster.network().set_link(addr(0), addr(1), without_streams);
        trio.sender.recorder.holds_packets.store(true, Relaxed);
        timeout(SECOND, trio.send_marked()).await.unwrap_err();
        trio
    }

    async fn send_marked(&self) -> Result<(), memberlist::SendError> {
        self.sender.node.send_reliable("receiver", marked()).await
    }

    async fn restart_receiver(&mut self, name: &str, change: fn(&mut Config)) {
        self.receiver.node.shutdown().await;
        self.receiver = Host::start(&self.cluster, name, 1, change).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_copy_is_delivered_only_at_its_receiver() {
    let mut trio = Trio::with_unused_copy().await;
    trio.sender.replay(2).await;
    assert_eq!(trio.other.count_marked(), 0);

    for expected in [1, 0] {
        trio.sender.replay(1).await;
        assert_eq!(trio.receiver.count_marked(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_copy_is_not_delivered_to_a_later_process() {
    let mixed: fn(&mut Config) = |config| config.protocol.wire_format = WireFormat::Mixed;
    for (name, change) in [("receiver", mixed), ("receiver", |_| {}), ("successor", |_| {})] {
        let mut trio = Trio::with_unused_copy().await;
        trio.restart_receiver(name, change).await;
        trio.sender.replay(1).await;
        assert_eq!(trio.receiver.count_marked(), 0, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_copy_is_not_delivered_after_the_removal_of_its_key() {
    let mut trio = Trio::with_unused_copy().await;
    let keys = keys(&trio.receiver.node);
    keys.install_here(key(7)).await.unwrap();
    keys.activate_here(fingerprint(7)).await.unwrap();
    keys.remove_here(fingerprint(1)).await.unwrap();

    trio.sender.replay(1).await;
    assert_eq!(trio.receiver.count_marked(), 0);
}

/// The link is fast, so the receiver evicts the identifier well within the 10 s for late packets.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_copy_is_not_delivered_again_after_its_identifier_was_evicted() {
    for is_held in [false, true] {
        let mut trio = Trio::start(|_| {}).await;
        trio.cluster.network().set_default_link(LinkConfig::default());
        trio.sender.recorder.holds_packets.store(is_held, Relaxed);
        trio.send_marked().await.unwrap();
        for _ in 0..66 {
            let sends = (0..1000).map(|_| trio.sender.node.send_reliable("receiver", ""));
            try_join_all(sends).await.unwrap();
        }
        assert_eq!(trio.receiver.count_marked(), 1);

        trio.sender.replay(1).await;
        trio.sender.replay(2).await;
        let again = trio.receiver.count_marked() + trio.other.count_marked();
        trio.restart_receiver("receiver", |_| {}).await;
        trio.sender.replay(1).await;
        assert_eq!(again + trio.receiver.count_marked(), 0, "held: {is_held}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_at_the_address_of_a_member_neither_delivers_nor_confirms_its_copy() {
    let mut trio = Trio::start(|_| {}).await;
    trio.restart_receiver("successor", |_| {}).await;
    // The sender learns the session of the new node, and still lists the former one.
    trio.receiver.node.send_to(addr(0), "hello").await.unwrap();
    sleep(DELAY * 3 + DELAY / 5).await;

    trio.send_marked().await.unwrap_err();
    assert_eq!((trio.sender.copies().len(), trio.receiver.count_marked()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_message_with_the_session_from_before_a_restart_arrives_on_its_stream() {
    let mut trio = Trio::start(|_| {}).await;
    trio.restart_receiver("receiver", |_| {}).await;
    trio.send_marked().await.unwrap();
    assert_eq!(trio.receiver.count_marked(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_full_inbox_confirms_no_copy() {
    let mut trio = Trio::start(|config| config.message_capacity = 1).await;
    trio.other.node.send_reliable("receiver", "fills the inbox").await.unwrap();

    let mut sending = Box::pin(trio.sender.node.send_reliable("receiver", marked()));
    timeout(5 * SECOND, &mut sending).await.unwrap_err();
    trio.receiver.messages.next().await.unwrap();
    sending.await.unwrap();
    assert_eq!(trio.receiver.count_marked(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_whose_only_message_came_as_a_copy_gives_up_its_slot() {
    let mut trio = Trio::start(|config| config.max_inbound_streams = 4).await;
    let mut senders = Vec::new();
    for number in 10..16 {
        let sender = Host::start(&trio.cluster, &format!("n{number}"), number, |_| {}).await;
        sender.node.join(addr(0)).await.unwrap();
        sleep(SECOND).await;
        sender.node.send_reliable("receiver", marked()).await.unwrap();
        senders.push(sender);
    }
    sleep(SECOND).await;

    let without_copy = trio.sender.node.send_reliable("receiver", noise(1, 2000));
    timeout(SECOND, without_copy).await.unwrap().unwrap();
    assert_eq!(trio.receiver.count_marked(), 6);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_messages_arrive_once_and_in_order_over_a_link_that_loses_and_duplicates() {
    let mut trio = Trio::start(|_| {}).await;
    let jitter = Duration::from_millis(400);
    let bad_link = LinkConfig { loss: 0.2, duplicate: 0.3, jitter, ..link() };
    trio.cluster.network().set_default_link(bad_link);

    for round in 0..30 {
        let send = |text| trio.sender.node.send_reliable("receiver", text);
        send("0").await.unwrap();
        assert!(join_all(["1", "2"].map(send)).await.iter().all(Result::is_ok));
        sleep(70 * SECOND).await;
        assert_eq!(trio.receiver.take_messages(), ["0", "1", "2"], "round {round}");
    }
    assert_eq!(trio.receiver.node.drops().repeated, 0);
}

#[tokio::test(start_paused = true)]
async fn a_message_of_one_kib_gets_a_copy_and_a_longer_one_does_not() {
    for (over, bytes, expected) in [
        (Over::Memory, 1024, 1),
        (Over::Memory, 1025, 3),
        (Over::Quic, 1024, 1),
        (Over::Quic, 1025, 2),
    ] {
        let distant = Distant::pair(over).await;
        let round_trips = distant.call(Kind::Message, noise(1, bytes)).await;
        assert_eq!(round_trips, expected, "{over:?}, {bytes} bytes");

        sleep(SECOND).await;
        assert_eq!(distant.nodes[0].drops().repeated, 0, "{over:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_copy_that_does_not_fit_a_packet_is_not_sent_and_is_no_drop() {
    let small_packets = |name: &str| {
        let mut config = Config::wan(name);
        config.protocol.max_packet_bytes = 1024;
        config
    };
    for bytes in 930..990 {
        let distant = Distant::start(Over::Memory, 2, small_packets).await.reading();
        let round_trips = distant.call(Kind::Message, noise(1, bytes)).await;
        assert!(round_trips == 1 || bytes > 930, "{bytes} bytes");
        assert!(round_trips == 3 || bytes < 989, "{bytes} bytes");
        assert_eq!(distant.nodes[1].stats().await.unwrap().drops_total(), 0, "{bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_packets_cost_a_first_message_no_time() {
    let trio = Trio::start(|_| {}).await;
    trio.sender.recorder.holds_packets.store(true, Relaxed);
    let began = Instant::now();
    trio.send_marked().await.unwrap();
    assert_eq!(began.elapsed(), DELAY * 6);
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_fails_at_once_sends_no_copy() {
    let mut trio = Trio::start(|_| {}).await;
    *trio.sender.recorder.dials_fail_after.lock().unwrap() = Some(Duration::ZERO);
    for _ in 0..3 {
        trio.send_marked().await.unwrap_err();
    }
    sleep(SECOND).await;
    assert_eq!((trio.sender.copies().len(), trio.receiver.count_marked()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_refused_dial_waits_for_the_receipt_of_its_copy() {
    let mut trio = Trio::start(|_| {}).await;
    *trio.sender.recorder.dials_fail_after.lock().unwrap() = Some(DELAY / 10);
    trio.send_marked().await.unwrap();
    assert_eq!(trio.receiver.count_marked(), 1);

    // Only the message with the copy waits, and only for a probe timeout.
    sleep(SECOND).await;
    trio.sender.recorder.holds_packets.store(true, Relaxed);
    let time_of_failure = async || {
        let began = Instant::now();
        trio.send_marked().await.unwrap_err();
        began.elapsed()
    };
    let (first, second) = tokio::join!(biased; time_of_failure(), time_of_failure());
    assert_eq!(first, trio.sender.node.settings().await.unwrap().probe_timeout);
    assert!(second < DELAY, "{second:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_copy_and_dial_have_failed_gets_no_copy_until_a_dial_succeeds() {
    let mut trio = Trio::start(|_| {}).await;
    let dials_fail_after = &trio.sender.recorder.dials_fail_after;
    *dials_fail_after.lock().unwrap() = Some(DELAY);
    trio.receiver.recorder.holds_packets.store(true, Relaxed);
    trio.send_marked().await.unwrap_err();

    for _ in 0..3 {
        let began = Instant::now();
        trio.send_marked().await.unwrap_err();
        assert_eq!(began.elapsed(), DELAY);
    }
    assert_eq!(trio.receiver.count_marked(), 1);

    *dials_fail_after.lock().unwrap() = None;
    trio.receiver.recorder.holds_packets.store(false, Relaxed);
    trio.send_marked().await.unwrap();
    sleep(60 * SECOND).await;
    let began = Instant::now();
    trio.send_marked().await.unwrap();
    assert_eq!(began.elapsed(), DELAY * 2);
}
