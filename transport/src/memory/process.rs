//! The simulated process behind a transport: its random seed, and whether it is frozen.

use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use super::link::Dice;
use crate::lock;

/// The random values that a network has replaced, in order of appearance.
pub(super) type Replaced = Mutex<Vec<[u8; 8]>>;

/// The simulated process of a node on a [`MemoryNetwork`](super::MemoryNetwork).
///
/// Returned by [`Transport::memory_process`](crate::Transport::memory_process). Only a
/// `MemoryNetwork` can create one, so a config file can't make a node on a real network
/// predictable.
#[derive(Clone, Debug)]
pub struct MemoryProcess(Arc<State>);

#[derive(Debug)]
struct State {
    seed: u64,
    replaced: Weak<Replaced>,
    /// The tasks to wake on thaw, or `None` if the process isn't frozen.
    frozen: Mutex<Option<Vec<Waker>>>,
}

impl MemoryProcess {
    pub(super) fn new(seed: u64, replaced: Weak<Replaced>) -> Self {
        Self(Arc::new(State { seed, replaced, frozen: Mutex::default() }))
    }

    /// Returns the seed for the node's random choices. Keys and nonces must not come from it.
    ///
    /// The seed depends on the network's seed, the address, and the number of earlier processes at
    /// that address.
    pub fn seed(&self) -> u64 {
        self.0.seed
    }

    /// Replaces a random value with one that is the same in every run, and for every process on
    /// the network. Returns `value` itself if the network is gone, as when it only gave a seed.
    #[doc(hidden)]
    pub fn stand_in(&self, value: [u8; 8]) -> [u8; 8] {
        let Some(replaced) = self.0.replaced.upgrade() else { return value };
        let mut replaced = lock(&replaced);
        let position = replaced.iter().position(|known| *known == value).unwrap_or(replaced.len());
        if position == replaced.len() {
            replaced.push(value);
        }
        Dice::new(position as u64, []).number().to_le_bytes()
    }

    /// Returns `Pending` while the process is [frozen](super::MemoryNetwork::freeze).
    pub fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(waiting) = &mut *lock(&self.0.frozen) else { return Poll::Ready(()) };
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(super) async fn running(&self) {
        std::future::poll_fn(|cx| self.poll_running(cx)).await;
    }

    pub(super) fn freeze(&self) {
        lock(&self.0.frozen).get_or_insert_default();
    }

    pub(super) fn thaw(&self) {
        let waiting = lock(&self.0.frozen).take();
        for waker in waiting.into_iter().flatten() {
            waker.wake();
        }
    }
}
