//! Compression of packets and of stream frames.

use proptest::collection::vec;
use proptest::prelude::*;

use super::samples::{Sample, sample};
use crate::message::Message;
use crate::node::{Node, NodeId, NodeState};
use crate::stats::DropReason;
use crate::wire::compress::Compressor;
use crate::wire::stream::{
    Assembler, FrameNumber, MessageFrames, PushPullStart, SnapshotRecord, StreamItem, StreamLimits,
};
use crate::wire::{
    Compression, CompressionError, Dialect, PacketError, PacketWriter, Room, StreamError, inflate,
    read_packet, topics,
};

const FORMAT: Dialect = Dialect::Native;
const ROOM: Room = Room { head: 13, tail: 16, max_packet_bytes: 65_507 };

/// Returns a packet with these messages, compressed if that is shorter.
fn compressed(checksum: bool, messages: &[Message<'_>]) -> Vec<u8> {
    let mut buf = Vec::new();
    let mut writer = PacketWriter::new(&mut buf, FORMAT, checksum, ROOM);
    assert!(messages.iter().all(|message| writer.push(message)));
    let len = writer.finish_compressed();
    assert_eq!(buf[..ROOM.head], [0; 13]);
    let packet = buf.split_off(ROOM.head);
    assert_eq!(packet.len(), len);
    packet
}

fn inflated(packet: &[u8]) -> Result<Vec<u8>, PacketError> {
    inflate(packet, &mut b"old".to_vec()).map(<[u8]>::to_vec)
}

#[test]
fn a_packet_is_compressed_if_that_makes_it_shorter() {
    let text = b"all work and no play ".repeat(100);
    let messages = [Message::User(&text), Message::User(b"x")];
    for checksum in [true, false] {
        let packet = compressed(checksum, &messages);
        assert!(packet.len() < 200, "{}", packet.len());
        let plain = inflated(&packet).unwrap();
        let read: Result<Vec<_>, _> = read_packet(&plain).unwrap().collect();
        assert_eq!(read.unwrap(), messages);
        // A reader without decompression returns an error.
        assert_eq!(read_packet(&packet).unwrap_err().reason(), DropReason::WrongVersion);
    }
    let small = compressed(true, &messages[1..]);
    assert_eq!(inflated(&small).unwrap(), small);
}

#[test]
fn damage_is_noticed_before_anything_is_decompressed() {
    let text = b"all work and no play ".repeat(100);
    let good = compressed(true, &[Message::User(&text)]);
    for at in 0..good.len() {
        let mut damaged = good.clone();
        damaged[at] ^= 0x10;
        assert!(inflated(&damaged).is_err(), "byte {at}");
    }
}

#[test]
fn a_packet_inflates_to_no_more_than_the_largest_datagram() {
    let bomb = |len: usize| {
        let mut buf = vec![0x4D, 1, 2];
        buf.extend(std::iter::repeat_n(0, len));
        assert!(Compressor::default().compress(&mut buf, 3));
        buf
    };
    assert!(inflated(&bomb(65_507)).is_ok());
    let error = inflated(&bomb(65_508)).unwrap_err();
    let too_large = CompressionError::TooLarge { declared: 65_508, limit: 65_507 };
    assert_eq!(
        (error, error.reason()),
        (PacketError::Compression(too_large), DropReason::Compression)
    );
}

/// Returns the frames of a message, and what a peer reads from them.
fn through_frames(
    message: MessageFrames,
    limits: StreamLimits,
) -> (usize, Result<Option<StreamItem>, StreamError>) {
    let (mut message, mut number) = (message, FrameNumber::default());
    let mut assembler = Assembler::new(limits);
    let (mut bytes, mut came) = (0, Ok(None));
    let mut payload = Vec::new();
    while message.next_payload(&mut number, &mut payload) {
        bytes += payload.len();
        came = assembler.push(&payload);
        if came.is_err() {
            break;
        }
        payload.clear();
    }
    (bytes, came)
}

#[test]
fn a_stream_is_compressed_frame_by_frame() {
    let text = bytes::Bytes::from(b"all work and no play ".repeat(20_000));
    let plain = MessageFrames::user(FORMAT, text.clone());
    let (plain_bytes, _) = through_frames(plain, StreamLimits::default());
    let message = MessageFrames::user(FORMAT, text.clone()).compressed(true);
    let (bytes, came) = through_frames(message, StreamLimits::default());
    assert!(bytes * 50 < plain_bytes, "{bytes} of {plain_bytes}");
    assert_eq!(came, Ok(Some(StreamItem::User(text))));
}

#[test]
fn protocol_only_compression_skips_a_packet_with_any_application_data() {
    let records = Message::Sync(&[7; 1000]);
    let digest = Message::MemberState(&[1, 2, 3]);
    for (other, is_compressed) in
        [(digest, true), (Message::MemberState(&[1; 20]), false), (Message::User(b"x"), false)]
    {
        let mut buf = Vec::new();
        let mut writer = PacketWriter::new(&mut buf, FORMAT, false, ROOM);
        assert!(writer.push(&other) && writer.push(&records));
        assert_eq!(writer.finish_under(Compression::ProtocolOnly) < 1000, is_compressed);
    }
}

#[test]
fn protocol_only_compression_goes_by_the_topic_of_a_stream() {
    let is_compressed = |message: MessageFrames| {
        let message = message.with_compression(Compression::ProtocolOnly);
        through_frames(message, StreamLimits::default()).0 < 1000
    };
    for topic in 1..=u16::from(u8::MAX) {
        let has_records = [topics::SYNC, topics::KEY_HISTORY].contains(&topic);
        let body = || vec![7; 1000].into();
        assert_eq!(is_compressed(MessageFrames::request(topic, body())), has_records);
        assert_eq!(is_compressed(MessageFrames::response(0, body()).on_topic(topic)), has_records);
    }
}

#[test]
fn a_push_pull_with_application_state_compresses_only_native_member_records() {
    const LEN: usize = 500;
    let id = NodeId::new("a").unwrap();
    let versions = crate::Config::lan().versions();
    let node = Node::new(id.clone(), ([10, 0, 0, 1], 7946).into(), vec![7; LEN].into(), versions);
    let record = SnapshotRecord { node: node.into(), incarnation: 1, state: NodeState::Alive };

    for (dialect, plain_parts) in [(Dialect::Native, 1), (Dialect::Hashicorp, 2)] {
        let start = PushPullStart { from: id.clone(), to: None, join: true };
        let mut message =
            MessageFrames::push_pull(dialect, start, [record.clone()].into(), vec![7; LEN].into())
                .with_compression(Compression::ProtocolOnly);
        let (mut bytes, mut number) = (Vec::new(), FrameNumber::default());
        while message.next_record(&mut number, &mut bytes) {}
        assert_eq!(bytes.len() / LEN, plain_parts, "{dialect:?}");
    }
}

#[test]
fn limits_apply_to_the_decompressed_stream() {
    let zeros = |len| MessageFrames::user(FORMAT, vec![0; len].into()).compressed(true);
    let limits = StreamLimits { max_message_bytes: 1 << 20, ..StreamLimits::default() };
    assert!(through_frames(zeros(1 << 20), limits).1.is_ok());
    let (bytes, error) = through_frames(zeros((1 << 20) + 1), limits);
    assert!(bytes < 10_000);
    assert_eq!(error.unwrap_err().reason(), DropReason::TooLarge);
    // The limit also holds for a single frame.
    let mut frame = vec![0, 0, 0, 0, 3, 19];
    frame.extend(std::iter::repeat_n(0, 300 * 1024));
    assert!(Compressor::default().compress(&mut frame, 6));
    let error = Assembler::new(StreamLimits::default()).push(&frame).unwrap_err();
    assert!(matches!(error, StreamError::Compression(CompressionError::TooLarge { .. })));
}

proptest! {
    #[test]
    fn any_messages_can_be_encoded_and_decoded(samples in vec(sample(), 1..40), checksum: bool) {
        let messages: Vec<Message<'_>> = samples.iter().map(Sample::message).collect();
        let mut buf = Vec::new();
        let mut writer = PacketWriter::new(&mut buf, FORMAT, checksum, ROOM);
        let sent: Vec<_> = messages.into_iter().filter(|message| writer.push(message)).collect();
        writer.finish_compressed();
        let plain = inflated(&buf[ROOM.head..]).unwrap();
        let read: Result<Vec<_>, _> = read_packet(&plain).unwrap().collect();
        prop_assert_eq!(read.unwrap(), sent);
    }

    #[test]
    fn garbage_is_an_error_or_within_the_limit(bytes in vec(any::<u8>(), 0..300)) {
        let packet = [&[0x4D, 1, 2][..], &bytes].concat();
        if let Ok(plain) = inflated(&packet) {
            prop_assert!(plain.len() <= 65_510);
        }
    }
}
