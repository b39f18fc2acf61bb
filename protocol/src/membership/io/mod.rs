//! The I/O boundary: incoming and outgoing packets, stream requests and events.
//!
//! [`Io`] owns the output queues, requested streams, packet sizes and replay sessions. Outputs are
//! returned in the order they were produced, and no packet exceeds its destination's size limit.
//!
//! | module | content |
//! |---|---|
//! | `incoming`, `received` | the handler of each message kind, and the answers that one packet may get |
//! | `outgoing` | the content of each kind of packet |
//! | `packet_size` | the space in a packet, also on paths that lose large packets |
//! | `dialect` | the wire format for each peer |
//! | `sessions` | replay protection for packets |
//! | `early` | the early copies of reliable messages, and their receipts |
//! | `exchange` | streams that this node requests, and their results |
//! | `serve` | the answers on streams that peers open |
//! | `events` | the queue of events |

mod dialect;
mod early;
mod events;
pub(crate) mod exchange;
mod incoming;
pub(crate) mod outgoing;
mod packet_size;
pub(crate) mod received;
pub(crate) mod serve;
mod sessions;

use std::collections::{BTreeMap, VecDeque};

use self::events::Events;
use self::exchange::{Exchange, StreamRequest};
use self::outgoing::Outgoing;
use self::sessions::Sessions;
use super::OperationId;
use crate::config::Config;
use crate::replay::SessionId;
use crate::wire::{PacketReader, WireFormat};

/// The outputs that wait for the caller, and the rules for packets.
pub(crate) struct Io {
    outbox: VecDeque<Outgoing>,
    requests: VecDeque<StreamRequest>,
    exchanges: BTreeMap<OperationId, Exchange>,
    events: Events,
    reader: PacketReader,
    /// The memory for the encoding of one message.
    scratch: Vec<u8>,
    format: WireFormat,
    /// Bytes that the outer layers and the stamp add to a packet.
    outer_overhead: usize,
    /// The packet size that every peer accepts at any time.
    assured_packet_bytes: usize,
    /// Packets up to this size are not lost on any path.
    safe_packet_bytes: usize,
    has_checksum: bool,
    /// `None` without replay protection.
    sessions: Option<Box<Sessions>>,
}

impl Io {
    /// `session` is the first session, if this node uses replay protection.
    pub(crate) fn new(config: &Config, session: Option<SessionId>) -> Self {
        Self {
            outbox: VecDeque::new(),
            requests: VecDeque::new(),
            exchanges: BTreeMap::new(),
            events: Events::default(),
            reader: PacketReader::default(),
            scratch: Vec::new(),
            format: config.wire_format,
            outer_overhead: 0,
            assured_packet_bytes: config.max_packet_bytes,
            safe_packet_bytes: usize::MAX,
            has_checksum: config.checksum,
            sessions: session.map(Sessions::new),
        }
    }

    pub(crate) fn waiting_packets(&self) -> usize {
        self.outbox.len()
    }

    /// Queues the rest of a packet that is being written, before all other packets.
    pub(crate) fn send_next(&mut self, outgoing: Outgoing) {
        self.outbox.push_front(outgoing);
    }

    /// Frees the memory of earlier bursts.
    pub(crate) fn release_memory(&mut self) {
        self.outbox.shrink_to_fit();
        self.requests.shrink_to_fit();
        if self.exchanges.is_empty() {
            // An emptied map keeps some memory, so a new one replaces it.
            self.exchanges = BTreeMap::new();
        }
        self.reader = PacketReader::default();
    }
}
