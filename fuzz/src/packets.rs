//! Packets in either wire format.

use memberlist_protocol::message::Message;
use memberlist_protocol::replay::Stamp;
use memberlist_protocol::wire::{Dialect, PacketReader, PacketWriter, Room, WireFormat};

use crate::samples;

const ROOM: Room = Room { head: 0, tail: 0, max_packet_bytes: 65_507 };

/// The stamp of a packet, and its valid messages in their canonical encoding.
#[derive(PartialEq, Debug, Default)]
struct Content {
    stamp: Option<Stamp>,
    parts: Vec<Vec<u8>>,
}

/// Checks that the valid messages of a packet survive a round trip, alone and together.
pub fn check(format: WireFormat, packet: &[u8]) -> bool {
    let dialect = format.for_unknown_peers();
    let mut reader = PacketReader::default();
    let Some(mut content) = read(&mut reader, format, packet, |message| {
        check_message(format, message);
    }) else {
        return false;
    };
    if content.parts.is_empty() {
        return false;
    }

    let mut valid_without_extensions = 0;
    let plain = reader.read(format, packet).unwrap();
    plain.for_each(|message| valid_without_extensions += usize::from(message.is_ok()));
    assert!(valid_without_extensions >= content.parts.len());

    let mut written = Vec::new();
    let mut writer = PacketWriter::new(&mut written, dialect, true, ROOM);
    assert!(content.stamp.is_none_or(|stamp| writer.push_stamp(stamp)));
    content.parts.retain(|part| writer.push_encoded(part));
    writer.finish_compressed();
    assert_eq!(read(&mut reader, format, &written, |_| {}), Some(content));
    true
}

fn read(
    reader: &mut PacketReader,
    format: WireFormat,
    packet: &[u8],
    mut inspect: impl FnMut(&Message<'_>),
) -> Option<Content> {
    let mut packet = reader.read(format, packet).ok()?;
    let dialect = packet.dialect();
    let mut content = Content { stamp: packet.take_stamp(), parts: Vec::new() };
    packet.for_each(|message| {
        let Ok(message) = message else { return };
        inspect(&message);
        let mut part = Vec::new();
        dialect.encode(&message, &mut part);
        content.parts.push(part);
    });
    Some(content)
}

fn check_message(format: WireFormat, message: &Message<'_>) {
    let mut packet = Vec::new();
    let mut writer = PacketWriter::new(&mut packet, format.for_unknown_peers(), false, ROOM);
    // The canonical encoding can be longer than the received one.
    if !writer.push(message) {
        return;
    }
    writer.finish();
    let content = read(&mut PacketReader::default(), format, &packet, |decoded| {
        assert_eq!(decoded, message);
    });
    assert_eq!(content.map(|content| content.parts.len()), Some(1));
}

/// Returns a packet for each message, and packets with all messages.
///
/// Most have no checksum, since a checksum rejects nearly all mutations.
pub fn seeds(dialect: Dialect) -> Vec<Vec<u8>> {
    let messages = samples::messages();
    let single = messages.chunks(1).filter_map(|message| write(dialect, message, false, false));
    let mut seeds: Vec<_> = single.collect();
    for (checksum, compress) in [(false, false), (false, true), (true, false), (true, true)] {
        seeds.extend(write(dialect, &messages, checksum, compress));
    }
    seeds
}

/// Returns `None` if the format has none of the messages.
fn write(
    dialect: Dialect,
    messages: &[Message<'_>],
    checksum: bool,
    compress: bool,
) -> Option<Vec<u8>> {
    let mut packet = Vec::new();
    let mut writer = PacketWriter::new(&mut packet, dialect, checksum, ROOM);
    let parts = messages.iter().filter(|message| writer.push(message)).count();
    match compress {
        true => writer.finish_compressed(),
        false => writer.finish(),
    };
    (parts > 0).then_some(packet)
}
