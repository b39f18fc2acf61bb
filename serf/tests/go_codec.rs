//! Compares the messages with those of Go Serf, through the program in `tests/serf-codec`.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use bytes::Bytes;
use memberlist_serf::wire::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const MESSAGES: usize = 100_000;

/// The Go program. Each message on its pipes follows its length.
struct GoSerf {
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
}

impl GoSerf {
    fn start(flags: &[&str]) -> Self {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/serf-codec");
        // Each test builds its own file. Go cannot replace a program that another test runs.
        let program = Path::new(env!("CARGO_TARGET_TMPDIR"))
            .join(format!("serf-codec{}", flags.first().unwrap_or(&"")));
        let built = Command::new("go")
            .args(["build", "-buildvcs=false", "-o"])
            .args([&program, Path::new(".")])
            .current_dir(dir)
            .status()
            .expect("`go` cannot be run; install Go");
        assert!(built.success(), "`go build` failed in tests/serf-codec");
        let mut child = Command::new(program)
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let input = child.stdin.take().unwrap();
        let output = child.stdout.take().unwrap();
        Self { child, input, output }
    }

    fn send(&mut self, message: &[u8]) {
        let len = u32::try_from(message.len()).unwrap();
        self.input.write_all(&[&len.to_be_bytes(), message].concat()).unwrap();
    }

    fn receive(&mut self) -> Vec<u8> {
        let mut len = [0; 4];
        self.output.read_exact(&mut len).expect("the Go program has stopped; see its error");
        let mut message = vec![0; u32::from_be_bytes(len) as usize];
        self.output.read_exact(&mut message).unwrap();
        message
    }

    fn finish(mut self) {
        drop(self.input);
        assert!(self.child.wait().unwrap().success(), "the Go program has failed; see its error");
    }
}

trait Random {
    fn random(rng: &mut StdRng) -> Self;
}

macro_rules! random_numbers {
    ($($type:ty)*) => {$(
        impl Random for $type {
            /// All lengths are equally likely.
            fn random(rng: &mut StdRng) -> Self {
                rng.random::<$type>() >> rng.random_range(0..<$type>::BITS)
            }
        }
    )*};
}

random_numbers!(u8 u16 u32 u64 i64);

impl Random for bool {
    fn random(rng: &mut StdRng) -> Self {
        rng.random()
    }
}

/// Returns the length of a string or payload. MessagePack has other forms from 32, 256 and
/// 65,536 bytes.
fn random_len(rng: &mut StdRng) -> usize {
    match rng.random_range(0..1000) {
        0 => rng.random_range(65_500..65_600),
        1..50 => rng.random_range(200..300),
        50..300 => rng.random_range(20..40),
        _ => rng.random_range(0..10),
    }
}

impl Random for Bytes {
    fn random(rng: &mut StdRng) -> Self {
        (0..random_len(rng)).map(|_| rng.random::<u8>()).collect()
    }
}

impl Random for String {
    fn random(rng: &mut StdRng) -> Self {
        let len = random_len(rng);
        let mut text = Self::new();
        while text.len() < len {
            text.push(if rng.random() { rng.random() } else { rng.random_range(' '..='~') });
        }
        text
    }
}

/// Returns the length of a list or map. MessagePack has another form from 16 entries.
fn random_count(rng: &mut StdRng) -> usize {
    if rng.random_ratio(1, 20) { rng.random_range(10..20) } else { rng.random_range(0..4) }
}

impl<T: Random> Random for Vec<T> {
    fn random(rng: &mut StdRng) -> Self {
        (0..random_count(rng)).map(|_| T::random(rng)).collect()
    }
}

impl<T: Random> Random for BTreeMap<String, T> {
    fn random(rng: &mut StdRng) -> Self {
        (0..random_count(rng)).map(|_| (String::random(rng), T::random(rng))).collect()
    }
}

macro_rules! random_structs {
    ($( $name:ident { $($field:ident)* } )*) => {$(
        impl Random for $name {
            fn random(rng: &mut StdRng) -> Self {
                Self { $( $field: Random::random(rng), )* }
            }
        }
    )*};
}

random_structs! {
    Leave { time node prune }
    Join { time node }
    PushPull { event_time events time left query_time status_times }
    EventsAt { events time }
    PastEvent { name payload }
    UserEvent { coalesce time name payload }
    Query { addr filters flags id time name payload port relay_factor source timeout }
    QueryResponse { flags from id time payload }
    ConflictResponse {
        addr delegate_current delegate_max delegate_min name port
        protocol_current protocol_max protocol_min status tags
    }
    KeyRequest { key }
    KeyResponse { keys message primary is_done }
    RelayHeader { addr name }
    UdpAddr { ip port zone }
}

fn random_message(kind: usize, rng: &mut StdRng) -> Message {
    match kind {
        0 => Message::Leave(Random::random(rng)),
        1 => Message::Join(Random::random(rng)),
        2 => Message::PushPull(Random::random(rng)),
        3 => Message::UserEvent(Random::random(rng)),
        4 => Message::Query(Random::random(rng)),
        5 => Message::QueryResponse(Random::random(rng)),
        6 => Message::ConflictResponse(Random::random(rng)),
        7 => Message::KeyRequest(Random::random(rng)),
        8 => Message::KeyResponse(Random::random(rng)),
        _ => {
            // The relayed message has no map, whose order Go would change.
            let relayed = random_message([0, 1, 3, 4, 5, 7, 8][rng.random_range(0..7)], rng);
            Message::Relay(Random::random(rng), relayed.encode())
        }
    }
}

/// Go writes the entries of maps in random order.
fn has_order(message: &Message) -> bool {
    match message {
        Message::PushPull(state) => state.status_times.len() < 2,
        Message::ConflictResponse(member) => member.tags.len() < 2,
        _ => true,
    }
}

#[test]
#[ignore = "needs Go"]
fn go_writes_the_same_bytes() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut go = GoSerf::start(&[]);
    for number in 0..MESSAGES {
        let message = random_message(number % 10, &mut rng);
        let sent = message.encode();
        go.send(&sent);
        let received = go.receive();
        assert_eq!(received.len(), sent.len(), "message {number}: {message:?}");
        assert!(!has_order(&message) || received == sent, "message {number}: {message:?}");
        assert!(Message::decode(&received) == Ok(message), "message {number}: {received:x?}");
    }
    go.finish();
}

#[test]
#[ignore = "needs Go"]
fn go_reads_its_own_messages_back() {
    let mut go = GoSerf::start(&["-generate", &MESSAGES.to_string()]);
    for number in 0..MESSAGES {
        let received = go.receive();
        let message = Message::decode(&received)
            .unwrap_or_else(|error| panic!("message {number}: {error}: {received:x?}"));
        go.send(&message.encode());
    }
    // The program compares each answer with its own message.
    go.finish();
}
