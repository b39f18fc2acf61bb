//! Native packets: a header, then parts, which may be compressed together. Messages borrow from the
//! packet.

use super::{LengthError, MAGIC, VERSION, decode_body, take_counted};
use crate::message::{Message, MessageKind};
use crate::replay::Stamp;
use crate::wire::checksum::crc32;
use crate::wire::compress::{Compressor, decompress};
use crate::wire::error::PacketError;

/// Magic byte, version, flags.
const HEADER_BYTES: usize = 3;
const CHECKSUM_BYTES: usize = 4;
const HAS_CHECKSUM: u8 = 1;
const IS_COMPRESSED: u8 = 2;
/// Decompressed parts must fit in the largest UDP datagram.
const MAX_PARTS_BYTES: usize = 65_507;

pub(in super::super) const fn overhead(checksum: bool) -> usize {
    HEADER_BYTES + if checksum { CHECKSUM_BYTES } else { 0 }
}

/// Compresses and checksums `buf[start..]`, which already holds the header and parts.
pub(in super::super) fn finish(
    buf: &mut Vec<u8>,
    start: usize,
    checksum: bool,
    compressor: Option<&mut Compressor>,
) {
    let compressed = compressor.is_some_and(|c| c.compress(buf, start + overhead(checksum)));
    if compressed {
        buf[start + HEADER_BYTES - 1] |= IS_COMPRESSED;
    }
    if checksum {
        write_checksum(&mut buf[start..]);
    }
}

/// Appends the header, with a placeholder for the checksum.
pub(in super::super) fn write_header(buf: &mut Vec<u8>, checksum: bool) {
    let flags = if checksum { HAS_CHECKSUM } else { 0 };
    buf.extend_from_slice(&[MAGIC, VERSION, flags]);
    if checksum {
        buf.extend_from_slice(&[0; CHECKSUM_BYTES]);
    }
}

fn write_checksum(packet: &mut [u8]) {
    let (header, rest) = packet.split_at_mut(HEADER_BYTES);
    let (field, parts) = rest.split_at_mut(CHECKSUM_BYTES);
    field.copy_from_slice(&crc32(header, parts).to_be_bytes());
}

/// Decompresses a packet into `scratch`. A packet without compression is returned as it is.
///
/// # Errors
/// Fails like [`read_packet`], and if the parts cannot be decompressed or exceed 65,507 bytes.
pub fn inflate<'a>(packet: &'a [u8], scratch: &'a mut Vec<u8>) -> Result<&'a [u8], PacketError> {
    let (flags, rest) = read_header(packet)?;
    if flags & IS_COMPRESSED == 0 {
        return Ok(packet);
    }
    scratch.clear();
    // `read_header` has already verified the checksum.
    write_header(scratch, false);
    decompress(rest, MAX_PARTS_BYTES, scratch).map_err(PacketError::Compression)?;
    Ok(scratch)
}

/// Checks the header and the checksum of a packet, and returns its messages.
///
/// # Errors
/// Fails if the packet as a whole cannot be read: a truncated header, damage, another format or
/// version, or compression (see [`inflate`]).
pub fn read_packet(packet: &[u8]) -> Result<PacketMessages<'_>, PacketError> {
    let (flags, rest) = read_header(packet)?;
    if flags & IS_COMPRESSED != 0 {
        return Err(PacketError::UnknownFlags(flags));
    }
    Ok(PacketMessages { rest })
}

/// Validates the header and checksum, and returns the flags and the remaining bytes.
fn read_header(packet: &[u8]) -> Result<(u8, &[u8]), PacketError> {
    let first = *packet.first().ok_or(PacketError::Truncated)?;
    if first != MAGIC {
        return Err(PacketError::WrongFormat { first });
    }
    let version = *packet.get(1).ok_or(PacketError::Truncated)?;
    if version != VERSION {
        return Err(PacketError::WrongVersion(version));
    }
    let (header, rest) = packet.split_at_checked(HEADER_BYTES).ok_or(PacketError::Truncated)?;
    let flags = header[HEADER_BYTES - 1];
    if flags & !(HAS_CHECKSUM | IS_COMPRESSED) != 0 {
        return Err(PacketError::UnknownFlags(flags));
    }
    if flags & HAS_CHECKSUM == 0 {
        return Ok((flags, rest));
    }
    let (field, parts) = rest.split_first_chunk().ok_or(PacketError::Truncated)?;
    let (stated, computed) = (u32::from_be_bytes(*field), crc32(header, parts));
    if stated != computed {
        return Err(PacketError::Checksum { stated, computed });
    }
    Ok((flags, parts))
}

/// The messages of a packet, in order.
///
/// An invalid part does not end the iteration. An error in the framing is the last item.
#[derive(Clone, Debug)]
pub struct PacketMessages<'a> {
    rest: &'a [u8],
}

impl<'a> PacketMessages<'a> {
    pub(in super::super) fn take_stamp(&mut self) -> Option<Stamp> {
        Stamp::take(&mut self.rest)
    }

    #[inline(always)]
    fn read_next(&mut self) -> Result<Message<'a>, PacketError> {
        // Take `rest`, so that a framing error leaves it empty and ends the iteration.
        let rest = std::mem::take(&mut self.rest);
        let (&number, mut rest) = rest.split_first().ok_or(PacketError::Truncated)?;
        let body = take_counted(&mut rest).map_err(|error| match error {
            LengthError::Truncated => PacketError::Truncated,
            LengthError::Overflow => PacketError::PartLength,
        })?;
        self.rest = rest;
        let kind = MessageKind::from_number(number).ok_or(PacketError::UnknownKind(number))?;
        decode_body(kind, body).map_err(|error| PacketError::Body { kind, error })
    }
}

impl<'a> Iterator for PacketMessages<'a> {
    type Item = Result<Message<'a>, PacketError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.read_next())
    }
}

impl std::iter::FusedIterator for PacketMessages<'_> {}
