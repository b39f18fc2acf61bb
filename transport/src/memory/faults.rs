//! Faults of one host or process: a slow interface, a freeze, a crash, and the loss of the host.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::MemoryNetwork;
use super::stream::Pipe;
use crate::canonical_addr;

impl MemoryNetwork {
    /// Limits the rate at which an address sends, in bytes per second. `None`, the default, is no
    /// limit.
    ///
    /// Packets and streams to all peers share the rate. Streams wait for it. Packets pass the
    /// waiting bytes of streams, and are dropped if they would wait for more than 200 ms behind
    /// other packets. The limit outlasts a restart of the node.
    pub fn set_bandwidth(&self, from: SocketAddr, bytes_per_second: Option<u64>) {
        self.table().host(canonical_addr(from)).uplink.set_rate(bytes_per_second);
    }

    /// Sets whether transports [show crashes](crate::Transport::shows_crashes), as those over TCP
    /// do. Default `false`.
    ///
    /// Call this method before the nodes start. They then detect a [`crash`](Self::crash) within
    /// half a second, and otherwise by their probes.
    pub fn set_shows_crashes(&self, shows_crashes: bool) {
        self.shared.shows_crashes.store(shows_crashes, Ordering::Relaxed);
    }

    /// Stops the process at this address until [`thaw`](Self::thaw), as SIGSTOP or a long garbage
    /// collection does.
    ///
    /// The node sends nothing, reads nothing, and handles no timers of the protocol. Its host still
    /// queues packets and completes dials. Calls of its handle that need the node wait, including a
    /// shutdown. Time limits of its streams still expire. Without a process at the address, the
    /// call has no effect.
    pub fn freeze(&self, addr: SocketAddr) {
        if let Some(endpoint) = self.endpoint(canonical_addr(addr)) {
            endpoint.process.freeze();
        }
    }

    /// Lets a [frozen](Self::freeze) process continue.
    pub fn thaw(&self, addr: SocketAddr) {
        if let Some(endpoint) = self.endpoint(canonical_addr(addr)) {
            endpoint.process.thaw();
        }
    }

    /// Kills the process at this address, while its host keeps running.
    ///
    /// Peers see the end of its streams, and their dials are refused. The node shuts down, and its
    /// address is free.
    pub fn crash(&self, addr: SocketAddr) {
        let addr = canonical_addr(addr);
        for pipe in self.pipes_of(addr) {
            if pipe.from == addr { pipe.finish() } else { pipe.abandon() }
        }
        self.close(addr);
    }

    /// Removes the host at this address, as a power failure does.
    ///
    /// Peers see nothing: their streams stay open and silent, and their dials time out. The node
    /// shuts down. The address stays unreachable until it is bound again. The new host then resets
    /// each old stream as soon as the peer has written to it.
    pub fn vanish(&self, addr: SocketAddr) {
        let addr = canonical_addr(addr);
        self.change_links(|links| {
            links.vanished.insert(addr);
        });
        // The streams are stalled by now, so no peer can take their loss for a reset.
        for pipe in &self.pipes_of(addr) {
            pipe.lose();
        }
        self.table().host(addr).uplink.clear();
        self.close(addr);
    }

    fn close(&self, addr: SocketAddr) {
        if let Some(endpoint) = self.endpoint(addr) {
            self.remove(&endpoint);
            endpoint.close();
        }
    }

    /// Returns both directions of all streams of an address.
    fn pipes_of(&self, addr: SocketAddr) -> Vec<Arc<Pipe>> {
        // The pipes outlive the lock, as in `change_links`.
        let mut pipes = self.table().open_pipes();
        pipes.retain(|pipe| pipe.from == addr || pipe.to == addr);
        pipes
    }
}
