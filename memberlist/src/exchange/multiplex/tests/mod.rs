//! Tests of the entries, their order, and clients that are slow.
//! `tests/tests/it/applications/request_load.rs` tests whole nodes.

mod retries;

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use memberlist_protocol::wire::stream::{MessageFrames, StreamItem};
use memberlist_protocol::wire::{Dialect, topics};
use memberlist_protocol::{Capability, Extensions, Node, Peer, Versions};
use memberlist_transport::Transport;
use memberlist_transport::memory::MemoryNetwork;
use tokio::io::duplex;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::client::{ClientStream, Role};
use super::early::Dialler;
use super::entry::{Entry, Head, Opening, PIECE_BYTES, Pieces, Start};
use super::outbox::Outbox;
use super::quotas::Quotas;
use super::served::{MAX_UNWRITTEN_SIGNALS, ServedCalls, Tasks};
use super::server::CallServer;
use crate::command::Commands;
use crate::exchange::Shared;
use crate::exchange::call::ACCEPTED;
use crate::exchange::reliable::inbox::{Inbox, Messages};
use crate::exchange::reliable::{MessageId, NO_ROOM};
use crate::exchange::request::{Handler, IncomingRequests};
use crate::stream::channel::Channel;
use crate::stream::channel::duplex::{BatchReader, BatchWriter, MAX_BATCH_BYTES};

const MAX_SIZE: usize = 1 << 20;
/// The bytes that each direction of a scripted stream buffers.
const STREAM_BYTES: usize = 1024;

fn entries(batch: Vec<u8>) -> Vec<Entry> {
    let mut batch = Bytes::from(batch);
    let next = || (!batch.is_empty()).then(|| Entry::read(&mut batch, MAX_SIZE).unwrap());
    std::iter::from_fn(next).collect()
}

#[test]
fn entries_have_the_documented_bytes_and_truncated_ones_are_errors() {
    let cases: [(Entry, &[u8]); 8] = [
        (
            Entry::Start(Start::new(
                7,
                Head::Message(MessageId::from_bytes(*b"0123456789abcdef")),
                &"hi".into(),
            )),
            b"\x06\x07\0\0\x000123456789abcdef\x02\0\0\0hi",
        ),
        (Entry::Start(Start::new(7, Head::Pull, &"hi".into())), b"\x08\x07\0\0\0\x02\0\0\0hi"),
        (Entry::Receipt(7, 4), b"\x07\x07\0\0\0\x04"),
        (
            Entry::Start(Start::new(7, Head::Value(258), &"hi".into())),
            b"\x01\x07\0\0\0\x02\x01\0\0\x02\0\0\0hi",
        ),
        (Entry::Piece(7, "hi".into()), b"\x02\x07\0\0\0\x02\0\0\0hi"),
        (Entry::GoOn(7), b"\x03\x07\0\0\0"),
        (Entry::Done(7), b"\x04\x07\0\0\0"),
        (Entry::End(7), b"\x05\x07\0\0\0"),
    ];
    for (entry, bytes) in cases {
        let mut written = Vec::new();
        entry.write(&mut written);
        assert_eq!(written, bytes);
        assert_eq!(entries(written), [entry]);
        for len in 0..bytes.len() {
            assert!(Entry::read(&mut Bytes::from_static(&bytes[..len]), MAX_SIZE).is_err());
        }
    }
}

#[test]
fn an_opening_after_an_early_copy_has_the_documented_bytes() {
    let body = b"\x02\x01a\x02bc\x0d\x0eAAAAABBBBB\0\0\0\x07";
    let opening = Opening::decode(body).unwrap();
    assert!(opening.has_copy && !opening.is_extra && opening.stamp.is_some());
    assert_eq!(&opening.encode()[..], body);
}

#[test]
fn an_opening_has_the_documented_bytes() {
    let opening = Opening {
        is_extra: true,
        from: "a".parse().unwrap(),
        to: "bc".parse().unwrap(),
        has_copy: false,
        stamp: None,
    };
    let body = opening.encode();
    assert_eq!(&body[..], b"\x01\x01a\x02bc");
    assert_eq!(Opening::decode(&body).unwrap(), opening);
    assert!((0..body.len()).all(|len| Opening::decode(&body[..len]).is_err()));
}

