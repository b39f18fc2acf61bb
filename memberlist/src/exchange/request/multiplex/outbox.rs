//! The entries that one side of a multiplexed stream has still to write, and their order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::entry::{Entry, PIECE_BYTES, Start};

/// Each batch has signals, then starts, then one piece. So a large payload and many small ones share the bandwidth.
#[derive(Default)]
pub(super) struct Outbox {
    /// The entries without a payload.
    signals: VecDeque<Entry>,
    starts: BTreeMap<u32, Start>,
    /// The unwritten rest of the payloads that travel in pieces.
    payloads: BTreeMap<u32, Bytes>,
}

impl Outbox {
    pub(super) fn signal(&mut self, entry: Entry) {
        self.signals.push_back(entry);
    }

    pub(super) fn start(&mut self, start: Start) {
        self.starts.insert(start.id, start);
    }

    pub(super) fn send_in_pieces(&mut self, id: u32, payload: Bytes) {
        self.payloads.insert(id, payload);
    }

    /// Removes the unwritten parts of a request or answer. Returns whether its start was among them.
    pub(super) fn withdraw(&mut self, id: u32) -> bool {
        self.payloads.remove(&id);
        self.starts.remove(&id).is_some()
    }

    /// Returns the next batch, which may be empty. Calls `on_complete` for each payload that ends in it.
    pub(super) fn next_batch(&mut self, mut on_complete: impl FnMut(u32)) -> Vec<u8> {
        let mut batch = Vec::new();
        while batch.len() < PIECE_BYTES {
            if let Some(signal) = self.signals.pop_front() {
                signal.write(&mut batch);
                continue;
            }
            let Some((id, start)) = self.starts.pop_first() else { break };
            if start.payload.is_some() {
                on_complete(id);
            }
            Entry::Start(start).write(&mut batch);
        }
        let first = self.payloads.first_entry();
        if let Some(mut rest) = first.filter(|rest| !self.starts.contains_key(rest.key())) {
            let id = *rest.key();
            let len = rest.get().len().min(PIECE_BYTES);
            Entry::Piece(id, rest.get_mut().split_to(len)).write(&mut batch);
            if rest.get().is_empty() {
                rest.remove();
                on_complete(id);
            }
        }
        batch
    }
}
