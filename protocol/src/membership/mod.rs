//! The state machine: one node's part in the protocol.
//!
//! | module | mechanism |
//! |---|---|
//! | `peers` | the selection of peers, with the mesh and the zones |
//! | `zones` | the rules that keep most traffic in the own zone |
//! | `members`, `tombstones` | the member table, the probe ring, and what remains of reaped members |
//! | `transition` | the rules for alive and dead messages |
//! | `suspicion` | the rules and timeouts of suspicions |
//! | `verify` | this node's own pings before a death |
//! | `sessions` | replay protection for packets |
//! | `isolation` | no verdicts while no member answers |
//! | `probe` | failure detection: direct pings, relays, streams |
//! | `relay` | pings for other nodes, and answers to pings |
//! | `awareness` | the health score |
//! | `load` | signs that this host is overloaded |
//! | `refute` | refutation of updates about this node |
//! | `extension` | extensions of records that were lost on the way |
//! | `incoming` | received packets |
//! | `outgoing` | packets to send |
//! | `packet_size` | packet sizes on paths that may lose large packets |
//! | `gossip` | which updates a packet carries, and which members get it |
//! | `eager` | eager rounds of new updates |
//! | `broadcast` | the transmit-limited queue |
//! | `dialect` | the wire format for each peer |
//! | `user_broadcast` | receipt and forwarding of user broadcasts |
//! | `user_rounds` | rounds of user broadcasts, and their budget |
//! | `user_queue` | waiting user broadcasts, and their share of a packet |
//! | `digest`, `view` | view digests, and the confirmation of this node's updates |
//! | `crash` | crash detection through closed streams |
//! | `sync` | when a delta sync starts |
//! | `compare`, `buckets` | the steps of a delta sync |
//! | `exchange` | streams that this node requests |
//! | `push_pull`, `merge` | exchange and merging of whole states |
//! | `join`, `leave` | joining and leaving |
//! | `busy` | retry delays during join bursts |
//! | `claim` | admission of joining nodes, and names that move to another address |
//! | `relocate` | a new address of this node |
//! | `sources` | senders whose updates are accepted |
//! | `meet` | return to the cluster after a restart |
//! | `early_leaves` | leave messages about members that this node has never listed |
//! | `reap` | removal of dead and left members |
//! | `reconnect` | return of failed members |
//! | `seeds` | periodic checks of seeds, which heal splits |
//! | `reconfigure` | changes of settings at run time |
//! | `application` | decisions of the application |
//! | `getters` | the state that callers can read |
//! | `timer`, `scale`, `rate`, `event` | wake-ups, formulas, rate limits, events |

mod application;
mod crash;
mod event;
mod getters;
mod gossip;
mod io;
mod join;
mod local;
mod peers;
mod probe;
mod rate;
mod reconfigure;
pub(crate) mod scale;
mod sync;
pub(crate) mod table;
pub mod testing;
mod timer;
mod user;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

pub use application::Application;
pub use event::{
    CrashEvidence, Death, Event, FailedProbe, Member, OperationId, RelayOutcome, StreamOutcome,
    SuspicionSummary,
};
pub use getters::Pending;
pub use gossip::queue::{Encoded, Invalidates, Relation};
pub use io::exchange::{
    SYNC_TOPIC, StreamEnd, StreamRequest, StreamRequestKind, StreamResponse, WATCH_TOPIC,
};
pub use io::outgoing::Transmit;
pub use join::seeds::SeedSchedule;
pub use table::tombstones::Tombstone;
pub use user::queue::Priority;

pub use crate::observe::{
    AddressFault, Explanation, Finding, Gauges, Health, HealthCause, HealthChange, ProbeOutcome,
    ProbeRecord, QueueGauge, Stall, StreamRecord, SuspicionStatus,
};
pub use crate::printable::Shown;

use self::io::exchange::Exchange;
use self::io::outgoing::Outgoing;
use self::probe::Prober;
use self::probe::awareness::Awareness;
use self::probe::relay::PendingPing;
use self::sync::merge::Merge;
use self::table::members::{Members, Record};
use self::timer::{Timer, TimerKey, Timers};
use self::user::queue::UserQueues;
use crate::config::Config;
use crate::error::{MetaError, Refusal, StartError};
use crate::node::{Node, NodeId, NodeState, Peer, canonical};
use crate::observe::{AddressNotes, History};
use crate::replay::Stamp;
use crate::stats::{DropReason, Stats};
use crate::wire::PacketReader;
use crate::wire::WireFormat;