#[test]
fn sizes_above_the_limit_and_pieces_of_a_wrong_length_are_errors() {
    let mut batch = Vec::new();
    Entry::Start(Start { id: 0, head: Head::Value(0), size: MAX_SIZE + 1, payload: None })
        .write(&mut batch);
    assert!(Entry::read(&mut batch.into(), MAX_SIZE).is_err());
    assert!(Pieces::new(PIECE_BYTES + 1).add(b"short").is_err());
    assert!(Pieces::new(1).add(b"long").is_err());
}

#[test]
fn small_payloads_and_a_large_one_share_each_batch() {
    let mut outbox = Outbox::default();
    outbox.send_in_pieces(0, vec![7; MAX_SIZE].into());
    for id in 1..=4 {
        outbox.start(Start::new(id, Head::Value(0), &vec![7; PIECE_BYTES - 20].into()));
    }
    let mut complete = Vec::new();
    let mut batch = Vec::new();
    outbox.fill_batch(Waker::noop(), &mut batch, |id| complete.push(id));
    assert!(batch.len() <= MAX_BATCH_BYTES);
    assert_eq!(complete, [1, 2]);
    assert!(matches!(entries(batch)[..], [Entry::Start(_), Entry::Start(_), Entry::Piece(0, _)]));
}

#[tokio::test(start_paused = true)]
async fn without_keys_an_opening_does_not_wait_for_the_driver() {
    let (to_driver, commands) = mpsc::channel(1);
    let shared = Shared { commands: Commands(to_driver.downgrade()), ..Shared::testing("a", ()) };
    let network = MemoryNetwork::new(1);
    let [own, other] = [1, 2].map(|host| network.bind(([10, 0, 0, host], 7946).into()).unwrap());

    let addr = other.advertise_addr();
    let mut member = Node::new("b".parse().unwrap(), addr, Bytes::new(), Versions::default());
    member.extensions = Extensions::from_bytes(&[1, 2, 0x7f, 3]).unwrap();
    assert!(member.supports(Capability::TakesEarlyCopies));
    let stream =
        ClientStream::new(member.into(), Role::Main, own.advertise_addr(), &shared.context);

    assert_eq!(Dialler::new(&own, &shared, &stream).stamp().now_or_never(), Some(None));
    assert!(commands.is_empty());
}

/// A client that writes chosen entries to a server, and normally ignores the server's entries.
struct ScriptedClient {
    server: Arc<Shared>,
    requests: IncomingRequests,
    messages: Messages,
    reader: BatchReader,
    writer: BatchWriter,
}

impl ScriptedClient {
    async fn connect() -> Self {
        Self::connect_as(None).await
    }

    /// The client always claims the name "a", whichever name the transport has verified.
    async fn connect_as(verified: Option<&str>) -> Self {
        let name = verified.map(|name| name.parse().unwrap());
        let (handler, requests) = Handler::new();
        let server = Arc::new(Shared { handler, ..Shared::testing("b", ()) });
        let (inbox, messages) = Inbox::new(1 << 20);
        let (near, far) = duplex(STREAM_BYTES);
        let limits = CallServer::new(Arc::clone(&server), inbox, 4);
        let mut accepted = Channel::accepted(Box::new(far), server.context.clone());
        tokio::spawn(async move {
            let Ok(StreamItem::Request { body, .. }) = accepted.receive().await else {
                panic!("the stream does not begin with a request");
            };
            let peer = Peer { addr: ([10, 0, 0, 1], 7946).into(), name };
            limits.admit(&body, &peer).ok().unwrap().serve(accepted).await;
        });
        let to = server.context.own.clone();
        let opening = Opening {
            is_extra: false,
            from: "a".parse().unwrap(),
            to,
            has_copy: false,
            stamp: None,
        };
        let mut channel =
            Channel::dialled(Box::new(near), server.context.clone(), Dialect::Native, None);
        channel.call(MessageFrames::request(topics::MULTIPLEX, opening.encode())).await.unwrap();
        let (reader, writer) = channel.split();
        Self { server, requests, messages, reader, writer }
    }

    /// Sends a batch, and waits for a third of the stream timeout. Returns whether the stream was
    /// open.
    async fn send(&mut self, entries: &[Entry]) -> bool {
        let mut batch = Vec::new();
        for entry in entries {
            entry.write(&mut batch);
        }
        let is_open = self.writer.send([batch.into()]).await.is_ok();
        sleep(self.server.context.timeout / 3).await;
        is_open
    }

