//! An in-process test network with latency, packet loss and partitions.
//!
//! A [`MemoryNetwork`] connects the [`MemoryTransport`]s bound to it. Links are configured per
//! direction, so packets from `a` to `b` can be lost while `b` still reaches `a`. Each link uses
//! the default [`LinkConfig`] unless you override it, and can also be blocked.
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
//! use std::time::Duration;
//! use memberlist_transport::Transport;
//! use memberlist_transport::memory::{LinkConfig, MemoryNetwork};
//!
//! let network = MemoryNetwork::new(7);
//! network.set_default_link(LinkConfig {
//!     delay: Duration::from_millis(5),
//!     ..LinkConfig::default()
//! });
//! let a = network.bind("10.0.0.1:7946".parse().unwrap()).unwrap();
//! let b = network.bind("10.0.0.2:7946".parse().unwrap()).unwrap();
//! a.send_packet(&b.advertise_addr().into(), b"hello").await.unwrap();
//! let mut buf = [0; 65_536];
//! let (len, source) =
//!     std::future::poll_fn(|cx| b.poll_recv_packet(cx, &mut buf)).await.unwrap();
//! assert_eq!((&buf[..len], source.addr), (&b"hello"[..], a.advertise_addr()));
//! # });
//! ```
//!
//! # Time
//! Delays use tokio's clock, so a test with a paused clock runs without waiting.
//!
//! # Hosts
//! Each address is a host running at most one process. A process can
//! [`freeze`](MemoryNetwork::freeze) or [`crash`](MemoryNetwork::crash), and a host can
//! [`vanish`](MemoryNetwork::vanish) or have [limited bandwidth](MemoryNetwork::set_bandwidth).
//! Crashing or vanishing frees the address for any node.
//!
//! # Packets
//! - A packet's fate is decided when it is sent, so later link changes don't affect it.
//! - Losses are reproducible, because each sender has its own random generator, seeded from the
//!   network's seed and the sender's address.
//! - A packet to an unbound address is dropped.
//! - A receiver queues up to [`QUEUED_PACKETS`]. Further packets are dropped.
//!
//! # Streams
//! - Streams and dials need both directions of a link, since TCP needs acknowledgements.
//! - A dial over a blocked link waits, and succeeds if the link heals within the timeout.
//! - An open stream stalls while its link is blocked, and continues afterwards.
//! - A dial takes one round trip, and data takes the one-way delay.
//! - Each direction buffers up to [`STREAM_BUFFER_BYTES`], so latency limits throughput as it does
//!   with a TCP window.
//! - Each node queues up to [`QUEUED_STREAMS`] that it has not accepted.

mod alarm;
mod endpoint;
mod faults;
mod link;
mod process;
mod stats;
mod stream;
mod transport;
mod uplink;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::endpoint::{QUEUED_PACKETS, QUEUED_STREAMS};
pub use self::link::LinkConfig;
pub use self::process::MemoryProcess;
pub use self::stats::MemoryStats;
pub use self::stream::{MemoryStream, STREAM_BUFFER_BYTES};
pub use self::transport::MemoryTransport;

use self::endpoint::Endpoint;
use self::link::{Dice, Links, addr_words};
use self::stats::Counters;
use self::stream::Pipe;
use self::uplink::Uplink;
use crate::{canonical_addr, lock};

/// The default packet size limit. Change it with [`MemoryNetwork::set_max_packet_bytes`].
pub const DEFAULT_MAX_PACKET_BYTES: usize = 1400;

const FIRST_FREE_PORT: u16 = 1024;

/// An error binding an in-memory address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemoryBindError {
    /// Another transport is bound to this address.
    #[error("address {0} is in use on the in-memory network; choose another one")]
    InUse(SocketAddr),
    /// The address is a wildcard such as `0.0.0.0`, but this network has no interfaces to choose
    /// from.
    #[error("address {0} is a wildcard; the in-memory network needs a specific IP address")]
    Unspecified(SocketAddr),
    /// Port 0 was requested, and all ports of this IP address are in use.
    #[error("no free port left at {0} on the in-memory network")]
    NoFreePort(SocketAddr),
}

/// An in-process network; see the [module documentation](self). Clones share the same network.
#[derive(Clone)]
pub struct MemoryNetwork {
    shared: Arc<Shared>,
}

struct Shared {
    seed: u64,
    table: Mutex<Table>,
    links_changed: Notify,
    max_packet_bytes: AtomicUsize,
    shows_crashes: AtomicBool,
    counters: Counters,
    replaced: Arc<process::Replaced>,
}

#[derive(Default)]
struct Table {
    links: Links,
    endpoints: HashMap<SocketAddr, Arc<Endpoint>>,
    hosts: HashMap<SocketAddr, Host>,
    /// When the first packet was sent, and a running hash of all packets.
    digest: Option<(Instant, DefaultHasher)>,
    next_port: u16,
    /// The pipes of all streams, so that we can tell them about link changes. Some may be closed.
    pipes: Vec<Weak<Pipe>>,
    sweep_at: usize,
}

