//! Limits the calls that are on their way to one member. Further calls wait at the sender.
//!
//! So a slow application at the member holds up its senders, and does not use all of the member's streams and memory.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use memberlist_protocol::Peer;
use memberlist_transport::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of small messages on their way to one member.
pub(super) const SMALL_TURNS: usize = 1024;
/// A small message takes one turn for each part of this size in bytes.
const TURN_BYTES: usize = 4 * 1024;
/// The number of other calls on their way to one member. It is half of the streams that a QUIC connection allows by default.
pub(super) const LARGE_TURNS: usize = 32;

/// The cost of a call. Small and large calls wait separately, so that large ones delay no small one.
#[derive(Clone, Copy)]
pub(super) enum Cost {
    /// A message of at most 64 KiB on a multiplexed stream.
    Small { bytes: usize },
    /// A larger message, or a call with a stream of its own.
    Large,
}

struct Queues {
    small: Weak<Semaphore>,
    large: Weak<Semaphore>,
}

/// The turns for all members. A queue exists for as long as a call waits in it or has one of its turns.
#[derive(Default)]
pub(crate) struct Turns(Mutex<HashMap<Peer, Queues>>);

impl Turns {
    /// Waits until a call to this peer may start. Returns `None` after [`release`](Self::release).
    pub(super) async fn wait(&self, peer: &Peer, cost: Cost) -> Option<OwnedSemaphorePermit> {
        let turns = match cost {
            Cost::Small { bytes } => bytes.div_ceil(TURN_BYTES).clamp(1, SMALL_TURNS),
            Cost::Large => 1,
        };
        self.queue(peer, cost).acquire_many_owned(turns as u32).await.ok()
    }

    /// Starts all waiting calls to a peer that does not answer. Otherwise their timeouts would add up.
    pub(super) fn release(&self, peer: &Peer) {
        let Some(Queues { small, large }) = lock(&self.0).remove(peer) else { return };
        for queue in [small, large].iter().filter_map(Weak::upgrade) {
            queue.close();
        }
    }

    fn queue(&self, peer: &Peer, cost: Cost) -> Arc<Semaphore> {
        let mut peers = lock(&self.0);
        if peers.len() == peers.capacity() {
            // The map grows only if its peers still have calls.
            peers.retain(|_, queues| queues.small.strong_count() + queues.large.strong_count() > 0);
        }
        let unused = Queues { small: Weak::new(), large: Weak::new() };
        let queues = peers.entry(peer.clone()).or_insert(unused);
        let (queue, turns) = match cost {
            Cost::Small { .. } => (&mut queues.small, SMALL_TURNS),
            Cost::Large => (&mut queues.large, LARGE_TURNS),
        };

        let semaphore = queue.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(turns)));
        *queue = Arc::downgrade(&semaphore);
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    use super::*;

    fn peer(port: u16) -> Peer {
        SocketAddr::from(([10, 0, 0, 1], port)).into()
    }

    /// Takes turns until a call would have to wait.
    fn take_all(turns: &Turns, cost: Cost) -> Vec<OwnedSemaphorePermit> {
        let next = || unconstrained(turns.wait(&peer(1), cost)).now_or_never().flatten();
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn small_calls_are_limited_by_number_and_size_and_not_by_large_ones() {
        let turns = Turns::default();
        let large = take_all(&turns, Cost::Large);
        assert_eq!(large.len(), LARGE_TURNS);
        assert_eq!(take_all(&turns, Cost::Small { bytes: 0 }).len(), SMALL_TURNS);
        assert_eq!(take_all(&turns, Cost::Small { bytes: 64 << 10 }).len(), 64);
    }

    #[tokio::test]
    async fn calls_wait_for_a_turn_until_the_peer_fails() {
        let turns = Turns::default();
        let peer = peer(1);
        let _taken = take_all(&turns, Cost::Large);
        let mut waiting = Box::pin(turns.wait(&peer, Cost::Large));
        assert!((&mut waiting).now_or_never().is_none());
        turns.release(&peer);
        assert!(waiting.await.is_none());
    }

    #[tokio::test]
    async fn peers_without_calls_are_removed() {
        let turns = Turns::default();
        for port in 0..1000 {
            turns.wait(&peer(port), Cost::Large).await;
        }
        assert!(lock(&turns.0).len() < 10);
    }
}
