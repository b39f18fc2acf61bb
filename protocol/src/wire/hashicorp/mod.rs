//! The format of HashiCorp's Go `memberlist`: MessagePack bodies, compounds, CRC and LZW.
//!
//! `docs/WIRE.md` lists what Go accepts and this library rejects. The layers of a packet are, from
//! the outside: CRC, compression, compound. Compression and compounds can be nested. Each direction
//! of a stream has one message, which may be compressed as a whole.

pub mod body;
mod convert;
pub mod lzw;
pub mod msgpack;
mod packet;
pub(crate) mod stream;

pub use body::Body;
pub(crate) use convert::{decode_part, encode_part};
pub use msgpack::{ReadError, Reader};
pub(crate) use packet::{
    COMPOUND_BYTES, CRC_BYTES, Lzw, PART_BYTES, PartLengths, Unpacked, finish_packet, unpack,
};

/// The type byte of each message (Go `messageType`).
pub mod kind {
    /// Asks a node whether it is alive.
    pub const PING: u8 = 0;
    /// Asks a relay to ping another node.
    pub const INDIRECT_PING: u8 = 1;
    /// Answers a ping.
    pub const ACK: u8 = 2;
    /// Raises or confirms a suspicion.
    pub const SUSPECT: u8 = 3;
    /// Announces a node.
    pub const ALIVE: u8 = 4;
    /// Declares a node dead. It is a leave message if it comes from the node itself.
    pub const DEAD: u8 = 5;
    /// A whole state. Only streams have it.
    pub const PUSH_PULL: u8 = 6;
    /// Several messages in one packet.
    pub const COMPOUND: u8 = 7;
    /// An application message.
    pub const USER: u8 = 8;
    /// A compressed message.
    pub const COMPRESS: u8 = 9;
    /// An encrypted frame. Only streams have it.
    pub const ENCRYPT: u8 = 10;
    /// Reports that a relay got no answer to its ping.
    pub const NACK: u8 = 11;
    /// A checksum, followed by the packet.
    pub const CRC: u8 = 12;
    /// A rejected request, with the reason. Only streams have it.
    pub const ERROR: u8 = 13;
}

/// The native format version that we advertise in Go-format pings and acks.
pub(crate) const NATIVE_VERSION: u8 = super::native::VERSION;