/// Per-address state that survives a process restart.
#[derive(Default)]
struct Host {
    processes: u64,
    uplink: Arc<Uplink>,
}

impl MemoryNetwork {
    /// Creates a network with perfect links.
    ///
    /// `seed` determines losses, duplicates and jitter, and the random choices of the nodes on this
    /// network. Generated keys are truly random and change how well messages compress, so a run
    /// that combines key rotation, compression and a bandwidth limit doesn't repeat.
    pub fn new(seed: u64) -> Self {
        let table = Table { next_port: FIRST_FREE_PORT, sweep_at: 64, ..Table::default() };
        Self {
            shared: Arc::new(Shared {
                seed,
                table: Mutex::new(table),
                links_changed: Notify::new(),
                max_packet_bytes: AtomicUsize::new(DEFAULT_MAX_PACKET_BYTES),
                shows_crashes: AtomicBool::new(false),
                counters: Counters::default(),
                replaced: Arc::default(),
            }),
        }
    }

    /// Binds a node to an address. Port 0 selects a free port.
    ///
    /// The address is free again when the transport is closed or dropped.
    ///
    /// # Errors
    /// Returns [`MemoryBindError`] if the address is in use or is a wildcard.
    pub fn bind(&self, addr: SocketAddr) -> Result<MemoryTransport, MemoryBindError> {
        let mut addr = canonical_addr(addr);
        if addr.ip().is_unspecified() {
            return Err(MemoryBindError::Unspecified(addr));
        }

        let mut table = self.table();
        if addr.port() == 0 {
            addr.set_port(table.free_port(addr).ok_or(MemoryBindError::NoFreePort(addr))?);
        }
        if table.endpoints.contains_key(&addr) {
            return Err(MemoryBindError::InUse(addr));
        }

        let host = table.host(addr);
        host.processes += 1;
        // Mix in the process count, so that a restarted process gets a different seed.
        let words = addr_words(addr).into_iter().chain([host.processes]);
        let seed = Dice::new(self.shared.seed, words).number();
        let process = MemoryProcess::new(seed, Arc::downgrade(&self.shared.replaced));
        let dice = Dice::new(self.shared.seed, addr_words(addr));
        let endpoint = Arc::new(Endpoint::new(addr, dice, process, Arc::clone(&host.uplink)));
        table.endpoints.insert(addr, Arc::clone(&endpoint));

        let had_vanished = table.links.vanished.contains(&addr);
        drop(table);
        // Binding revives a vanished host. This comes after unlocking, since `change_links` takes
        // the lock.
        if had_vanished {
            self.change_links(|links| {
                links.vanished.remove(&addr);
            });
        }
        Ok(MemoryTransport::new(self.clone(), endpoint))
    }

    /// Sets the packet size limit for all nodes, in bytes. Defaults to
    /// [`DEFAULT_MAX_PACKET_BYTES`].
    pub fn set_max_packet_bytes(&self, max_packet_bytes: usize) {
        self.shared.max_packet_bytes.store(max_packet_bytes, Ordering::Relaxed);
    }

    /// Configures every link that hasn't been configured individually.
    pub fn set_default_link(&self, link: LinkConfig) {
        self.change_links(|links| links.default = link);
    }

    /// Configures one direction of a link.
    pub fn set_link(&self, from: SocketAddr, to: SocketAddr, link: LinkConfig) {
        self.change_links(|links| {
            links.special.insert(canonical_pair(from, to), link);
        });
    }

    /// Blocks one direction of a link: packets are dropped, streams stall.
    pub fn block(&self, from: SocketAddr, to: SocketAddr) {
        self.change_links(|links| {
            links.blocked.insert(canonical_pair(from, to));
        });
    }

    /// Unblocks one direction of a link.
    pub fn unblock(&self, from: SocketAddr, to: SocketAddr) {
        self.change_links(|links| {
            links.blocked.remove(&canonical_pair(from, to));
        });
    }

    /// Blocks every link between the two sides, in both directions. Links within a side stay open.
    pub fn partition(&self, one_side: &[SocketAddr], other_side: &[SocketAddr]) {
        self.change_links(|links| {
            for &a in one_side {
                for &b in other_side {
                    links.blocked.insert(canonical_pair(a, b));
                    links.blocked.insert(canonical_pair(b, a));
                }
            }
        });
    }

    /// Removes all blocks and partitions, leaving link configs unchanged.
    pub fn heal(&self) {
        self.change_links(|links| links.blocked.clear());
    }

    /// Returns a snapshot of the counters, accumulated since creation.
    pub fn stats(&self) -> MemoryStats {
        self.shared.counters.snapshot()
    }