    fn free_bytes(&self) -> usize {
        self.server.context.application_memory.available() * 1024
    }
}

fn large_start(id: u32, pieces: usize) -> Entry {
    Entry::Start(Start {
        id,
        head: Head::Value(u32::MAX),
        size: pieces * PIECE_BYTES,
        payload: None,
    })
}

fn piece(id: u32) -> Entry {
    Entry::Piece(id, vec![7; PIECE_BYTES].into())
}

#[tokio::test(start_paused = true)]
async fn a_client_that_withholds_a_payload_loses_its_memory() {
    // A keepalive, and a piece for no request.
    for filler in [vec![], vec![piece(9)]] {
        let mut client = ScriptedClient::connect().await;
        let all = client.free_bytes();
        client.send(&[large_start(0, 4)]).await;
        client.send(&[piece(0)]).await;
        client.send(&filler).await;
        assert_eq!(client.free_bytes(), all - 4 * PIECE_BYTES);
        for _ in 0..3 {
            client.send(&filler).await;
        }
        assert_eq!(client.free_bytes(), all);
        assert!(!client.send(&[]).await);
    }
}

/// The second payload waits behind the first one for longer than the stream timeout.
#[tokio::test(start_paused = true)]
async fn a_slow_client_keeps_its_stream_while_pieces_arrive() {
    let mut client = ScriptedClient::connect().await;
    // The second round shows that the time without an incomplete payload does not count.
    for ids in [[0, 1], [2, 3]] {
        client.send(&ids.map(|id| large_start(id, 4))).await;
        for id in ids {
            for _ in 0..4 {
                assert!(client.send(&[]).await);
                assert!(client.send(&[piece(id)]).await);
            }
            assert_eq!(client.requests.next().await.unwrap().payload.len(), 4 * PIECE_BYTES);
        }
        for _ in 0..6 {
            assert!(client.send(&[]).await);
        }
    }
}

fn message(id: u32, number: u32, payload: &Bytes) -> Entry {
    let message_id = MessageId::from_bytes(u128::from(number).to_le_bytes());
    Entry::Start(Start::new(id, Head::Message(message_id), payload))
}

