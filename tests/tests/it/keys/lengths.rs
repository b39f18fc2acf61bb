//! An encrypting node doesn't compress application data, whose length would reveal its content.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::{Builder, Bytes, Config, Delegate, Encryption, WireFormat};
use memberlist_tests::cluster::quick;
use memberlist_tests::keys::keyring;
use memberlist_tests::transport::{Hooks, Tape, Traffic};
use memberlist_tests::wait::{agree, until, until_pinged, within};
use memberlist_tests::{Cluster, Setup};
use tokio::sync::mpsc;

/// Records each packet, and each direction of each stream.
#[derive(Default)]
struct Sent(Mutex<Vec<Tape>>);

impl Sent {
    /// Returns the length of the longest packet or stream since the last call.
    fn take_longest(&self) -> usize {
        let tapes = self.0.lock().unwrap();
        let lens = tapes.iter().map(|tape| std::mem::take(&mut *tape.lock().unwrap()).len());
        lens.max().unwrap_or(0)
    }
}

impl Hooks for Sent {
    fn tape(&self, _: Traffic) -> Option<Tape> {
        self.response_tape()
    }

    fn response_tape(&self) -> Option<Tape> {
        let tape = Tape::default();
        self.0.lock().unwrap().push(Arc::clone(&tape));
        Some(tape)
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Packet,
    Broadcast,
    AckPayload,
    ReliableMessage,
    ApplicationState,
    Request,
    Response,
    PushedState,
    PulledState,
}

const IN_BOTH_FORMATS: [Kind; 5] = [
    Kind::Packet,
    Kind::Broadcast,
    Kind::AckPayload,
    Kind::ReliableMessage,
    Kind::ApplicationState,
];
const ONLY_NATIVE: [Kind; 4] =
    [Kind::Request, Kind::Response, Kind::PushedState, Kind::PulledState];

impl Kind {
    fn payload(self) -> Bytes {
        let fits_a_packet =
            matches!(self, Self::Packet | Self::Broadcast | Self::AckPayload | Self::PushedState);
        vec![b'z'; if fits_a_packet { 900 } else { 20_000 }].into()
    }
}

/// Supplies the payload if `kind` comes from a delegate, and reports what arrives.
struct App {
    kind: Kind,
    has_state: bool,
    arrived: mpsc::UnboundedSender<Bytes>,
}

impl Delegate for App {
    fn ack_payload(&self) -> Bytes {
        if self.kind == Kind::AckPayload { self.kind.payload() } else { Bytes::new() }
    }

    fn local_state(&self, _: bool) -> Bytes {
        if self.has_state { self.kind.payload() } else { Bytes::new() }
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        let _ = self.arrived.send(state);
    }

    fn notify_message(&self, message: memberlist::UserMessage) {
        let _ = self.arrived.send(message.payload);
    }
}

/// Transfers a payload that compresses well, and returns whether it was compressed on the way.
async fn is_compressed(cluster: Cluster, kind: Kind, change: impl Fn(&mut Config)) -> bool {
    let sent = Arc::new(Sent::default());
    let payload = kind.payload();
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = quick(name);
        change(&mut config);
        let has_state = kind == Kind::ApplicationState && name == "a";
        let app = App { kind, has_state, arrived: arrived.clone() };
        let (builder, mut requests) = Builder::new(config).delegate(app).requests();
        let response = if kind == Kind::Response { payload.clone() } else { Bytes::new() };
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                request.respond(response.clone());
            }
        });
        nodes.push(cluster.start_with_hooks(builder, sent.clone()).await);
    }
    let [a, b, c] = &nodes[..] else { unreachable!() };
    b.join(a.addr()).await.unwrap();
    c.join(a.addr()).await.unwrap();
    agree(&[a, b, c]).await;
    if kind != Kind::ApplicationState {
        sent.take_longest();
    }

    let timeout = Duration::from_secs(60);
    match kind {
        Kind::Packet => a.send("b", payload.clone()).await.unwrap(),
        Kind::Broadcast => a.broadcast(payload.clone()).await.unwrap(),
        Kind::ReliableMessage => a.send_reliable("b", payload.clone()).await.unwrap(),
        Kind::AckPayload => drop(until_pinged(a, "b").await),
        Kind::ApplicationState => {}
        Kind::Request => drop(a.request("b", payload.clone(), timeout).await.unwrap()),
        Kind::Response => assert_eq!(a.request("b", "", timeout).await.unwrap(), payload),
        Kind::PushedState | Kind::PulledState => {
            a.set_state("key", payload.clone()).await.unwrap();
            until("b has the state", || b.member_state("a").contains_key("key")).await;
        }
    }
    if IN_BOTH_FORMATS.contains(&kind) && kind != Kind::AckPayload {
        within("the payload arrives", async { while arrivals.recv().await.unwrap() != payload {} })
            .await;
    }
    sent.take_longest() < payload.len()
}

fn with_key(config: &mut Config) {
    config.encryption = Some(Encryption::new(keyring(&[1])));
}

fn all_kinds() -> impl Iterator<Item = (WireFormat, Kind)> {
    let native = IN_BOTH_FORMATS.into_iter().chain(ONLY_NATIVE).map(|it| (WireFormat::Native, it));
    native.chain(IN_BOTH_FORMATS.map(|kind| (WireFormat::Hashicorp, kind)))
}

#[tokio::test(start_paused = true)]
async fn with_keys_application_data_is_compressed_only_on_request() {
    for (format, kind) in all_kinds() {
        for is_wanted in [false, true] {
            let change = |config: &mut Config| {
                with_key(config);
                config.protocol.wire_format = format;
                config.protocol.compress_application_data = is_wanted;
            };
            let found = is_compressed(Cluster::in_memory(1), kind, change).await;
            assert_eq!(found, is_wanted, "{format:?}, {kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_encryption_everything_is_compressed() {
    for (format, kind) in all_kinds() {
        let change = |config: &mut Config| config.protocol.wire_format = format;
        assert!(is_compressed(Cluster::in_memory(1), kind, change).await, "{format:?}, {kind:?}");
    }
}

/// A member built without the `compression` feature would drop compressed data.
#[tokio::test(start_paused = true)]
async fn with_compression_off_no_application_data_is_compressed() {
    for (format, kind) in all_kinds() {
        let change = |config: &mut Config| {
            config.protocol.wire_format = format;
            config.protocol.compression = false;
        };
        assert!(!is_compressed(Cluster::in_memory(1), kind, change).await, "{format:?}, {kind:?}");
    }
}

#[tokio::test]
async fn a_transport_that_encrypts_counts_like_keys() {
    for setup in [Setup::TcpWithTls, Setup::Quic] {
        for kind in [Kind::Broadcast, Kind::ReliableMessage] {
            assert!(!is_compressed(Cluster::new(setup), kind, |_| {}).await, "{setup:?}, {kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_lists_and_updates_stay_compressed() {
    const META_BYTES: usize = 500;
    for format in [WireFormat::Native, WireFormat::Hashicorp] {
        let cluster = Cluster::in_memory(1);
        let sent = Arc::new(Sent::default());
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            let mut config = quick(name).with_meta(vec![b'z'; META_BYTES]);
            with_key(&mut config);
            config.protocol.wire_format = format;
            let node = cluster.start_with_hooks(Builder::new(config), sent.clone()).await;
            nodes.push(node);
        }
        memberlist_tests::cluster::join_all(&nodes).await;
        for round in 0..20 {
            nodes[0].update_meta(vec![round; META_BYTES]).await.unwrap();
        }

        let longest = sent.take_longest();
        assert!(longest < META_BYTES, "{format:?}: {longest}");
    }
}
