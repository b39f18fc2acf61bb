//! Queues and orders the outgoing entries on one side of a multiplexed stream.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use bytes::Bytes;

use super::entry::{Entry, PIECE_BYTES, Start};

/// Each batch has signals, then starts, then one piece, so that a large payload and many small ones
/// share the bandwidth.
#[derive(Default)]
pub(super) struct Outbox {
    /// The entries without a payload.
    signals: VecDeque<Entry>,
    starts: BTreeMap<u32, Start>,
    /// The unwritten rest of the payloads that travel in pieces.
    payloads: BTreeMap<u32, Bytes>,
    /// The writer, while it waits for an entry.
    writer: Option<Waker>,
}

impl Outbox {
    pub(super) fn signal(&mut self, entry: Entry) {
        self.signals.push_back(entry);
        self.wake_writer();
    }

    pub(super) fn unwritten_signals(&self) -> usize {
        self.signals.len()
    }

    pub(super) fn start(&mut self, start: Start) {
        self.starts.insert(start.id, start);
        self.wake_writer();
    }

    pub(super) fn send_in_pieces(&mut self, id: u32, payload: Bytes) {
        self.payloads.insert(id, payload);
        self.wake_writer();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Lets the stream's reader add entries without a wake-up: see
    /// [`read_and_write`](super::read_and_write).
    pub(super) fn forget_writer(&mut self) {
        self.writer = None;
    }

    /// Removes the unwritten parts of a call or answer. Returns whether its start was among them.
    pub(super) fn withdraw(&mut self, id: u32) -> bool {
        self.payloads.remove(&id);
        self.starts.remove(&id).is_some()
    }

    /// Returns the next batch, and calls `on_complete` for each payload that ends in it.
    ///
    /// If the batch is empty, the next entry wakes the `writer`.
    pub(super) fn next_batch(
        &mut self,
        writer: &Waker,
        mut on_complete: impl FnMut(u32),
    ) -> Vec<u8> {
        let mut batch = Vec::new();
        // The last start and one piece can each add `PIECE_BYTES` to this limit. The sum stays
        // below `MAX_BATCH_BYTES`, above which the peer rejects a batch.
        while batch.len() < PIECE_BYTES {
            // Signals come first, since they are tiny and the peer waits for them.
            if let Some(signal) = self.signals.pop_front() {
                signal.write(&mut batch);
                continue;
            }
            // The IDs of calls must ascend, since `Entry::End` rejects all calls from one ID on.
            let Some((id, start)) = self.starts.pop_first() else { break };
            if start.payload.is_some() {
                on_complete(id);
            }
            Entry::Start(start).write(&mut batch);
        }

        // Large payloads travel one after the other, so the first one completes and frees its
        // memory early. A piece must not overtake the start of its payload.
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

        if batch.is_empty() {
            self.writer = Some(writer.clone());
        }
        batch
    }
}
