//! HashiCorp memberlist's format. The `memberlist-tests` crate checks it with packets and streams
//! captured from Go. The tests here cover what the captures do not have: all values, limits, and
//! hostile input.

mod hostile;
mod lzw;
mod messages;
mod mixed;
mod packets;
mod streams;
mod streams_hostile;

use crate::message::Message;
use crate::wire::hashicorp::{Body, body, kind, lzw as codec};
use crate::wire::{Dialect, PacketError, PacketReader, PacketWriter, Room, WireFormat};

const FORMAT: Dialect = Dialect::Hashicorp;
const ROOM: Room = Room { head: 0, tail: 0, max_packet_bytes: 65_507 };

fn part(message: &Message<'_>) -> Vec<u8> {
    let mut part = Vec::new();
    FORMAT.encode(message, &mut part);
    part
}

/// Returns a packet with these parts, which must fit.
fn packet(parts: &[Vec<u8>], checksum: bool) -> Vec<u8> {
    let mut buf = Vec::new();
    let mut writer = PacketWriter::new(&mut buf, FORMAT, checksum, ROOM);
    assert!(parts.iter().all(|part| writer.push_encoded(part)));
    writer.finish();
    buf
}

/// Reads a packet, and encodes each of its messages again.
fn read(packet: &[u8]) -> Result<Vec<Result<Vec<u8>, PacketError>>, PacketError> {
    let mut read = Vec::new();
    let mut reader = PacketReader::default();
    let packet = reader.read(WireFormat::Hashicorp, packet)?;
    packet.for_each(|message| read.push(message.map(|message| part(&message))));
    Ok(read)
}

/// Returns a message that has `content` compressed in it.
fn compressed(content: &[u8]) -> Vec<u8> {
    let (mut buf, mut message) = (Vec::new(), vec![kind::COMPRESS]);
    codec::Encoder::default().encode(content, &mut buf);
    body::Compressed { algo: 0, buf: Some(buf.into()) }.write(&mut message);
    message
}

/// Returns a compound of any parts, including ones that the encoder never writes.
fn compound(parts: &[Vec<u8>]) -> Vec<u8> {
    let mut message = vec![kind::COMPOUND, u8::try_from(parts.len()).expect("one byte")];
    for part in parts {
        message.extend(u16::try_from(part.len()).expect("two bytes").to_be_bytes());
    }
    message.extend(parts.concat());
    message
}
