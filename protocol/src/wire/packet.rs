//! Packets in either format, each with as many messages as fit.
//!
//! Neither encoding nor decoding allocates once the buffers have grown. Packets are written into
//! the caller's buffer, leaving room for the outer layers so that they can be encrypted in place.
//! Decoded messages borrow from the packet or the reader's buffer.

use std::cell::RefCell;

use super::compress::{Compression, Compressor};
use super::error::PacketError;
use super::hashicorp::{self, Lzw, PartLengths};
use super::native::{self, PacketMessages};
use super::{Dialect, WireFormat};
use crate::message::{Message, MessageKind};
use crate::replay::Stamp;

/// Caps the initial allocation, since the packet size limit may be huge.
const RESERVED_BYTES: usize = 64 * 1024;

/// The space for a packet to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Free bytes before the packet, at the start of the buffer.
    pub head: usize,
    /// Free bytes after the packet. They are in the capacity of the buffer, but not in its length.
    pub tail: usize,
    /// The limit for the packet in bytes, `head` and `tail` included.
    pub max_packet_bytes: usize,
}

thread_local! {
    /// Per thread rather than per node, because the compressors use more memory than a small
    /// cluster's records.
    static COMPRESSORS: RefCell<Compressors> = RefCell::default();
}

#[derive(Debug, Default)]
struct Compressors {
    lz4: Compressor,
    lzw: Lzw,
}

/// Writes one packet into the caller's buffer, within the given space.
#[derive(Debug)]
pub struct PacketWriter<'b> {
    buf: &'b mut Vec<u8>,
    dialect: Dialect,
    room: Room,
    /// The buffer's maximum length, or `None` if even the header doesn't fit.
    limit: Option<usize>,
    checksum: bool,
    parts: usize,
    has_application_data: bool,
    /// Only needed for Go's compound header.
    lengths: PartLengths,
}

impl<'b> PacketWriter<'b> {
    /// Clears `buf`, leaves `room.head` bytes free, and writes the header.
    ///
    /// If there is no space for the header, nothing fits, and [`finish`](Self::finish) returns 0.
    pub fn new(buf: &'b mut Vec<u8>, dialect: Dialect, checksum: bool, room: Room) -> Self {
        buf.clear();
        let start = room.head.checked_add(dialect.header_bytes(checksum));
        let limit = room
            .max_packet_bytes
            .checked_sub(room.tail)
            .filter(|&limit| start.is_some_and(|start| start <= limit))
            .map(|limit| limit.min(dialect.longest_content().saturating_add(start.unwrap_or(0))));
        if let (Some(_), Some(start)) = (limit, start) {
            buf.reserve(room.max_packet_bytes.min(RESERVED_BYTES));
            match dialect {
                Dialect::Native => {
                    buf.resize(room.head, 0);
                    native::write_header(buf, checksum);
                }
                Dialect::Hashicorp => buf.resize(start, 0),
            }
        }
        let lengths = PartLengths::new();
        Self { buf, dialect, room, limit, checksum, parts: 0, has_application_data: false, lengths }
    }

    /// Returns how far the buffer may grow with the next part, or `None` if there's no room for
    /// one.
    fn limit(&self) -> Option<usize> {
        match self.dialect {
            Dialect::Native => self.limit,
            Dialect::Hashicorp if self.lengths.is_full() => None,
            Dialect::Hashicorp => self.limit?.checked_sub(self.lengths.overhead_with_another()),
        }
    }

    /// Returns the bytes that are free for parts. A part needs its encoding and
    /// [`part_overhead`](Self::part_overhead).
    pub fn remaining(&self) -> usize {
        let free = self.limit().map_or(0, |limit| limit.saturating_sub(self.buf.len()));
        match (self.dialect, self.parts) {
            (Dialect::Native, _) => free,
            // Leave room for the compound header that a second part would need.
            (Dialect::Hashicorp, 0) => free.saturating_sub(Dialect::COMPOUND_BYTES),
            // `limit` already subtracts this part's overhead, so add it back.
            (Dialect::Hashicorp, _) => match free {
                0 => 0,
                free => free + self.part_overhead(),
            },
        }
    }

    /// Returns the format of the packet.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Returns whether the packet takes no further part. In Go's format, a packet has at most 255.
    pub fn is_full(&self) -> bool {
        self.dialect == Dialect::Hashicorp && self.lengths.is_full()
    }

    /// Returns the bytes that a part needs besides its encoding.
    pub fn part_overhead(&self) -> usize {
        self.dialect.part_overhead()
    }

    /// Appends a part that [`Dialect::encode`] has written. Returns `false`, without a change, if
    /// it does not fit.
    pub fn push_encoded(&mut self, part: &[u8]) -> bool {
        self.push_encoded_as(MessageKind::User, part)
    }

    /// Like `push_encoded`, but the part counts as application data only if its `kind` may be.
    pub(crate) fn push_encoded_as(&mut self, kind: MessageKind, part: &[u8]) -> bool {
        let fits =
            self.limit().is_some_and(|limit| part.len() <= limit.saturating_sub(self.buf.len()));
        if fits {
            self.buf.extend_from_slice(part);
            self.count(part.len());
            self.has_application_data |= kind.may_have_application_data();
        }
        fits
    }

