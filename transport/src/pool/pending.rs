//! Queues packets while a connection is being established.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// How long a packet may be queued. After that it is stale, and the address may belong to another
/// member.
pub const MAX_PENDING_TIME: Duration = Duration::from_secs(1);
/// The limit across all addresses.
const MAX_BYTES: usize = 4 << 20;

#[derive(Debug)]
struct Pending {
    since: Instant,
    name: Option<Box<str>>,
    packet: Bytes,
}

impl Pending {
    fn bytes(&self) -> usize {
        self.packet.len() + self.name.as_ref().map_or(0, |name| name.len())
    }
}

/// Packets waiting for a connection, limited by count per address and to 4 MiB in total.
///
/// The caller must eventually [`take`](Self::take) or [`discard`](Self::discard) each queue.
#[derive(Debug, Default)]
pub struct PendingPackets {
    queues: HashMap<SocketAddr, VecDeque<Pending>>,
    max_per_addr: usize,
    bytes: usize,
}

impl PendingPackets {
    /// Creates empty queues that hold up to `max_per_addr` packets each.
    pub fn new(max_per_addr: usize) -> Self {
        Self { queues: HashMap::new(), max_per_addr, bytes: 0 }
    }

    /// Queues a packet, and returns how many of the address's oldest packets were dropped to stay
    /// within the limits.
    pub fn push(&mut self, addr: SocketAddr, name: Option<&str>, packet: &[u8]) -> usize {
        let packet = Bytes::copy_from_slice(packet);
        let pending = Pending { since: Instant::now(), name: name.map(Box::from), packet };
        self.bytes += pending.bytes();
        let queue = self.queues.entry(addr).or_default();
        queue.push_back(pending);
        let mut dropped = 0;
        while queue.len() > self.max_per_addr || self.bytes > MAX_BYTES {
            let Some(oldest) = queue.pop_front() else { break };
            self.bytes -= oldest.bytes();
            dropped += 1;
        }
        dropped
    }

    /// Drains an address's queue, and returns the packets to send and the number dropped.
    ///
    /// A packet is dropped if it is stale, or if `has_name` rejects its recipient's name.
    pub fn take(
        &mut self,
        addr: SocketAddr,
        has_name: impl Fn(Option<&str>) -> bool,
    ) -> (Vec<Bytes>, usize) {
        let queue = self.queues.remove(&addr).unwrap_or_default();
        self.bytes -= queue.iter().map(Pending::bytes).sum::<usize>();
        let count = queue.len();
        let fits = |pending: &Pending| {
            pending.since.elapsed() <= MAX_PENDING_TIME && has_name(pending.name.as_deref())
        };
        let packets: Vec<_> = queue.into_iter().filter(fits).map(|it| it.packet).collect();
        let dropped = count - packets.len();
        (packets, dropped)
    }

    /// Drops an address's queued packets, and returns how many there were.
    pub fn discard(&mut self, addr: SocketAddr) -> usize {
        self.take(addr, |_| false).1
    }

    /// Returns whether any packet queued for this address is at most `max_age` old.
    pub fn has_recent(&self, addr: SocketAddr, max_age: Duration) -> bool {
        let newest = self.queues.get(&addr).and_then(VecDeque::back);
        newest.is_some_and(|newest| newest.since.elapsed() <= max_age)
    }

    /// Returns whether any queued packet is still fresh enough to send.
    pub fn has_any(&self) -> bool {
        self.queues.keys().any(|addr| self.has_recent(*addr, MAX_PENDING_TIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    #[test]
    fn the_bytes_to_all_addresses_are_limited() {
        let mut pending = PendingPackets::new(64);
        let packet = [7; 1 << 15];
        let dropped: usize = (0..1000).map(|i| pending.push(addr(i % 10), None, &packet)).sum();
        assert_eq!(1000 - dropped, MAX_BYTES / packet.len());
        let discarded: usize = (0..10).map(|port| pending.discard(addr(port))).sum();
        assert_eq!((discarded, pending.bytes), (1000 - dropped, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn only_recent_packets_for_the_right_name_are_sent() {
        let mut pending = PendingPackets::new(3);
        pending.push(addr(1), None, b"replaced");
        pending.push(addr(1), None, b"outdated");
        tokio::time::advance(MAX_PENDING_TIME * 2).await;
        assert!(!pending.has_any());
        pending.push(addr(1), Some("other"), b"other name");
        assert_eq!(pending.push(addr(1), Some("b"), b"sent"), 1);
        let taken = pending.take(addr(1), |name| name != Some("other"));
        assert_eq!(taken, (vec![Bytes::from_static(b"sent")], 2));
    }
}