/// The highest incarnation that a peer may report. A member could not refute an update with a higher one.
pub const MAX_INCARNATION: u32 = (1 << 31) - 1;

/// The maximum by which one update may raise a member's incarnation.
pub const MAX_INCARNATION_JUMP: u32 = 1 << 20;

/// The maximum number of user messages that wait for [`Membership::poll_event`]. No normal burst of packets reaches it.
/// Further messages are dropped and counted.
const MAX_WAITING_MESSAGES: usize = 4096;
/// The number of events for which an empty event queue keeps memory.
const KEPT_EVENTS: usize = 8;

/// The protocol state of one node: SWIM with the Lifeguard extensions, without I/O.
///
/// The state machine has no clock, thread, socket or global randomness. The caller provides the time and transports
/// the bytes. The same seed and the same calls give the same run. There are four kinds of methods:
///
/// - **inputs**: [`handle_packet`](Self::handle_packet), [`handle_timeout`](Self::handle_timeout),
///   [`handle_send_error`](Self::handle_send_error), and for streams
///   [`handle_stream_ping`](Self::handle_stream_ping),
///   [`serve_push_pull`](Self::serve_push_pull) with
///   [`finish_push_pull`](Self::finish_push_pull) or [`tell_busy`](Self::tell_busy),
///   [`handle_stream_response`](Self::handle_stream_response);
/// - **commands**: [`join`](Self::join), [`cancel_join`](Self::cancel_join), [`leave`](Self::leave),
///   [`update_meta`](Self::update_meta), [`ping`](Self::ping), [`broadcast`](Self::broadcast),
///   [`send`](Self::send);
/// - **outputs**: [`poll_transmit`](Self::poll_transmit),
///   [`poll_stream_request`](Self::poll_stream_request), [`poll_event`](Self::poll_event),
///   [`poll_timeout`](Self::poll_timeout);
/// - **getters**: [`members`](Self::members), [`own`](Self::own),
///   [`health_score`](Self::health_score), [`stats`](Self::stats) and others.
///
/// After each input or command, call the first three outputs until they return `None`. Then call `poll_timeout` for
/// the time of the next `handle_timeout`. `now` must not go backwards.
///
/// ```
/// use std::time::Instant;
/// use memberlist_protocol::{Config, Membership, NodeId, wire::Room};
///
/// let id = NodeId::new("a")?;
/// let now = Instant::now();
/// let addr = "127.0.0.1:7946".parse()?;
/// let mut node = Membership::new(Config::lan(), id, addr, Default::default(), 42, now, Box::new(()))?;
/// node.join("127.0.0.1:7947".parse::<std::net::SocketAddr>()?.into());
///
/// let mut packet = Vec::new();
/// let room = Room { head: 0, tail: 0, max_packet_bytes: 1400 };
/// while let Some(transmit) = node.poll_transmit(&mut packet, &mut |_| room) { /* send it */ }
/// while let Some(request) = node.poll_stream_request() { /* open a stream */ }
/// while let Some(event) = node.poll_event() { /* report it to the application */ }
/// let wake_at = node.poll_timeout();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Membership {
    pub(crate) config: Config,
    app: Box<dyn Application + Send>,
    rng: StdRng,
    pub(crate) stats: Stats,
    /// The time of the last input.
    pub(crate) clock: Instant,
    /// This node's name. Its record is in the member table.
    pub(crate) id: NodeId,
    /// This node's incarnation. The record has the same one.
    incarnation: u32,
    refutations: local::refute::RefutationState,
    leaving: bool,
    /// Whether this node has left and tries to join again. It is alive again when a join succeeds.
    returning: bool,
    /// The operation of the leave message, while the message is still being sent.
    leave_operation: Option<OperationId>,
    /// Whether the leave message was repeated at a higher incarnation.
    leave_message_repeated: bool,
    pub(crate) members: Members,
    pub(crate) awareness: Awareness,
    timers: Timers,

    probe_timer: Option<TimerKey>,
    push_pull_timer: Option<TimerKey>,
    prober: Prober,
    isolation: probe::isolation::Isolation,
    /// `None` without replay protection.
    sessions: Option<Box<io::sessions::Sessions>>,
    pending_pings: BTreeMap<u32, PendingPing>,
    relays: usize,
    next_sequence: u32,

    pub(crate) updates: gossip::queue::BroadcastQueue<NodeId, gossip::QueuedUpdate>,
    pub(crate) user: UserQueues,
    /// A random number that identifies this run. Together with its sequence number, it identifies a broadcast.
    broadcast_epoch: u32,
    broadcasts_made: u64,
    seen_broadcasts: user::receive::SeenBroadcasts,
    gossip_timer: Option<TimerKey>,
    gossip_phase: Instant,
    eager: gossip::eager::Eager,
    load: probe::load::Load,
    reconnect_timer: Option<TimerKey>,
    /// Bytes that the outer layers add to a packet.
    outer_overhead: usize,
    /// The packet size that every peer accepts at any time.
    assured_packet_bytes: usize,
    /// Packets up to this size are not lost on any path. See `packet_size`.
    safe_packet_bytes: usize,
    /// Whether packets carry a checksum.
    checksum: bool,

    sources: join::sources::Sources,
    meeting: join::rediscover::Meeting,
    relocation: local::relocate::Relocation,
    pub(crate) addresses: AddressNotes,
    /// Joining nodes that the application has admitted, until their announcements are merged.
    admitted: VecDeque<Node>,

    exchanges: BTreeMap<OperationId, Exchange>,
    deferred_joins: BTreeMap<OperationId, join::backoff::DeferredJoin>,
    join_burst: Option<join::backoff::JoinBurst>,
    serving: usize,
    merges: VecDeque<Merge>,
    /// When the next slice of a merge is due.
    merge_due: Option<Instant>,
    next_operation: NonZeroU64,
    pub(crate) sync: sync::schedule::DeltaSync,
    own_update: Option<local::confirm::OwnUpdate>,
    pub(crate) history: History,
    crash: crash::CrashDetection,
    topology: peers::Topology,
    zones: peers::own_zone::ZoneState,

    outbox: VecDeque<Outgoing>,
    requests: VecDeque<StreamRequest>,
    pub(crate) events: VecDeque<Event>,
    /// The number of user messages among the events.
    waiting_messages: usize,
    scratch: Vec<u8>,
    reader: PacketReader,
}