    /// Appends a message. Returns `false`, without a change, if it does not fit.
    pub fn push(&mut self, message: &Message<'_>) -> bool {
        let Some(limit) = self.limit() else {
            return false;
        };
        let before = self.buf.len();
        let fits = self.dialect.encode_within(message, limit, self.buf);
        if fits {
            self.count(self.buf.len() - before);
            self.has_application_data |= message.has_application_data();
        }
        fits
    }

    /// Writes the stamp of a native packet, before its first message. Returns `false` if it does
    /// not fit.
    ///
    /// A stamp does not count among the [`parts`](Self::parts).
    pub fn push_stamp(&mut self, stamp: Stamp) -> bool {
        let fits = self.dialect == Dialect::Native && self.remaining() >= Stamp::BYTES;
        if fits {
            self.buf.extend_from_slice(&stamp.to_part());
        }
        fits
    }

    fn count(&mut self, len: usize) {
        self.parts += 1;
        if self.dialect == Dialect::Hashicorp {
            self.lengths.push(len);
        }
    }

    /// Returns the number of parts.
    pub fn parts(&self) -> usize {
        self.parts
    }

    /// Completes the packet, and returns its length without `head`.
    ///
    /// The packet is `buf[head..]`. The capacity for `tail` is reserved.
    pub fn finish(self) -> usize {
        self.finish_with(None)
    }

    /// Same as [`finish`](Self::finish), but compresses the parts if the packet becomes shorter.
    pub fn finish_compressed(self) -> usize {
        COMPRESSORS.with_borrow_mut(|compressors| self.finish_with(Some(compressors)))
    }

    /// Completes the packet, and compresses it if `compression` covers all of its parts.
    pub(crate) fn finish_under(self, compression: Compression) -> usize {
        if compression.covers(self.has_application_data) {
            self.finish_compressed()
        } else {
            self.finish()
        }
    }

    fn finish_with(self, compressors: Option<&mut Compressors>) -> usize {
        if self.limit.is_none() {
            return 0;
        }
        let (buf, start) = (self.buf, self.room.head);
        match self.dialect {
            Dialect::Native => {
                native::finish(buf, start, self.checksum, compressors.map(|c| &mut c.lz4));
            }
            Dialect::Hashicorp => {
                let lzw = compressors.map(|c| &mut c.lzw);
                hashicorp::finish_packet(buf, start, &self.lengths, self.checksum, lzw);
            }
        }
        let len = buf.len() - start;
        buf.reserve(self.room.tail);
        len
    }
}

/// Reads packets with reusable memory.
#[derive(Debug, Default)]
pub struct PacketReader {
    inflated: Vec<u8>,
    unpacked: hashicorp::Unpacked,
}

/// A packet whose messages can be read.
#[derive(Debug)]
pub struct Packet<'a> {
    dialect: Dialect,
    content: Content<'a>,
}

#[derive(Debug)]
enum Content<'a> {
    Native(PacketMessages<'a>),
    Hashicorp { packet: &'a [u8], unpacked: &'a hashicorp::Unpacked },
}

impl PacketReader {
    #[cfg(test)]
    pub(super) fn reserved_bytes(&self) -> usize {
        self.inflated.capacity() + self.unpacked.reserved_bytes()
    }

    /// Reads the framing of a packet.
    ///
    /// # Errors
    /// Fails if the packet as a whole cannot be read. It has another format or version, is
    /// truncated or damaged, or has more than 65,507 bytes of compressed content.
    pub fn read<'a>(
        &'a mut self,
        format: WireFormat,
        packet: &'a [u8],
    ) -> Result<Packet<'a>, PacketError> {
        let first = *packet.first().ok_or(PacketError::Truncated)?;
        let dialect = format.dialect_of(first).ok_or(PacketError::WrongFormat { first })?;
        let content = match dialect {
            Dialect::Native => {
                Content::Native(native::read_packet(native::inflate(packet, &mut self.inflated)?)?)
            }
            Dialect::Hashicorp => {
                hashicorp::unpack(packet, &mut self.unpacked)?;
                Content::Hashicorp { packet, unpacked: &self.unpacked }
            }
        };
        Ok(Packet { dialect, content })
    }
}

impl Packet<'_> {
    /// Returns the format of the packet.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Removes and returns the stamp of the packet, if it has one.
    pub fn take_stamp(&mut self) -> Option<Stamp> {
        match &mut self.content {
            Content::Native(messages) => messages.take_stamp(),
            Content::Hashicorp { .. } => None,
        }
    }

    /// Passes each message to `take`, in order.
    ///
    /// An invalid part does not affect the others. An error in the framing is the last item.
    pub fn for_each(self, take: impl FnMut(Result<Message<'_>, PacketError>)) {
        match self.content {
            Content::Native(messages) => messages.for_each(take),
            Content::Hashicorp { packet, unpacked } => unpacked.for_each(packet, take),
        }
    }
}
