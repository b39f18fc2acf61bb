//! Rules that block traffic between nodes, by their advertised addresses.
//!
//! Blocked packets are lost. Blocked dials wait, and open streams continue.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::BoxFuture;
use memberlist::transport::lock;
use tokio::sync::watch;

use crate::transport::{Fate, Hooks, Tape, Traffic};

/// The rules that all transports of a cluster share. Clones share them too. At first, nothing is
/// blocked.
#[derive(Clone, Debug)]
pub struct Rules(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    blocked: Mutex<HashSet<(SocketAddr, SocketAddr, Traffic)>>,
    /// The hosts that can only dial.
    firewalled: Mutex<HashSet<SocketAddr>>,
    changed: watch::Sender<()>,
    /// Larger packets are lost.
    max_packet_bytes: AtomicUsize,
    packets_lost: AtomicU64,
    dials_held: AtomicU64,
    recording: Mutex<Option<Vec<(Traffic, Tape)>>>,
}

impl Default for Rules {
    fn default() -> Self {
        Self(Arc::new(Shared {
            blocked: Mutex::default(),
            firewalled: Mutex::default(),
            changed: watch::Sender::new(()),
            max_packet_bytes: AtomicUsize::new(usize::MAX),
            packets_lost: AtomicU64::new(0),
            dials_held: AtomicU64::new(0),
            recording: Mutex::default(),
        }))
    }
}

impl Rules {
    fn blocked(&self) -> MutexGuard<'_, HashSet<(SocketAddr, SocketAddr, Traffic)>> {
        lock(&self.0.blocked)
    }

    /// Blocks one direction for one kind of traffic.
    pub fn block(&self, from: SocketAddr, to: SocketAddr, traffic: Traffic) {
        self.blocked().insert((from, to, traffic));
    }

    /// Blocks the dials to a host, but not its own.
    pub fn block_dials_to(&self, host: SocketAddr) {
        lock(&self.0.firewalled).insert(host);
    }

    /// Blocks everything in one direction.
    pub fn block_all(&self, from: SocketAddr, to: SocketAddr) {
        self.block(from, to, Traffic::Packets);
        self.block(from, to, Traffic::Streams);
    }

    /// Blocks everything between two groups of nodes, in both directions.
    pub fn partition(&self, one: &[SocketAddr], other: &[SocketAddr]) {
        for &a in one {
            for &b in other {
                self.block_all(a, b);
                self.block_all(b, a);
            }
        }
    }

    /// Starts to record all packets, and what the openers of streams write.
    pub fn start_recording(&self) {
        *self.0.recording.lock().unwrap() = Some(Vec::new());
    }

    /// Returns the length of the longest packet or stream in the running recording.
    pub fn longest_recording(&self) -> usize {
        let tapes = self.0.recording.lock().unwrap();
        tapes.iter().flatten().map(|(_, tape)| tape.lock().unwrap().len()).max().unwrap_or(0)
    }

    /// Ends the recording, and returns it.
    pub fn take_recording(&self) -> Vec<(Traffic, Vec<u8>)> {
        let tapes = self.0.recording.lock().unwrap().take().unwrap_or_default();
        tapes.into_iter().map(|(traffic, tape)| (traffic, tape.lock().unwrap().clone())).collect()
    }

    /// Loses packets above this size. The transports report the size as safe for every path.
    pub fn limit_packets(&self, max_bytes: usize) {
        self.0.max_packet_bytes.store(max_bytes, Ordering::Relaxed);
    }

    fn max_packet_bytes(&self) -> usize {
        self.0.max_packet_bytes.load(Ordering::Relaxed)
    }

    /// Removes all rules. The limit on packets stays.
    pub fn heal(&self) {
        self.blocked().clear();
        lock(&self.0.firewalled).clear();
        self.0.changed.send_replace(());
    }

    /// Returns the number of packets that the rules have lost.
    pub fn packets_lost(&self) -> u64 {
        self.0.packets_lost.load(Ordering::Relaxed)
    }

    /// Returns the number of dials that had to wait for a rule.
    pub fn dials_held(&self) -> u64 {
        self.0.dials_held.load(Ordering::Relaxed)
    }

    fn passes(&self, from: SocketAddr, to: SocketAddr, traffic: Traffic) -> bool {
        !self.blocked().contains(&(from, to, traffic))
    }

    /// A stream needs both directions, as TCP needs its acknowledgements.
    fn stream_passes(&self, a: SocketAddr, b: SocketAddr) -> bool {
        let is_open = !lock(&self.0.firewalled).contains(&b);
        is_open && self.passes(a, b, Traffic::Streams) && self.passes(b, a, Traffic::Streams)
    }

    async fn wait_for_stream(&self, a: SocketAddr, b: SocketAddr) {
        let mut changed = self.0.changed.subscribe();
        if !self.stream_passes(a, b) {
            self.0.dials_held.fetch_add(1, Ordering::Relaxed);
        }
        while !self.stream_passes(a, b) {
            // The sender lives as long as `self`.
            let _ = changed.changed().await;
        }
    }
}

impl Hooks for Rules {
    fn tape(&self, traffic: Traffic) -> Option<Tape> {
        let tape = Tape::default();
        self.0.recording.lock().unwrap().as_mut()?.push((traffic, tape.clone()));
        Some(tape)
    }

    fn packet_fate(&self, from: SocketAddr, to: SocketAddr, bytes: usize) -> Fate {
        if self.passes(from, to, Traffic::Packets) && bytes <= self.max_packet_bytes() {
            return Fate::Sent;
        }
        self.0.packets_lost.fetch_add(1, Ordering::Relaxed);
        Fate::Lost
    }

    fn before_dial(&self, from: SocketAddr, to: SocketAddr) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_for_stream(from, to))
    }

    fn safe_packet_bytes(&self) -> Option<usize> {
        Some(self.max_packet_bytes()).filter(|bytes| *bytes < usize::MAX)
    }
}
