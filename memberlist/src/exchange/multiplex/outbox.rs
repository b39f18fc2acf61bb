//! Queues and orders the outgoing entries on one side of a multiplexed stream.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use bytes::{Buf, Bytes};

use super::entry::{Entry, PIECE_BYTES, Start};
use crate::stream::buffers::Buffers;

/// Each batch holds signals, then starts, then one piece, so that a large payload shares the
/// bandwidth with small ones.
#[derive(Default)]
pub(super) struct Outbox {
    /// Entries without a payload.
    signals: VecDeque<Entry>,
    /// Signals that wait for the next start, or for [`flush`](Self::flush).
    deferred: Vec<Entry>,
    starts: BTreeMap<u32, Start>,
    /// The unwritten remainders of payloads that are sent in pieces.
    payloads: BTreeMap<u32, Bytes>,
    writer: Option<Waker>,
}

impl Outbox {
    pub(super) fn signal(&mut self, entry: Entry) {
        self.signals.push_back(entry);
        self.wake_writer();
    }

    pub(super) fn defer(&mut self, signal: Entry) {
        self.deferred.push(signal);
    }

    pub(super) fn flush(&mut self) {
        self.signals.extend(self.deferred.drain(..));
        self.wake_writer();
    }

    pub(super) fn unwritten_signals(&self) -> usize {
        self.signals.len()
    }

    pub(super) fn start(&mut self, start: Start) {
        self.starts.insert(start.id, start);
        self.flush();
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

    /// Lets the reader add entries without waking the task; see
    /// [`read_and_write`](super::read_and_write).
    pub(super) fn forget_writer(&mut self) {
        self.writer = None;
    }

    /// Discards whatever is unwritten for `id`. Returns `true` if that included its start.
    pub(super) fn withdraw(&mut self, id: u32) -> bool {
        self.payloads.remove(&id);
        self.starts.remove(&id).is_some()
    }

    /// Fills an empty batch, and calls `on_complete` for each payload that it finishes. If there's
    /// nothing to send, `writer` is woken by the next entry.
    pub(super) fn fill_batch(
        &mut self,
        writer: &Waker,
        batch: &mut Vec<u8>,
        mut on_complete: impl FnMut(u32),
    ) {
        // The last start and one piece can each overshoot by `PIECE_BYTES`. The total still stays
        // below `MAX_BATCH_BYTES`, which the peer enforces.
        while batch.len() < PIECE_BYTES {
            // Signals go first, because they're tiny and the peer is waiting for them.
            if let Some(signal) = self.signals.pop_front() {
                signal.write(batch);
                continue;
            }
            // Call IDs must ascend, because `Entry::End` rejects everything from one ID onwards.
            let Some((id, start)) = self.starts.pop_first() else { break };
            if start.payload.is_some() {
                on_complete(id);
            }
            Entry::Start(start).write(batch);
        }

        // Send large payloads one at a time, so that the first finishes and frees its memory early.
        // A piece must not overtake its start.
        let first = self.payloads.first_entry();
        if let Some(mut rest) = first.filter(|rest| !self.starts.contains_key(rest.key())) {
            let id = *rest.key();
            let len = rest.get().len().min(PIECE_BYTES);
            Entry::Piece(id, rest.get().slice(..len)).write(batch);
            if len < rest.get().len() {
                rest.get_mut().advance(len);
            } else {
                Buffers::shared().recycle(rest.remove());
                on_complete(id);
            }
        }

        if batch.is_empty() {
            self.writer = Some(writer.clone());
        }
    }
}