/// Checks the arguments of a new node. Returns the address in its canonical form.
fn check_start(config: &Config, addr: SocketAddr, meta: &Bytes) -> Result<SocketAddr, StartError> {
    config.validate()?;
    let (len, limit) = (meta.len(), config.max_meta_bytes);
    if len > limit {
        return Err(MetaError { len, limit }.into());
    }
    let addr = canonical(addr);
    if addr.port() == 0 || addr.ip().is_unspecified() || addr.ip().is_multicast() {
        return Err(StartError::Address(addr));
    }
    Ok(addr)
}

impl Membership {
    /// Creates a node that is alive and has no other members.
    ///
    /// `seed` determines every random choice. Outside of tests it must come from the system's random generator.
    ///
    /// # Errors
    /// Fails if the settings, the address or the meta are invalid.
    pub fn new(
        config: Config,
        id: NodeId,
        addr: SocketAddr,
        meta: Bytes,
        seed: u64,
        now: Instant,
        app: Box<dyn Application + Send>,
    ) -> Result<Self, StartError> {
        let addr = check_start(&config, addr, &meta)?;
        let mut rng = table::members::seeded_rng(seed);
        let members = Members::new(config.max_tombstones, &mut rng);
        let has_stamps = app.has_keys() && config.wire_format == WireFormat::Native;
        let mut machine = Self {
            updates: gossip::queue::BroadcastQueue::new(rng.random()),
            user: UserQueues::new(rng.random()),
            awareness: Awareness::new(config.awareness_max_multiplier),
            assured_packet_bytes: config.max_packet_bytes,
            safe_packet_bytes: usize::MAX,
            checksum: config.checksum,
            eager: gossip::eager::Eager::new(&config, now),
            load: probe::load::Load::default(),
            crash: crash::CrashDetection::new(app.supports_idle_streams()),
            topology: peers::Topology::new(app.needs_connections()),
            zones: peers::own_zone::ZoneState::default(),
            sessions: has_stamps.then(|| io::sessions::Sessions::new(rng.random())),
            config,
            app,
            next_sequence: rng.random(),
            broadcast_epoch: rng.random(),
            seen_broadcasts: user::receive::SeenBroadcasts::new(rng.random()),
            rng,
            stats: Stats::default(),
            clock: now,
            id: id.clone(),
            incarnation: 0,
            refutations: local::refute::RefutationState::new(now),
            leaving: false,
            returning: false,
            leave_operation: None,
            leave_message_repeated: false,
            members,
            timers: Timers::default(),
            probe_timer: None,
            push_pull_timer: None,
            prober: Prober::default(),
            isolation: probe::isolation::Isolation::default(),
            pending_pings: BTreeMap::new(),
            relays: 0,
            broadcasts_made: 0,
            gossip_timer: None,
            gossip_phase: now,
            reconnect_timer: None,
            outer_overhead: 0,
            sources: join::sources::Sources::default(),
            meeting: join::rediscover::Meeting::default(),
            relocation: local::relocate::Relocation::default(),
            addresses: AddressNotes::default(),
            admitted: VecDeque::new(),
            exchanges: BTreeMap::new(),
            deferred_joins: BTreeMap::new(),
            join_burst: None,
            serving: 0,
            merges: VecDeque::new(),
            merge_due: None,
            next_operation: NonZeroU64::MIN,
            sync: sync::schedule::DeltaSync::new(now),
            own_update: None,
            history: History::default(),
            outbox: VecDeque::new(),
            requests: VecDeque::new(),
            events: VecDeque::new(),
            waiting_messages: 0,
            scratch: Vec::new(),
            reader: PacketReader::default(),
        };
        machine.start(Node::new(id, addr, meta, machine.config.versions()), now);
        Ok(machine)
    }

