//! The I/O boundary: incoming and outgoing packets, stream requests and events.
//!
//! [`Io`] owns the output queues, requested streams, packet sizes and replay sessions. Outputs are
//! returned in the order they were produced, and no packet exceeds its destination's size limit.
//!
//! | module | content |
//! |---|---|
//! | `incoming`, `received` | message handlers, and the per-packet reply budget |
//! | `outgoing` | building packets |
//! | `packet_size` | size limits, including for paths that drop large packets |
//! | `dialect` | the wire format for each peer |
//! | `sessions` | replay protection for packets |
//! | `early` | early copies of reliable messages, and their receipts |
//! | `exchange` | streams that this node requests, and their results |
//! | `serve` | responses on inbound streams |
//! | `events` | the event queue |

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
use crate::node::Peer;
use crate::replay::SessionId;
use crate::wire::{Compression, PacketReader, WireFormat};

#[derive(Default)]
pub(crate) struct Io {
    outbox: VecDeque<(Peer, Outgoing)>,
    requests: VecDeque<StreamRequest>,
    exchanges: BTreeMap<OperationId, Exchange>,
    events: Events,
    reader: PacketReader,
    scratch: Vec<u8>,
    format: WireFormat,
    /// Bytes added to each packet by the label, encryption and replay stamp.
    outer_overhead: usize,
    /// The packet size that every peer accepts at any time.
    assured_packet_bytes: usize,
    /// Larger packets may be silently dropped on some paths.
    safe_packet_bytes: usize,
    has_checksum: bool,
    compression: Compression,
    /// `None` if replay protection is off.
    sessions: Option<Box<Sessions>>,
}

impl Io {
    pub(crate) fn new(config: &Config, session: Option<SessionId>, is_encrypted: bool) -> Self {
        Self {
            format: config.wire_format,
            assured_packet_bytes: config.max_packet_bytes,
            safe_packet_bytes: usize::MAX,
            has_checksum: config.checksum,
            compression: Compression::of(config, is_encrypted),
            sessions: session.map(Sessions::new),
            ..Self::default()
        }
    }

    pub(crate) fn waiting_packets(&self) -> usize {
        self.outbox.len()
    }

    /// Queues a packet ahead of all others, for content that overflowed the one being written.
    pub(crate) fn send_next(&mut self, to: Peer, outgoing: Outgoing) {
        self.outbox.push_front((to, outgoing));
    }

    pub(crate) fn release_memory(&mut self) {
        self.outbox.shrink_to_fit();
        self.requests.shrink_to_fit();
        if self.exchanges.is_empty() {
            // An emptied `BTreeMap` still holds an allocation.
            self.exchanges = BTreeMap::new();
        }
        self.reader = PacketReader::default();
    }
}
