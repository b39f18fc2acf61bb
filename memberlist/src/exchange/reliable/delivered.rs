//! Remembers delivered message IDs to detect duplicates.
//!
//! Identifiers are random and differ for each receiver, so an attacker cannot block a message by
//! sending its identifier first.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::lock;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::id::MessageId;

/// The limit across all sources.
pub(super) const MAX_REMEMBERED: usize = 65_536;
/// A source is idle after this long without a message. Its automatic retries have ended by then.
const IDLE_AFTER: Duration = Duration::from_secs(300);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How many IDs idle sources keep in total, because an application may resend a message after a
/// long outage.
const KEPT_FOR_IDLE: usize = MAX_REMEMBERED / 16;

/// The sender that an ID is charged to. Peers can't forge each other's source.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    /// A name verified by the transport.
    Verified(NodeId),
    /// An IPv4 address or an IPv6 /64, since one host may own a whole /64.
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

/// Set once the application has the message. If duplicates arrive concurrently, only one is
/// delivered, and another takes over if its stream breaks.
pub(super) type Delivery = Arc<OnceCell<()>>;

/// The messages that were delivered last, or are being delivered.
///
/// When the table is full, the source with the most IDs loses its oldest, so a busy source can't
/// displace a quieter one. Idle sources are evicted first, or former members would fill the table.
#[derive(Default)]
pub(super) struct Delivered(Mutex<Remembered>);

enum Progress {
    /// Not in the application's queue yet.
    Pending(Delivery),
    Delivered,
}

#[derive(Default)]
struct Remembered {
    messages: HashMap<MessageId, Progress>,
    active: Sources,
    idle: Sources,
    idle_checked_at: Option<Instant>,
    delivered_at: Option<Instant>,
}

struct History {
    /// Oldest first.
    ids: VecDeque<MessageId>,
    last_at: Instant,
}

#[derive(Default)]
struct Sources {
    histories: BTreeMap<Source, History>,
    /// Sources ordered by how many IDs they have, for eviction.
    counts: BTreeSet<(usize, Source)>,
    total: usize,
}

impl Delivered {
    pub(super) fn contains(&self, id: MessageId) -> bool {
        matches!(lock(&self.0).messages.get(&id), Some(Progress::Delivered))
    }

    /// Returns `None` if the message was already delivered.
    pub(super) fn begin(&self, id: MessageId, source: Source) -> Option<Delivery> {
        let mut remembered = lock(&self.0);
        match remembered.messages.get(&id) {
            Some(Progress::Pending(delivery)) => return Some(Arc::clone(delivery)),
            Some(Progress::Delivered) => return None,
            None => {}
        }

        let delivery = Delivery::default();
        remembered.add(id, source, Progress::Pending(Arc::clone(&delivery)));
        Some(delivery)
    }

    pub(super) fn finish(&self, id: MessageId, source: Source) {
        let mut remembered = lock(&self.0);
        remembered.delivered_at = Some(Instant::now());
        match remembered.messages.get_mut(&id) {
            Some(progress) => *progress = Progress::Delivered,
            // The ID was evicted while the message waited.
            None => remembered.add(id, source, Progress::Delivered),
        }
    }

    pub(super) fn last_at(&self) -> Option<Instant> {
        lock(&self.0).delivered_at
    }
}

impl Remembered {
    fn add(&mut self, id: MessageId, source: Source, progress: Progress) {
        self.messages.insert(id, progress);
        let known = self.active.remove(&source).or_else(|| self.idle.remove(&source));
        let mut ids = known.map(|history| history.ids).unwrap_or_default();
        ids.push_back(id);
        let now = Instant::now();
        self.active.insert(source, History { ids, last_at: now });

        if self.messages.len() > MAX_REMEMBERED {
            self.find_idle_sources(now);
            let losing =
                if self.idle.total > KEPT_FOR_IDLE { &mut self.idle } else { &mut self.active };
            if let Some(evicted) = losing.evict_one() {
                self.messages.remove(&evicted);
            }
        }
    }

    fn find_idle_sources(&mut self, now: Instant) {
        if self.idle_checked_at.is_some_and(|at| now < at + IDLE_CHECK_INTERVAL) {
            return;
        }
        self.idle_checked_at = Some(now);

        for (source, history) in std::mem::take(&mut self.active).histories {
            let is_idle = history.last_at + IDLE_AFTER <= now;
            let group = if is_idle { &mut self.idle } else { &mut self.active };
            group.insert(source, history);
        }
    }
}

impl Sources {
    fn insert(&mut self, source: Source, history: History) {
        self.total += history.ids.len();
        self.counts.insert((history.ids.len(), source.clone()));
        self.histories.insert(source, history);
    }

    fn remove(&mut self, source: &Source) -> Option<History> {
        let (source, history) = self.histories.remove_entry(source)?;
        self.total -= history.ids.len();
        self.counts.remove(&(history.ids.len(), source));
        Some(history)
    }

    /// Evicts the oldest ID from the source that has the most.
    fn evict_one(&mut self) -> Option<MessageId> {
        let (_, source) = self.counts.last()?.clone();
        let mut history = self.remove(&source)?;
        let oldest = history.ids.pop_front();

        // Shrink, or every former sender would keep its peak allocation.
        if history.ids.len() < history.ids.capacity() / 4 {
            history.ids.shrink_to_fit();
        }
        if !history.ids.is_empty() {
            self.insert(source, history);
        }
        oldest
    }
}