    /// Returns a hash of the time, sender, receiver and size of every packet so far.
    ///
    /// Compare the digests from two runs to check that a test produces exactly the same traffic.
    pub fn digest(&self) -> u64 {
        self.table().digest.as_ref().map_or(0, |(_, hasher)| hasher.finish())
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.shared.table)
    }

    fn change_links(&self, change: impl FnOnce(&mut Links)) {
        let mut wakers = Vec::new();
        let mut table = self.table();
        change(&mut table.links);
        // Keep the pipes alive until we unlock. Dropping a pipe drops its wakers, which may take
        // the lock.
        let pipes = table.open_pipes();
        for pipe in &pipes {
            let stalled = !table.links.streams_ok(pipe.from, pipe.to);
            wakers.extend(pipe.set_link(table.links.get(pipe.from, pipe.to), stalled));
        }

        drop(table);
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
        self.shared.links_changed.notify_waiters();
    }

    fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    fn max_packet_bytes(&self) -> usize {
        self.shared.max_packet_bytes.load(Ordering::Relaxed)
    }

    fn endpoint(&self, addr: SocketAddr) -> Option<Arc<Endpoint>> {
        self.table().endpoints.get(&addr).cloned()
    }

    /// Records a packet in the digest, and looks up its link and receiver.
    fn route(
        &self,
        from: SocketAddr,
        to: SocketAddr,
        len: usize,
    ) -> (LinkConfig, Option<Arc<Endpoint>>) {
        let mut table = self.table();
        let now = Instant::now();
        let (began, hasher) = table.digest.get_or_insert_with(|| (now, DefaultHasher::new()));
        (now - *began, from, to, len).hash(hasher);
        (table.links.get(from, to), table.endpoints.get(&to).cloned())
    }

    /// Frees the address, unless another endpoint has bound it since.
    fn remove(&self, endpoint: &Arc<Endpoint>) {
        let mut table = self.table();
        if let Entry::Occupied(place) = table.endpoints.entry(endpoint.addr)
            && Arc::ptr_eq(place.get(), endpoint)
        {
            place.remove();
        }
    }

    fn are_streams_ok(&self, a: SocketAddr, b: SocketAddr) -> bool {
        self.table().links.streams_ok(a, b)
    }

    async fn streams_ok(&self, a: SocketAddr, b: SocketAddr) {
        loop {
            // Register before checking, so that we can't miss a change in between.
            let changed = self.shared.links_changed.notified();
            if self.are_streams_ok(a, b) {
                return;
            }
            changed.await;
        }
    }

    fn draw_round_trip(&self, from: SocketAddr, to: SocketAddr, number: u64) -> Duration {
        let table = self.table();
        let there = table.links.get(from, to);
        let back = table.links.get(to, from);
        drop(table);
        let mut dice = self.stream_dice(from, to, number);
        there.draw_delay(&mut dice) + back.draw_delay(&mut dice)
    }

    fn stream_dice(&self, from: SocketAddr, to: SocketAddr, number: u64) -> Dice {
        let words = addr_words(from).into_iter().chain(addr_words(to)).chain([number]);
        Dice::new(self.shared.seed, words)
    }

    /// Creates a stream, and returns its dialling and accepting ends.
    fn connect(&self, from: &Endpoint, to: &Endpoint, number: u64) -> (MemoryStream, MemoryStream) {
        let mut table = self.table();
        let stalled = !table.links.streams_ok(from.addr, to.addr);
        let mut pipe = |writer: &Endpoint, reader: SocketAddr| {
            let dice = self.stream_dice(writer.addr, reader, number);
            let pipe = Pipe::new(writer.addr, reader, dice, Arc::clone(&writer.uplink));
            pipe.set_link(table.links.get(writer.addr, reader), stalled);
            let pipe = Arc::new(pipe);
            table.register(&pipe);
            pipe
        };
        let there = pipe(from, to.addr);
        let back = pipe(to, from.addr);
        let near = MemoryStream::new(from.process.clone(), Arc::clone(&there), Arc::clone(&back));
        (near, MemoryStream::new(to.process.clone(), back, there))
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork")
            .field("seed", &self.shared.seed)
            .field("nodes", &self.table().endpoints.len())
            .finish_non_exhaustive()
    }
}

impl Table {
    fn host(&mut self, addr: SocketAddr) -> &mut Host {
        self.hosts.entry(addr).or_default()
    }

    fn open_pipes(&self) -> Vec<Arc<Pipe>> {
        self.pipes.iter().filter_map(Weak::upgrade).collect()
    }

    /// Assigns ports round-robin, so that one that was just freed isn't reused immediately.
    fn free_port(&mut self, mut addr: SocketAddr) -> Option<u16> {
        for _ in FIRST_FREE_PORT..=u16::MAX {
            addr.set_port(self.next_port);
            self.next_port = self.next_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
            if !self.endpoints.contains_key(&addr) {
                return Some(addr.port());
            }
        }
        None
    }

    fn register(&mut self, pipe: &Arc<Pipe>) {
        if self.pipes.len() >= self.sweep_at {
            self.pipes.retain(|pipe| pipe.strong_count() > 0);
            self.sweep_at = (2 * self.pipes.len()).max(64);
        }
        self.pipes.push(Arc::downgrade(pipe));
    }
}

fn canonical_pair(from: SocketAddr, to: SocketAddr) -> (SocketAddr, SocketAddr) {
    (canonical_addr(from), canonical_addr(to))
}
