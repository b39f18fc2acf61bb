//! Limits concurrent inbound handshakes for connection-based transports.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::lock::lock;
use crate::pool::SourceCounts;

/// The inbound handshakes in progress.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Handshakes {
    next: u64,
    /// Keyed by an increasing ID, so the oldest comes first.
    all: BTreeMap<u64, (IpAddr, Arc<Notify>)>,
    of: SourceCounts,
}

impl Handshakes {
    /// Returns the number of handshakes in progress.
    pub fn in_progress(handshakes: &Mutex<Self>) -> usize {
        lock(handshakes).all.len()
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Notify>> {
        let (source, dropped) = self.all.remove(&id)?;
        self.of.remove(source);
        Some(dropped)
    }
}

/// A permit for one inbound handshake.
#[derive(Debug)]
#[doc(hidden)]
pub struct HandshakeSlot {
    handshakes: Arc<Mutex<Handshakes>>,
    id: u64,
    /// Notified when a newer handshake evicts this one.
    dropped: Arc<Notify>,
}

impl HandshakeSlot {
    /// Acquires a slot, or returns `None` if this source is at its limit.
    ///
    /// At the overall limit, this evicts the oldest handshake. Legitimate handshakes finish in a
    /// few round trips, so the oldest is the most likely to be an attacker's.
    pub fn take(
        handshakes: &Arc<Mutex<Handshakes>>,
        ip: IpAddr,
        max: usize,
        max_per_source: usize,
    ) -> Option<Self> {
        let source = source_of(ip);
        let mut state = lock(handshakes);
        // Check this first, so that a source at its limit can't evict anyone else's handshake.
        if state.of.get(source) >= max_per_source {
            return None;
        }

        if state.all.len() >= max {
            let oldest = state.all.keys().next().copied();
            if let Some(dropped) = oldest.and_then(|oldest| state.remove(oldest)) {
                // `notify_one` stores a permit, so this works even if the task isn't waiting yet.
                dropped.notify_one();
            }
        }

        let id = state.next;
        let dropped = Arc::new(Notify::new());
        state.next += 1;
        state.all.insert(id, (source, Arc::clone(&dropped)));
        state.of.add(source);
        Some(Self { handshakes: Arc::clone(handshakes), id, dropped })
    }

    /// Waits until a newer handshake evicts this one.
    pub async fn dropped(&self) {
        self.dropped.notified().await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        lock(&self.handshakes).remove(self.id);
    }
}

/// Returns the key for per-source limits: the IPv4 address, or the IPv6 /64 network, since one host
/// may use a whole /64.
fn source_of(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshakes_are_limited_in_all_and_of_one_source() {
        let handshakes = Arc::default();
        let [a, b]: [IpAddr; 2] = [[10, 0, 0, 1].into(), [10, 0, 0, 2].into()];
        let take = |ip| HandshakeSlot::take(&handshakes, ip, 3, 2);
        let first = take(a);
        let second = take(a);
        assert!(first.is_some() && second.is_some() && take(a).is_none());
        let third = take(b);
        // The oldest handshake is dropped.
        let fourth = take(b);
        assert!(fourth.is_some() && !lock(&handshakes).all.contains_key(&0));
        assert!(take(b).is_none());
        drop(second);
        assert!(take(a).is_some());
        drop((first, third, fourth));
        let state = lock(&handshakes);
        assert_eq!((state.all.len(), state.of.sources()), (0, 0));
    }

    #[test]
    fn a_network_of_ipv6_is_one_source() {
        for (first, second, is_one_source) in [
            ("2001:db8::1", "2001:db8::ffff:1", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
            ("10.0.0.1", "10.0.0.2", false),
        ] {
            let handshakes = Arc::default();
            let take = |ip: &str| HandshakeSlot::take(&handshakes, ip.parse().unwrap(), 3, 1);
            let _first = take(first).unwrap();
            assert_eq!(take(second).is_none(), is_one_source, "{first}, {second}");
        }
    }
}
