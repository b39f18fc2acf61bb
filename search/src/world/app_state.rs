//! The application state of a process: the ids of the processes that have written to it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use memberlist::transport::lock;
use memberlist::{Bytes, Delegate};

#[derive(Default)]
pub(crate) struct AppState {
    writers: Mutex<BTreeSet<usize>>,
    ignores_merges: bool,
}

impl AppState {
    pub(crate) fn new(ignores_merges: bool) -> Self {
        Self { ignores_merges, ..Self::default() }
    }

    pub(crate) fn insert(&self, writer: usize) {
        lock(&self.writers).insert(writer);
    }

    pub(crate) fn contains(&self, writer: usize) -> bool {
        lock(&self.writers).contains(&writer)
    }
}

impl Delegate for AppState {
    fn local_state(&self, _: bool) -> Bytes {
        lock(&self.writers).iter().flat_map(|writer| writer.to_le_bytes()).collect()
    }

    fn merge_remote_state(&self, state: Bytes, _: bool) {
        if !self.ignores_merges {
            let writers = state.as_chunks().0.iter().copied().map(usize::from_le_bytes);
            lock(&self.writers).extend(writers);
        }
    }
}