    /// Announces this node, and starts periodic work at random offsets.
    ///
    /// Without the offsets, nodes that start together would send their packets at the same times.
    fn start(&mut self, mut node: Node, now: Instant) {
        node.extensions = self.own_extensions();
        self.gossip_phase = now + self.random_part(self.config.gossip_interval);
        self.restart_probing(now);
        self.restart_push_pull(now);
        self.announce_self(node, None, now);
    }

    fn random_part(&mut self, of: Duration) -> Duration {
        of.mul_f64(self.rng.random::<f64>())
    }

    // ---- inputs -------------------------------------------------------------------------------

    /// Does the work that is due.
    ///
    /// Call it at the time that [`poll_timeout`](Self::poll_timeout) returns. Earlier or additional calls do no harm. A
    /// call merges at most one slice of a large state.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.clock = now;
        if let Some(due) = self.timers.next().filter(|due| *due <= now) {
            self.load.note(due, now);
        }
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::ProbeTick => self.probe_tick(now),
                Timer::ProbeTimeout(sequence) => self.probe_timeout(sequence, now),
                Timer::ProbeDeadline(sequence) => self.probe_deadline(sequence, now),
                Timer::GossipTick => self.gossip_tick(now),
                Timer::EagerRound => self.eager_round(now),
                Timer::UserRound => self.user_round(now),
                Timer::SyncDue => self.sync_due(now),
                Timer::PushPullTick => self.push_pull_tick(now),
                Timer::JoinRetry(id) => self.retry_join(id),
                Timer::ReconnectTick => self.reconnect_tick(now),
                Timer::Suspicion(id) => self.suspicion_expired(&id, now),
                Timer::PingExpiry(sequence) => self.ping_expired(sequence, now),
                Timer::RelayNack(sequence) => self.relay_late(sequence),
                Timer::WatchTick => self.watch_tick(now),
                Timer::Inquiry(id) => self.inquiry_due(&id, now),
                Timer::CheckReturn(id) => self.check_return(&id, now),
                Timer::RepeatPing(sequence) => self.repeat_ping(sequence, now),
                Timer::LifeSign(id, times) => self.repeat_life_sign(&id, times, now),
            }
        }
        self.release_packets(now);
        self.merge_slice(now);
        self.check_ring(now);
    }

    /// Reports that a packet to this peer could not be sent, for example because the network is unreachable.
    ///
    /// If it was the ping of the running probe, relays are asked at once.
    pub fn handle_send_error(&mut self, to: &Peer, now: Instant) {
        self.stats.send_errors += 1;
        self.probe_send_failed(to, now);
    }

    /// Sets how many bytes the outer layers (label and encryption) add to a packet, and whether they authenticate it.
    ///
    /// Authenticated packets carry no checksum. Both values may change at any time, and also apply to queued updates.
    ///
    /// The caller must make sure that an announcement always fits a packet. It needs space for the longest meta, this
    /// node's name, [`ALIVE_FIXED_BYTES`](crate::ALIVE_FIXED_BYTES) and the outer layers. Otherwise this node cannot
    /// refute its own death.
    pub fn set_outer_layers(&mut self, overhead_bytes: usize, authenticate: bool) {
        self.outer_overhead = overhead_bytes + self.stamp_bytes();
        self.checksum = self.config.checksum && !authenticate;
        self.drop_what_fits_no_packet();
    }

    fn stamp_bytes(&self) -> usize {
        self.own_session().map_or(0, |_| Stamp::BYTES)
    }

    /// Sets the packet size that every peer accepts at any time. Call this if the limit differs between peers.
    ///
    /// Queued updates must fit this size, since they may be sent to any member. The default and upper limit is
    /// [`Config::max_packet_bytes`].
    pub fn set_assured_packet_bytes(&mut self, bytes: usize) {
        self.assured_packet_bytes = bytes.min(self.config.max_packet_bytes);
        self.drop_what_fits_no_packet();
    }

    /// Counts a packet or message that the caller has dropped.
    pub fn count_drop(&mut self, reason: DropReason) {
        self.stats.count_drop(reason);
    }

    // ---- outputs ------------------------------------------------------------------------------

    /// Returns the next event for the application.
    pub fn poll_event(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        if matches!(&event, Event::BroadcastDone(id) if self.leave_operation == Some(*id)) {
            self.leave_operation = None;
        }
        self.waiting_messages -= usize::from(matches!(event, Event::UserMessage { .. }));
        if self.events.is_empty() {
            // Frees the memory of a burst.
            self.events.shrink_to(KEPT_EVENTS);
        }
        Some(event)
    }

    /// Returns the event that [`poll_event`](Self::poll_event) returns next.
    ///
    /// The [`Event::UserState`] of a seed is directly followed by the [`Event::JoinDone`] of that join.
    pub fn peek_event(&self) -> Option<&Event> {
        self.events.front()
    }

    /// Returns the next stream to open. Answer each request once with
    /// [`handle_stream_response`](Self::handle_stream_response).
    pub fn poll_stream_request(&mut self) -> Option<StreamRequest> {
        self.requests.pop_front()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next. If the time has passed, call it at once, but
    /// after packets that have already arrived.
    pub fn poll_timeout(&self) -> Option<Instant> {
        [self.timers.next(), self.merge_due].into_iter().flatten().min()
    }

    // ---- shared by several modules ------------------------------------------------------------

    pub(crate) fn own_record(&self) -> &Record {
        // `new` inserts this node's record, and it is never reaped.
        match self.members.get(self.id.as_str()) {
            Some(record) => record,
            None => unreachable!("the own record is never removed"),
        }
    }

    pub(crate) fn is_self(&self, name: &str) -> bool {
        self.id.as_str() == name
    }

    /// Makes a random choice, so that about `wanted` of all live members get `true`.
    fn is_one_of(&mut self, wanted: f64) -> bool {
        let others = self.members.live().saturating_sub(2).max(1);
        let chance = wanted / others as f64;
        chance >= 1.0 || self.rng.random::<f64>() < chance
    }

    fn next_sequence(&mut self) -> u32 {
        let sequence = self.next_sequence;
        self.next_sequence = sequence.wrapping_add(1);
        sequence
    }

    fn next_operation(&mut self) -> OperationId {
        let id = self.next_operation;
        self.next_operation = id.saturating_add(1);
        OperationId(id)
    }

    fn change_health(&mut self, delta: i32, cause: HealthCause, now: Instant) {
        // Without health-aware probes, nothing would lower the score again.
        if self.config.lifeguard.health_aware_probe && self.awareness.apply(delta) {
            let score = self.awareness.score();
            self.history.note_health(HealthChange { at: now, score, cause });
            self.events.push_back(Event::HealthChanged(score));
        }
    }

    /// Makes this node alive at its next incarnation, and announces it.
    fn announce_self(&mut self, node: Node, done: Option<OperationId>, now: Instant) {
        self.incarnation += 1;
        let node = Arc::new(node);
        let position = match self.members.position(self.id.as_str()) {
            Some(position) => position,
            None => {
                let record = Record::new(Arc::clone(&node), 0, NodeState::Dead, now);
                self.members.insert(record, &mut self.rng)
            }
        };
        self.members.set_incarnation(position, self.incarnation);
        let record = self.members.at(position);
        let was = record.state();
        let changed = record.node != node;
        self.members.set_node(position, node);
        if was != NodeState::Alive {
            self.members.at_mut(position).death = None;
            self.members.set_state(position, NodeState::Alive, now);
        }
        self.queue_own_alive(done, now);
        let member = self.members.at(position).to_member();
        if was.is_gone() {
            self.events.push_back(Event::Joined(member));
        } else if changed {
            self.events.push_back(Event::Updated(member));
        }
    }
}

/// Returns the number of entries by which a large collection grows. Doubling would leave half of the memory unused.
fn growth(len: usize) -> usize {
    len / 8 + 16
}