#[tokio::test(start_paused = true)]
async fn a_repeated_message_is_delivered_once_and_its_payload_is_not_fetched() {
    let mut client = ScriptedClient::connect().await;
    let all = client.free_bytes();
    let payload = Bytes::from(vec![7; 2 * PIECE_BYTES]);
    client.send(&[message(0, 1, &payload)]).await;
    client.send(&[piece(0), piece(0)]).await;
    // The first 64 KiB of a queued message do not count.
    assert_eq!(client.free_bytes(), all - PIECE_BYTES);
    assert_eq!(client.messages.next().await.unwrap().payload, payload);

    client.send(&[message(1, 1, &payload)]).await;
    assert_eq!(client.free_bytes(), all);
    assert!(client.messages.0.is_empty());
    assert_eq!(client.server.context.drops.snapshot().repeated, 1);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_receipts_can_send_no_further_messages() {
    const BATCH: u32 = 2000;
    let mut client = ScriptedClient::connect().await;
    for first in (0..20).map(|batch| batch * BATCH) {
        let entries: Vec<_> =
            (first..first + BATCH).map(|id| message(id, id, &Bytes::new())).collect();
        client.send(&entries).await;
    }
    let delivered = client.messages.0.len();
    assert!(
        (MAX_UNWRITTEN_SIGNALS..MAX_UNWRITTEN_SIGNALS + 6000).contains(&delivered),
        "{delivered}"
    );
}

fn request(id: u32, timeout_ms: u32) -> Entry {
    Entry::Start(Start::new(id, Head::Value(timeout_ms), &"hi".into()))
}

#[tokio::test(start_paused = true)]
async fn a_verified_name_takes_precedence_over_a_claimed_one() {
    for (verified, origin) in [(None, "a"), (Some("c"), "c")] {
        let mut client = ScriptedClient::connect_as(verified).await;
        client.send(&[message(0, 1, &"hi".into()), request(1, u32::MAX)]).await;
        assert_eq!(client.messages.next().await.unwrap().origin.unwrap().as_str(), origin);
        assert_eq!(client.requests.next().await.unwrap().origin.as_str(), origin);
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_call_closes_its_stream() {
    let max_pieces = (20 << 20) / PIECE_BYTES;
    for (case, entries, is_valid) in [
        ("the largest payload", vec![large_start(0, max_pieces)], true),
        ("a larger payload", vec![large_start(0, max_pieces + 1)], false),
        ("ascending numbers", vec![request(1, 500), request(3, 500)], true),
        ("a repeated number", vec![request(1, 500), request(1, 500)], false),
        ("a number without a successor", vec![request(u32::MAX, 500)], false),
    ] {
        let mut client = ScriptedClient::connect().await;
        client.send(&entries).await;
        assert_eq!(client.send(&[]).await, is_valid, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_expires_even_if_its_client_never_withdraws_it() {
    let mut client = ScriptedClient::connect().await;
    client.send(&[request(0, 500)]).await;
    let request = client.requests.next().await.unwrap();
    assert!(request.is_awaited());

    sleep(Duration::from_millis(500)).await;
    assert!(!request.is_awaited());
    assert!(client.send(&[]).await);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_silent_for_thirty_seconds_loses_its_stream() {
    let mut client = ScriptedClient::connect().await;
    client.send(&[request(0, u32::MAX)]).await;
    let request = client.requests.next().await.unwrap();
    sleep(Duration::from_secs(25)).await;
    assert!(request.is_awaited());

    sleep(Duration::from_secs(6)).await;
    assert!(!request.is_awaited());
    assert!(!client.send(&[]).await);
}

#[tokio::test(start_paused = true)]
async fn keepalives_leave_time_for_an_outage_of_a_third_of_the_timeout() {
    let mut client = ScriptedClient::connect().await;
    let max_gap = client.server.context.timeout * 2 / 3;
    for _ in 0..3 {
        assert_eq!(client.reader.receive(max_gap).await.unwrap(), "");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_may_have_one_waiting_message_when_the_quota_is_used_up() {
    let shared = Arc::new(Shared::testing("b", ()));
    let quotas = Arc::new(Quotas::new(&shared.context));
    quotas.messages.open_calls.forget_permits(usize::MAX);
    let (inbox, _unread) = Inbox::new(1);
    let peer = Peer { addr: ([10, 0, 0, 1], 7946).into(), name: None };
    let origin = "a".parse().unwrap();
    let calls =
        Arc::new(ServedCalls::new(shared, inbox, quotas, peer, origin, Arc::default(), false));

    // The first message fills the queue, and the second one waits.
    let mut batch = Vec::new();
    for id in 0..3 {
        message(id, id, &Bytes::new()).write(&mut batch);
    }
    calls.handle_batch(batch.into(), &mut Tasks::default()).unwrap();
    let mut batch = Vec::new();
    calls.fill_batch(Waker::noop(), &mut batch);
    let receipts = entries(batch);
    assert_eq!(receipts, [Entry::Receipt(0, ACCEPTED), Entry::Receipt(2, NO_ROOM)]);
}

#[tokio::test(start_paused = true)]
async fn the_origin_of_a_message_is_the_verified_name() {
    let mut client = ScriptedClient::connect_as(Some("c")).await;
    client.send(&[message(0, 1, &Bytes::new())]).await;
    assert_eq!(client.messages.next().await.unwrap().origin.unwrap(), "c");
}

#[tokio::test(start_paused = true)]
async fn an_opening_for_another_node_is_rejected() {
    let server = Arc::new(Shared::testing("b", ()));
    let calls = CallServer::new(Arc::clone(&server), Inbox::new(1).0, 4);
    let peer = Peer { addr: ([10, 0, 0, 1], 7946).into(), name: None };
    let admits = |to: &str| {
        let [from, to] = ["a", to].map(|name| name.parse().unwrap());
        let opening = Opening { is_extra: false, from, to, has_copy: false, stamp: None };
        calls.admit(&opening.encode(), &peer).is_ok()
    };
    assert!(admits("b") && !admits("c"));
}

#[tokio::test(start_paused = true)]
async fn an_open_stream_accepts_no_message_after_the_shutdown() {
    let mut client = ScriptedClient::connect().await;
    client.send(&[message(0, 1, &"before".into())]).await;
    client.server.reliable.close();
    client.send(&[message(1, 2, &"after".into())]).await;
    assert_eq!(client.messages.0.len(), 1);
}
