//! The replicated state of an application: the number of updates of each process. States merge by
//! the higher number.
//!
//! A process that restarts has lost its state. It continues to count, so each number identifies one
//! update.

use std::collections::BTreeMap;

use bytes::Bytes;
use memberlist_protocol::NodeId;
use memberlist_protocol::user_state::{Digest, MergedStates, Pending, Question, Reply, Request};

use crate::network::ProcessId;

/// The asking side of an exchange.
#[derive(Clone, Debug)]
pub(crate) struct Asking {
    /// `None` after the answer, while this side sends the state that the peer needs.
    pub(crate) request: Option<Request>,
    /// The peer, and the number of its start.
    pub(crate) peer: (ProcessId, u32),
    /// The states of both sides at the start of the exchange, for the checks.
    pub(crate) before: Before,
}

/// The states of both sides when they sent their digests.
#[derive(Clone, Debug, Default)]
pub struct Before {
    /// The state of the side that started the exchange.
    pub asking: Updates,
    /// The state of the other side.
    pub answering: Updates,
}

/// A state that the answering side waits for.
#[derive(Clone, Debug)]
pub(crate) struct Expected {
    pub(crate) from: NodeId,
    pub(crate) digest: Digest,
}

/// The updates that an application has seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Updates(BTreeMap<ProcessId, u32>);

impl Updates {
    /// Returns whether all updates of the other state are in this one.
    pub fn contains(&self, other: &Self) -> bool {
        let is_here = |(id, number)| self.0.get(id).is_some_and(|own| own >= number);
        other.0.iter().all(is_here)
    }

    fn merge(&mut self, state: &[u8]) {
        for entry in state.chunks_exact(8) {
            let (id, number) = entry.split_at(4);
            let read = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
            let own = self.0.entry(read(id)).or_default();
            *own = read(number).max(*own);
        }
    }

    fn encode(&self) -> Bytes {
        let entry = |(id, number): (&ProcessId, &u32)| [id.to_be_bytes(), number.to_be_bytes()];
        self.0.iter().flat_map(entry).flatten().collect()
    }
}

/// The application of one process.
#[derive(Debug, Default)]
pub(crate) struct Application {
    updates: Updates,
    merged: MergedStates,
    /// The number of updates of this process, including those of earlier starts.
    made: u32,
}

impl Application {
    pub(crate) fn updates(&self) -> &Updates {
        &self.updates
    }

    /// Returns the state as a node transfers it.
    pub(crate) fn state(&self) -> Bytes {
        self.updates.encode()
    }

    /// Loses everything, as at the end of the process.
    pub(crate) fn restart(&mut self) {
        *self = Self { made: self.made, ..Self::default() };
    }

    /// A planted bug: loses the updates, but keeps the digests of merged states.
    #[cfg(test)]
    pub(crate) fn lose_updates(&mut self) {
        self.updates = Updates::default();
    }

    pub(crate) fn update(&mut self, own: ProcessId) {
        self.made += 1;
        self.updates.0.insert(own, self.made);
    }

    /// Starts an exchange. Returns `None` if the application has no state.
    pub(crate) fn ask(&self, from: &NodeId, to: &NodeId) -> Option<Request> {
        Request::new(from.clone(), to.clone(), self.state(), self.merged.get(to))
    }

    pub(crate) fn reply(&self, question: &Question) -> Reply {
        Reply::new(question, self.state(), self.merged.get(&question.from))
    }

    /// Merges a state of an exchange.
    pub(crate) fn merge(&mut self, from: &NodeId, digest: Digest, state: &[u8]) {
        self.updates.merge(state);
        self.merged.insert(from, digest);
    }

    /// Merges a state that arrived with a push/pull.
    pub(crate) fn merge_pushed(&mut self, from: Option<&NodeId>, state: &[u8], join: bool) {
        self.updates.merge(state);
        let pending: Option<Pending> = from.and_then(|from| self.merged.insert_pushed(from, join));
        if let Some(pending) = pending {
            self.merged.complete(&pending, Digest::of(state));
        }
    }
}
