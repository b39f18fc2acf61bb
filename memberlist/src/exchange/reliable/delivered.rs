//! The identifiers of delivered messages.
//!
//! Identifiers are random and differ for each receiver, so an attacker cannot block a message by sending its identifier
//! first.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};

use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::lock;
use tokio::sync::OnceCell;

use super::id::MessageId;

/// The number of identifiers that are remembered, over all sources.
pub(super) const MAX_REMEMBERED: usize = 65_536;

/// The sender to which an identifier is attributed. No peer can forge the source of another peer.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    /// A name that the transport has verified.
    Verified(NodeId),
    /// An IPv4 address, or the first 64 bits of an IPv6 address, because one host may have all addresses of
    /// such a network.
    Network(IpAddr),
}

impl Source {
    pub(super) fn of(peer: &Peer) -> Self {
        match (&peer.name, peer.addr.ip().to_canonical()) {
            (Some(name), _) => Self::Verified(name.clone()),
            (None, IpAddr::V6(ip)) => {
                let network = ip.to_bits() & !u128::from(u64::MAX);
                Self::Network(Ipv6Addr::from_bits(network).into())
            }
            (None, ip) => Self::Network(ip),
        }
    }
}

/// The delivery of a message. The cell is set when the application has the message.
///
/// If several copies arrive at the same time, one of them is delivered. If its stream breaks first, the next copy is
/// delivered.
pub(super) type Delivery = Arc<OnceCell<()>>;

/// The messages that were delivered last, or are being delivered.
///
/// If there are too many identifiers, the source with the most identifiers loses its oldest one. So no source can
/// displace the identifiers of sources with fewer.
#[derive(Default)]
pub(super) struct Delivered(Mutex<Remembered>);

/// The state of a received message.
enum Progress {
    /// No copy has reached the application's queue yet.
    Pending(Delivery),
    Delivered,
}

#[derive(Default)]
struct Remembered {
    messages: HashMap<MessageId, Progress>,
    /// The oldest identifier first.
    by_source: HashMap<Source, VecDeque<MessageId>>,
    /// The number of identifiers of each source.
    counts: BTreeSet<(usize, Source)>,
}

impl Delivered {
    pub(super) fn contains(&self, id: MessageId) -> bool {
        matches!(self.remembered().messages.get(&id), Some(Progress::Delivered))
    }

    /// Returns the delivery of a received message, or `None` if the message was delivered before.
    pub(super) fn begin(&self, id: MessageId, source: Source) -> Option<Delivery> {
        let mut remembered = self.remembered();
        match remembered.messages.get(&id) {
            Some(Progress::Pending(delivery)) => return Some(Arc::clone(delivery)),
            Some(Progress::Delivered) => return None,
            None => {}
        }

        let delivery = Delivery::default();
        remembered.add(id, source, Progress::Pending(Arc::clone(&delivery)));
        Some(delivery)
    }

    /// Marks a message as delivered.
    pub(super) fn finish(&self, id: MessageId, source: Source) {
        let mut remembered = self.remembered();
        match remembered.messages.get_mut(&id) {
            Some(progress) => *progress = Progress::Delivered,
            // The identifier was displaced while the message waited.
            None => remembered.add(id, source, Progress::Delivered),
        }
    }

    fn remembered(&self) -> MutexGuard<'_, Remembered> {
        lock(&self.0)
    }
}

impl Remembered {
    fn add(&mut self, id: MessageId, source: Source, progress: Progress) {
        self.messages.insert(id, progress);
        let ids = self.by_source.entry(source.clone()).or_default();
        self.counts.remove(&(ids.len(), source.clone()));
        ids.push_back(id);
        self.counts.insert((ids.len(), source));

        if self.messages.len() > MAX_REMEMBERED {
            self.forget_one();
        }
    }

    fn forget_one(&mut self) {
        let Some((count, source)) = self.counts.pop_last() else { return };
        if let Some(ids) = self.by_source.get_mut(&source) {
            if let Some(oldest) = ids.pop_front() {
                self.messages.remove(&oldest);
            }
        }
        if count == 1 {
            self.by_source.remove(&source);
        } else {
            self.counts.insert((count - 1, source));
        }
    }
}
