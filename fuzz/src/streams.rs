//! Streams in either wire format.

use std::time::Duration;

use memberlist_protocol::Peer;
use memberlist_protocol::message::{Ack, Ping, PingSource};
use memberlist_protocol::wire::stream::{
    Busy, FrameNumber, MessageFrames, MessageReader, PushPullStart, RemoteState, StreamItem,
    StreamLimits, preamble,
};
use memberlist_protocol::wire::{Dialect, StreamError, WireFormat};

use crate::{SEED_PIECES, prefixed, samples, split_pieces};

const DEFAULT_PORT: u16 = 7946;
/// The length in bytes to which the encoder truncates the text of an error.
const MAX_ERROR_BYTES: usize = 1024;
const AT_ONCE: &[usize] = &[usize::MAX];

/// The messages of a stream, and how the stream has ended.
type Received = (Vec<StreamItem>, Result<(), StreamError>);

/// Checks that the result does not depend on the pieces of a stream, and that its messages survive
/// a round trip.
///
/// The input starts with the [lengths of the pieces](split_pieces).
pub fn check(format: WireFormat, input: &[u8]) -> bool {
    let Some((pieces, stream)) = split_pieces(input) else { return false };
    let _ = check_pieces(format, tight_limits(), stream, &pieces);
    let (items, end) = check_pieces(format, wide_limits(), stream, &pieces);
    let is_accepted = end.is_ok() && !items.is_empty();
    for item in items {
        check_item(format, item, pieces[0] % 2 == 0);
    }
    is_accepted
}

/// Returns limits that short inputs exceed.
fn tight_limits() -> StreamLimits {
    let mut limits = StreamLimits::default();
    limits.max_frame_bytes = 100;
    limits.max_message_bytes = 150;
    limits.max_user_bytes = 20;
    limits.max_nodes = 2;
    limits.max_meta_bytes = 4;
    limits
}

/// Returns limits above the 64 KiB at which decompression needs a permission. The defaults would
/// slow the fuzzer down.
fn wide_limits() -> StreamLimits {
    let mut limits = StreamLimits::default();
    limits.max_message_bytes = 100 * 1024;
    limits
}

fn check_pieces(
    format: WireFormat,
    limits: StreamLimits,
    stream: &[u8],
    pieces: &[usize],
) -> Received {
    let reader = || MessageReader::new(format, limits, DEFAULT_PORT);
    let at_once = receive(reader(), stream, AT_ONCE);
    assert_eq!(receive(reader().asking_before_inflating(), stream, pieces), at_once);
    at_once
}

fn receive(mut reader: MessageReader, mut stream: &[u8], pieces: &[usize]) -> Received {
    let mut items = Vec::new();
    let mut lengths = pieces.iter().cycle();
    while let Some(&len) = lengths.next().filter(|_| !stream.is_empty()) {
        let (piece, rest) = stream.split_at(len.min(stream.len()));
        stream = rest;
        reader.push(piece);
        loop {
            match reader.next_item() {
                Ok(Some(item)) => items.push(item),
                Ok(None) if reader.grant_inflating() => {}
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(reader.next_item(), Err(error), "an error is final");
                    return (items, Err(error));
                }
            }
        }
    }
    (items, reader.finish())
}

fn check_item(format: WireFormat, mut item: StreamItem, compress: bool) {
    let dialect = format.for_unknown_peers();
    if let StreamItem::PushPull(state) = &mut item {
        // The encoder writes only valid records. In the native format, it always names the sender.
        state.skipped = 0;
        state.refused.clear();
        if dialect == Dialect::Native {
            state.from.get_or_insert_with(|| samples::id("a"));
        }
    }
    let Some(frames) = frames(dialect, &item) else { return };
    let stream = write(dialect, frames.compressed(compress));
    let reader = MessageReader::new(format, StreamLimits::default(), DEFAULT_PORT);
    assert_eq!(receive(reader, &stream, AT_ONCE), (vec![item], Ok(())));
}

/// Returns `None` if no encoder writes this message unchanged.
fn frames(dialect: Dialect, item: &StreamItem) -> Option<MessageFrames> {
    Some(match item {
        StreamItem::Ping { sequence, node, source } => {
            let node = node.as_ref().map_or("", |node| node.as_str());
            let source =
                source.as_ref().map(|(name, addr)| PingSource { node: name.as_str(), addr: *addr });
            MessageFrames::ping(dialect, &Ping { sequence: *sequence, node, source, native: true })
        }
        StreamItem::Ack { sequence, payload } => {
            MessageFrames::ack(dialect, &Ack { sequence: *sequence, payload, native: true })
        }
        StreamItem::PushPull(state) => push_pull(dialect, state),
        StreamItem::User(bytes) => MessageFrames::user(dialect, bytes.clone()),
        StreamItem::Request { topic, body } => MessageFrames::request(*topic, body.clone()),
        StreamItem::Response { status, body } => MessageFrames::response(*status, body.clone()),
        StreamItem::Error(text) => {
            assert!(!text.contains(char::is_control), "{text:?} is not safe for a terminal");
            // The replacement of an invalid byte has three bytes, so a received text can exceed the
            // limit.
            (text.len() <= MAX_ERROR_BYTES).then(|| MessageFrames::error(dialect, text))?
        }
        StreamItem::Busy(busy) => MessageFrames::busy(busy),
        _ => return None,
    })
}

fn push_pull(dialect: Dialect, state: &RemoteState) -> MessageFrames {
    let from = state.from.clone().unwrap_or_else(|| samples::id("a"));
    let start = PushPullStart { from, to: state.to.clone(), join: state.join };
    let records = samples::snapshot(&state.nodes).into();
    MessageFrames::push_pull(dialect, start, records, state.user_state.clone())
}

fn write(dialect: Dialect, mut frames: MessageFrames) -> Vec<u8> {
    let mut stream = Vec::new();
    let mut number = FrameNumber::default();
    preamble(dialect, &mut stream);
    while frames.next_record(&mut number, &mut stream) {}
    stream
}

/// Returns a stream for each kind of message, with and without compression.
pub fn seeds(dialect: Dialect) -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for compress in [false, true] {
        let messages = sample_frames(dialect).into_iter();
        seeds.extend(messages.map(|frames| write(dialect, frames.compressed(compress))));
    }
    // This message has two frames in the native format. In Go's format, its decompression needs a
    // permission.
    let large = MessageFrames::user(dialect, vec![0; 66_000].into());
    seeds.push(write(dialect, large.compressed(true)));
    prefixed(&SEED_PIECES, seeds)
}

fn sample_frames(dialect: Dialect) -> Vec<MessageFrames> {
    let start = PushPullStart { from: samples::id("a"), to: Some(samples::id("b")), join: true };
    let mut frames = vec![
        MessageFrames::ping(dialect, &samples::PING),
        MessageFrames::ack(dialect, &samples::ACK),
        MessageFrames::user(dialect, samples::COMPRESSIBLE.into()),
        MessageFrames::error(dialect, "rejected"),
        MessageFrames::push_pull(dialect, start, samples::records().into(), "state".into()),
    ];
    if dialect == Dialect::Native {
        let others = vec![Peer::named(samples::V4, samples::id("c"))];
        frames.push(MessageFrames::busy(&Busy { retry_after: Duration::from_secs(1), others }));
        frames.push(MessageFrames::request(1, "request".into()));
        frames.push(MessageFrames::response(0, "response".into()));
    }
    frames
}
