//! Remembers delivered message IDs to detect duplicates.
//!
//! Identifiers are random and differ for each receiver, so an attacker cannot block a message by
//! sending its identifier first.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use memberlist_protocol::{NodeId, Peer};
use memberlist_transport::lock;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::id::MessageId;

/// The number of identifiers that are remembered, over all sources.
pub(super) const MAX_REMEMBERED: usize = 65_536;
/// The time without a new message after which a source is idle. Its automatic retries have ended by
/// then.
const IDLE_AFTER: Duration = Duration::from_secs(300);
/// The interval at which a full table looks for idle sources.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The number of identifiers that idle sources keep together. An application may repeat a message
/// after a long outage.
const KEPT_FOR_IDLE: usize = MAX_REMEMBERED / 16;

/// The sender to which an identifier is attributed. No peer can forge the source of another peer.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(super) enum Source {
    /// A name that the transport has verified.
    Verified(NodeId),
    /// An IPv4 address, or the first 64 bits of an IPv6 address, because one host may have all
    /// addresses of such a network.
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
/// If several copies arrive at the same time, one of them is delivered. If its stream breaks first,
/// the next copy is delivered.
pub(super) type Delivery = Arc<OnceCell<()>>;

/// The messages that were delivered last, or are being delivered.
///
/// When the table is full, the source with the most IDs loses its oldest, so a busy source can't
/// displace a quieter one. Idle sources are evicted first, or former members would fill the table.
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
    active: Sources,
    idle: Sources,
    idle_checked_at: Option<Instant>,
    delivered_at: Option<Instant>,
}

/// The identifiers of one source.
struct History {
    /// The oldest identifier first.
    ids: VecDeque<MessageId>,
    last_at: Instant,
}

/// The identifiers of a group of sources.
#[derive(Default)]
struct Sources {
    histories: BTreeMap<Source, History>,
    /// The number of identifiers of each source.
    counts: BTreeSet<(usize, Source)>,
    total: usize,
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
        remembered.delivered_at = Some(Instant::now());
        match remembered.messages.get_mut(&id) {
            Some(progress) => *progress = Progress::Delivered,
            // The identifier was displaced while the message waited.
            None => remembered.add(id, source, Progress::Delivered),
        }
    }

    pub(super) fn last_at(&self) -> Option<Instant> {
        self.remembered().delivered_at
    }

    fn remembered(&self) -> MutexGuard<'_, Remembered> {
        lock(&self.0)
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

    /// Removes the oldest identifier of the source that has the most.
    fn evict_one(&mut self) -> Option<MessageId> {
        let (_, source) = self.counts.last()?.clone();
        let mut history = self.remove(&source)?;
        let oldest = history.ids.pop_front();

        // Each former sender would otherwise keep the memory of its longest history.
        if history.ids.len() < history.ids.capacity() / 4 {
            history.ids.shrink_to_fit();
        }
        if !history.ids.is_empty() {
            self.insert(source, history);
        }
        oldest
    }
}
