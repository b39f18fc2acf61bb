//! The handle of a node, for applications.
//!
//! Most methods of [`Memberlist`] either read the published view, or send a `Command` to the driver. Other modules have
//! further methods:
//!
//! | module | methods |
//! |---|---|
//! | `builder` | starting a node |
//! | `join` | seeds |
//! | `events` | watching members, and waiting for them |
//! | `state` | member state, and `owner_of` |
//! | `requests` | `request` |
//! | `keys` | `keys` |
//! | `driver::notify` | `wait_for_remote_states` |
//! | [`weak`] | `downgrade` |

pub(crate) mod builder;
pub(crate) mod join;
pub(crate) mod member_state;
mod owner;
pub(crate) mod weak;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use memberlist_protocol::wire::{Dialect, WireFormat};
use memberlist_protocol::{
    ExchangeError, Explanation, Health, Member, NodeId, NodeState, Peer, Priority, Relation, Stats,
    Tombstone,
};
use memberlist_transport::Transport;
use tokio::sync::{Mutex, Notify, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::command::{Broadcasted, Command};
use crate::config::Config;
use crate::error::{
    Closed, JoinError, LeaveError, PingError, ReconfigureError, SeedResult, SendError, UpdateError,
};
use crate::events::subscription::{Capacity, Subscription};
use crate::exchange::reliable::MessageId;
use crate::exchange::shared::Shared;
use crate::metrics::sample::Drops;
use crate::seeds::Seeds;
use crate::seeds::resolve::Resolver;
use crate::stream::context::StreamContext;
use crate::stream::lanes::Lanes;

/// The interval at which a leaving node checks whether its broadcasts have been sent.
const LEAVE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

macro_rules! handle {
    ($($default:tt)*) => {
        /// A handle to a node: joins a cluster, lists its members and sends messages.
        ///
        /// Clones are cheap, and all of them refer to the same node. The node runs on its own tasks until
        /// [`shutdown`](Self::shutdown) is called or the last clone is dropped. Neither of these sends a leave
        /// message, so call [`leave`](Self::leave) first. Otherwise the other members report a failure.
        ///
        /// Methods that only read, such as [`members`](Self::members), never wait for the node, and may be called in a
        /// delegate. Futures may be dropped at any time. If the future of a join is dropped, the node stops dialling.
        pub struct Memberlist<T: Transport $($default)*> {
            pub(crate) inner: Arc<Inner<T>>,
        }
    };
}

#[cfg(feature = "net")]
handle!(= memberlist_transport_net::NetTransport);
#[cfg(not(feature = "net"))]
handle!();

pub(crate) struct Inner<T: Transport> {
    pub(crate) transport: Arc<T>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) commands: mpsc::Sender<Box<Command>>,
    pub(crate) config: Config,
    pub(crate) context: StreamContext,
    pub(crate) lanes: Lanes<T::Stream>,
    pub(crate) join_permits: Semaphore,
    /// The caller whose broadcast is next holds this lock. So a broadcast cannot overtake an earlier one that waits for
    /// room.
    pub(crate) broadcast_turn: Mutex<()>,
    pub(crate) resolver: Arc<Resolver>,
    /// Wakes the callers of `seed_results`.
    pub(crate) seed_results_changed: Notify,
    pub(crate) seed_tasks: std::sync::Mutex<crate::handle::join::tasks::SeedTasks>,
}

impl<T: Transport> Inner<T> {
    /// If an exchange failed because of its label or key, counts this among the state machine's dropped data.
    pub(crate) async fn count_layer_error(&self, error: Option<&ExchangeError>) {
        if let Some(ExchangeError::Layer { reason, .. }) = error {
            // An error means that the node is shut down.
            let _ = self.commands.send(Command::CountDrop { reason: *reason }.into()).await;
        }
    }

    /// Returns the format in which this node sends to a peer.
    pub(crate) async fn dialect_for(&self, peer: &Peer) -> Result<Dialect, Closed> {
        let format = self.context.format;
        if format != WireFormat::Mixed {
            return Ok(format.for_unknown_peers());
        }
        let (reply, answer) = oneshot::channel();
        let peer = peer.clone();
        self.commands.send(Command::Dialect { peer, reply }.into()).await.map_err(|_| Closed)?;
        answer.await.map_err(|_| Closed)
    }
}

impl<T: Transport> Clone for Memberlist<T> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<T: Transport> fmt::Debug for Memberlist<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memberlist")
            .field("name", &self.inner.shared.id)
            .field("addr", &self.addr())
            .finish_non_exhaustive()
    }
}

impl<T: Transport> Memberlist<T> {
    pub(crate) fn of(inner: Arc<Inner<T>>) -> Self {
        Self { inner }
    }

    // ---- reading ------------------------------------------------------------------------------

    /// Returns this node's name.
    pub fn name(&self) -> &str {
        self.inner.shared.id.as_str()
    }

    /// Returns the address that this node advertises to other members.
    pub fn addr(&self) -> SocketAddr {
        self.inner.transport.advertise_addr()
    }

    /// Returns the transport that this node was started with.
    pub fn transport(&self) -> &T {
        &self.inner.transport
    }

    /// Returns the live members, sorted by name.
    ///
    /// These are the alive and the suspect members, including this node.
    pub fn members(&self) -> Vec<Member> {
        self.inner.shared.hub.live_members()
    }

    /// Returns the members that are alive and not suspect, sorted by name.
    pub fn alive_members(&self) -> Vec<Member> {
        let all = self.inner.shared.hub.members();
        all.iter().filter(|member| member.state == NodeState::Alive).cloned().collect()
    }

    /// Returns all known members, sorted by name.
    ///
    /// Dead members and members that left are included until they are [forgotten](crate::Event::Forgotten).
    /// The list is shared: repeated calls are cheap while nothing changes.
    pub fn known_members(&self) -> Arc<[Member]> {
        self.inner.shared.hub.members()
    }

    /// Returns the member with this name, whatever its state.
    ///
    /// Returns `None` if the member is unknown or was forgotten: see [`tombstone`](Self::tombstone).
    pub fn member(&self, name: &str) -> Option<Member> {
        self.inner.shared.hub.member(name)
    }

    /// Returns the number of live members, including this node.
    pub fn member_count(&self) -> usize {
        self.inner.shared.hub.live_count()
    }

    /// Returns this node as it is announced to the cluster.
    pub fn local_member(&self) -> Option<Member> {
        self.member(self.name())
    }

    /// Returns this node as it is announced to the cluster.
    #[deprecated(note = "renamed to `local_member`")]
    pub fn own(&self) -> Option<Member> {
        self.local_member()
    }

    /// Returns the health score of this node: 0 is healthy, above 0 is degraded.
    ///
    /// A degraded node probes `score + 1` times more slowly.
    pub fn health_score(&self) -> u32 {
        self.inner.shared.health.load(Ordering::Relaxed)
    }

    /// Returns what this node has dropped since its start.
    pub fn drops(&self) -> Drops {
        self.inner.context.drops.snapshot()
    }

    /// Returns the number of user messages that were dropped because the application was slow.
    ///
    /// Only messages that arrive in packets are dropped.
    pub fn messages_dropped(&self) -> u64 {
        self.drops().messages
    }

    /// Returns the number of application states that were dropped because the delegate was slow.
    ///
    /// States are dropped when [`max_waiting_state_bytes`](Config::max_waiting_state_bytes) of them are
    /// queued.
    pub fn user_states_dropped(&self) -> u64 {
        self.drops().user_states
    }

    /// Returns the number of ping results that were dropped because the delegate was slow.
    pub fn ping_results_dropped(&self) -> u64 {
        self.drops().ping_results
    }

    /// Returns the number of outgoing packets that were dropped because the network had no room for them.
    ///
    /// A transport may drop further packets, which it counts itself.
    pub fn packets_dropped(&self) -> u64 {
        self.drops().packets
    }

    /// Returns the number of packets that this node sent over a stream, because they were too large for the path to the
    /// member.
    ///
    /// See [`safe_packet_bytes`](memberlist_transport::Transport::safe_packet_bytes).
    pub fn packets_rerouted(&self) -> u64 {
        self.inner.context.drops.snapshot().rerouted
    }

    /// Returns the number of inbound streams that were closed or rejected because of a limit.
    ///
    /// The limits are [`max_inbound_streams`](Config::max_inbound_streams) and
    /// [`max_buffered_stream_bytes`](Config::max_buffered_stream_bytes). Push/pulls that were asked to retry
    /// are counted in [`Stats::joins_deferred`] instead.
    pub fn streams_refused(&self) -> u64 {
        self.drops().streams
    }

    /// Subscribes to the events of this node.
    ///
    /// The first event is a [snapshot](crate::Event::Snapshot) of the members at the time of this call. A member in the
    /// snapshot has no `Joined` event of its own.
    ///
    /// Every subscriber receives every later event. If more than [`event_capacity`](Config::event_capacity)
    /// events wait, a new snapshot replaces them and reports how many events were missed.
    pub fn subscribe(&self) -> Subscription {
        let shared = &self.inner.shared;
        let capacity = Capacity { events: self.inner.config.event_capacity, others: None };
        Subscription(shared.hub.subscribe(capacity))
    }

    /// Returns the counters of this node.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn stats(&self) -> Result<Stats, Closed> {
        self.ask(|reply| Command::Stats { reply }).await
    }

    /// Explains why a member is in its state.
    ///
    /// The explanation contains:
    ///
    /// - when the last message of the member arrived;
    /// - the results of this node's probes, for each leg: direct, indirect and over a stream;
    /// - the members that suspect it, and when the suspicion expires;
    /// - conclusions, such as a route that works in one direction only.
    ///
    /// The [`Display`](std::fmt::Display) of the explanation is a string for operators. Returns `None` if this node has
    /// no record of a member with this name.
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(why) = node.explain("cache-7").await? {
    ///     println!("{why}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn explain(&self, name: &str) -> Result<Option<Explanation>, Closed> {
        let name = name.into();
        self.ask(|reply| Command::Explain { name, reply }).await
    }

    /// Explains the [`health_score`](Self::health_score) of this node.
    ///
    /// The report contains the causes of changes, stalls of this process, and whether packets arrive at all.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn health(&self) -> Result<Health, Closed> {
        self.ask(|reply| Command::Health { reply }).await
    }

    /// Returns the current settings of the protocol.
    ///
    /// To change them, see [`reconfigure`](Self::reconfigure).
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn settings(&self) -> Result<memberlist_protocol::Config, Closed> {
        self.ask(|reply| Command::Settings { reply }).await
    }

    /// Changes settings of the protocol while the node runs.
    ///
    /// Intervals, timeouts and multipliers can be changed. Probing, gossip and exchanges can be enabled
    /// and disabled. Start from the current [`settings`](Self::settings).
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut settings = node.settings().await?;
    /// settings.probe_interval = std::time::Duration::from_secs(2);
    /// node.reconfigure(settings).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if a setting is invalid, or a changed setting needs a restart. Then no setting changes.
    pub async fn reconfigure(
        &self,
        settings: memberlist_protocol::Config,
    ) -> Result<(), ReconfigureError> {
        let settings = Box::new(settings);
        Ok(self.ask(|reply| Command::Reconfigure { settings, reply }).await??)
    }

    /// Returns the last round-trip time of each known member that has answered a direct ping of this node.
    ///
    /// [`explain`](Self::explain) has the same value for one member.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn round_trips(&self) -> Result<Vec<(NodeId, Duration)>, Closed> {
        self.ask(|reply| Command::RoundTrips { reply }).await
    }

    /// Returns when and why a forgotten member left or failed.
    ///
    /// A member is forgotten after it has been dead or left for
    /// [`gossip_to_the_dead_time`](memberlist_protocol::Config::gossip_to_the_dead_time). Returns `None` if
    /// the member was never forgotten, has returned, or is not among the last
    /// [`max_tombstones`](memberlist_protocol::Config::max_tombstones).
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn tombstone(&self, name: &str) -> Result<Option<Tombstone>, Closed> {
        let name = name.into();
        self.ask(|reply| Command::Tombstone { name, reply }).await
    }

    // ---- membership ---------------------------------------------------------------------------

    /// Joins a cluster through *seeds*, which are addresses of some of its members.
    ///
    /// Pass one [`SocketAddr`] or string, or several of either. All seeds are tried at the same time, and each has its own
    /// result. A string is written as `[name/]host[:port]`. The host is an IP address or a host name. The default port is
    /// [`Config::default_port`]. The name is optional, and says which node is expected at the address.
    ///
    /// A host name may have many addresses, of which up to 256 are used. The node contacts three of them at first, in
    /// random order. It contacts further addresses only if they belong to no known member. See [the
    /// manual](crate::guide::operating#names-with-many-addresses).
    ///
    /// If a seed is busy, it sends a retry delay and the addresses of other members. The node makes up to ten attempts,
    /// the last one within three times [`stream_timeout`](memberlist_protocol::Config::stream_timeout).
    ///
    /// If this node has left the cluster, a join makes it alive again.
    ///
    /// Link-local IPv6 addresses (`fe80::…`) do not work: they are valid on one interface only, and members
    /// pass addresses on.
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) -> Result<(), Box<dyn std::error::Error>> {
    /// for seed in node.join(["10.0.0.1", "seed.example.com:8000", "[2001:db8::1]:7946"]).await? {
    ///     println!("{}: joined {}", seed.seed, seed.is_joined());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// When this method returns, this node has the list of members. The other members learn about this node a
    /// moment later. The first node of a cluster may reach only itself. That is no error, and
    /// [`SeedResult::is_own`] reports it.
    ///
    /// A node may restart at another address before the cluster has detected its failure. Its name is then still in
    /// use, and the join is repeated until the name is free.
    ///
    /// # Errors
    /// Fails if no seed admits this node. Each attempt has its reason, such as
    /// [`ExchangeError::Rejected`](memberlist_protocol::ExchangeError::Rejected).
    pub async fn join<Form>(&self, seeds: impl Seeds<Form>) -> Result<Vec<SeedResult>, JoinError> {
        self.join_all(seeds.into_texts(), false).await
    }

    /// Leaves the cluster. The other members then report this node as left, not as failed.
    ///
    /// This method waits until the leave message and all accepted broadcasts have been sent. Until it is shut down, the
    /// node still answers other members, but no node can join the cluster through it. The node itself may join again.
    ///
    /// # Errors
    /// Returns [`LeaveError::Timeout`] if the leave message was not sent within the timeout, and
    /// [`LeaveError::BroadcastsUnsent`] if some broadcasts were not. The node has left in both cases.
    pub async fn leave(&self, timeout: Duration) -> Result<(), LeaveError> {
        // `None` means that the sum is too large for an `Instant`. There is no deadline then.
        let deadline = Instant::now().checked_add(timeout);
        let leaving = self.ask(|reply| Command::Leave { reply });
        match tokio::time::timeout(timeout, leaving).await {
            Ok(done) => done?,
            Err(_) => return Err(LeaveError::Timeout(timeout)),
        }
        loop {
            match self.ask(|reply| Command::UnsentBroadcasts { reply }).await? {
                0 => return Ok(()),
                unsent if deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                    return Err(LeaveError::BroadcastsUnsent { unsent, timeout });
                }
                _ => sleep(LEAVE_CHECK_INTERVAL).await,
            }
        }
    }

    /// Stops the node and closes its transport, without a leave message.
    ///
    /// This method waits until the port is free. Further calls do nothing.
    pub async fn shutdown(&self) {
        // An error means that the node is shut down already.
        let _ = self.ask(|reply| Command::Shutdown { reply }).await;
        self.inner.lanes.clear();
        self.inner.transport.close().await;
    }

    // ---- messages -----------------------------------------------------------------------------

    /// Changes the meta of this node and announces it to the cluster.
    ///
    /// This method waits until the announcement has been sent as often as every update, or until a newer announcement
    /// replaces it. If no other member is alive, it returns at once, and later members receive the meta when they join.
    /// For a time limit like that of Go's `UpdateNode`, use `tokio::time::timeout`. If the future is dropped, the meta stays
    /// changed, and the node continues to announce it.
    ///
    /// # Errors
    /// Fails if the meta is too long. Then nothing changes.
    pub async fn update_meta(&self, meta: impl Into<Bytes>) -> Result<(), UpdateError> {
        let meta = meta.into();
        let sent = self.ask(|reply| Command::UpdateMeta { meta, reply }).await??;
        Ok(sent.await.map_err(|_| Closed)?)
    }

    /// Pings a live member with a packet and returns the round-trip time.
    ///
    /// # Errors
    /// Fails if the name is not that of a live member, or the member does not answer within
    /// [`probe_timeout`](memberlist_protocol::Config::probe_timeout).
    pub async fn ping(&self, name: &str) -> Result<Duration, PingError> {
        self.check_open()?;
        let peer = self.live_peer(name).ok_or_else(|| PingError::NotAMember(name.to_owned()))?;
        let addr = peer.addr;
        match self.ask(|reply| Command::Ping { peer, reply }).await? {
            Some(rtt) => Ok(rtt),
            None => {
                let (name, timeout) = (name.to_owned(), self.settings().await?.probe_timeout);
                Err(PingError::NoAnswer { name, addr, timeout })
            }
        }
    }

    /// Sends a message to the applications of all other members.
    ///
    /// The members pass the message on. Each application receives it once, usually within 100 ms. Messages
    /// have no order. Delivery is best effort, but a member rarely misses a message; see also
    /// [`send_reliable`](Self::send_reliable).
    ///
    /// [`user_broadcast_bytes_per_second`](memberlist_protocol::Config::user_broadcast_bytes_per_second) limits the total
    /// rate of all senders in a cluster, and [the manual](crate::guide::dissemination#user-broadcasts) has the formula.
    /// Above the rate, this method waits for room, which slows a fast sender down. If the future is dropped while it
    /// waits, nothing is sent.
    ///
    /// If there is no other member, broadcasts are queued. They are sent to each member that joins within 10 s after
    /// the first new member. Only the newest 64 KiB are kept.
    ///
    /// In Go's format, members do not pass broadcasts on, and a broadcast does not name its sender. This node sends the
    /// broadcast to each member itself, in rare cases more than once. In a mixed cluster, a member may receive a
    /// broadcast in both formats.
    ///
    /// The payload is owned or static, since it is not copied. Pass a borrowed string as `text.to_owned()`.
    ///
    /// # Errors
    /// Fails if the message does not fit into a packet, or this node has left.
    pub async fn broadcast(&self, payload: impl Into<Bytes>) -> Result<(), SendError> {
        self.broadcast_with(payload, Relation::Unique, Priority::Normal).await
    }

    /// Sends a [`broadcast`](Self::broadcast) with a priority. It can replace older broadcasts that are still queued.
    ///
    /// The relation selects the queued broadcasts that the new one replaces: those with the same name, or those for
    /// which a function returns true.
    ///
    /// # Errors
    /// The same as for [`broadcast`](Self::broadcast).
    pub async fn broadcast_with(
        &self,
        payload: impl Into<Bytes>,
        relation: Relation<Arc<str>>,
        priority: Priority,
    ) -> Result<(), SendError> {
        let (payload, mut relation) = (payload.into(), relation);
        let _turn = self.inner.broadcast_turn.lock().await;
        loop {
            let payload = payload.clone();
            let command = |reply| Command::Broadcast { payload, relation, priority, reply };
            let delay = match self.ask(command).await? {
                Broadcasted::Done(result) => return Ok(result?),
                Broadcasted::Later(same, delay) => {
                    relation = same;
                    delay
                }
            };
            tokio::select! {
                biased;
                () = self.inner.commands.closed() => return Err(Closed.into()),
                () = sleep(delay) => {}
            }
        }
    }

    /// Notifies the node that [`Delegate::has_broadcasts`](crate::Delegate::has_broadcasts) now returns true.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn broadcasts_available(&self) -> Result<(), Closed> {
        self.inner.commands.send(Command::BroadcastsAvailable.into()).await.map_err(|_| Closed)
    }

    /// Sends a message to one member in one packet. Delivery is best effort.
    ///
    /// # Errors
    /// Fails if the message does not fit into a packet, or the name is not that of a live member.
    pub async fn send(&self, name: &str, payload: impl Into<Bytes>) -> Result<(), SendError> {
        self.check_open()?;
        let to = self.live_peer(name).ok_or_else(|| SendError::NotAMember(name.to_owned()))?;
        self.send_to(to, payload).await
    }

    /// Sends a message to any address in one packet, as [`send`](Self::send) does.
    ///
    /// # Errors
    /// Fails if the message does not fit into a packet, or the address has port 0 or an unspecified IP address.
    pub async fn send_to(
        &self,
        to: impl Into<Peer>,
        payload: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        let (to, payload): (Peer, Bytes) = (to.into(), payload.into());
        if to.addr.port() == 0 || to.addr.ip().is_unspecified() {
            return Err(SendError::NoAddress(to.addr));
        }
        Ok(self.ask(|reply| Command::Send { to, payload, reply }).await??)
    }

    /// Sends a message of at most 20 MiB to one member over a stream.
    ///
    /// This method waits until the message is in the queue of the member's application. So a slow application
    /// slows the sender down. At most 32 messages to one member are on their way, and further calls wait.
    ///
    /// **Do not await this method in the loop that reads messages.** If two nodes do so, and both queues are full, each
    /// waits for the other without end. Use [`request`](Self::request) for answers, or send from another task. A message
    /// that waits for longer than `stream_timeout` is logged, and counts in `memberlist.messages.delayed`.
    ///
    /// The receiver gets the sender's name, and delivers the message once: see
    /// [`UserMessage::origin`](crate::UserMessage::origin). If a stream breaks without a receipt, the message
    /// is sent again for up to [`stream_timeout`](memberlist_protocol::Config::stream_timeout) after the first break.
    ///
    /// Members of Go memberlist receive the message without a name, and in one attempt only. When this method returns,
    /// they have read the message, but their application may not have it yet. Similar limits apply to members of
    /// [older releases](crate::guide::upgrading).
    ///
    /// # Errors
    /// Fails if the member could not be reached, or did not confirm the message. It may have received the message in
    /// spite of the error. To send the message again without a second delivery, use
    /// [`send_reliable_with_id`](Self::send_reliable_with_id).
    pub async fn send_reliable(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        self.send_over_stream(name, None, payload.into()).await
    }

    /// Sends a message as [`send_reliable`](Self::send_reliable) does, with an identifier from the caller.
    ///
    /// After an error, the same message may be sent again with the same identifier. It is delivered once.
    ///
    /// A member remembers the identifiers of the last 65,536 delivered messages. Above that, the sender with
    /// the most identifiers loses its oldest one. A restarted member remembers none.
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) {
    /// let id = node.new_message_id();
    /// while let Err(error) = node.send_reliable_with_id("db-3", id, "order 17").await {
    ///     println!("{error}");
    ///     tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The same as for [`send_reliable`](Self::send_reliable).
    pub async fn send_reliable_with_id(
        &self,
        name: &str,
        id: MessageId,
        payload: impl Into<Bytes>,
    ) -> Result<(), SendError> {
        self.send_over_stream(name, Some(id), payload.into()).await
    }

    /// Returns a new, unique identifier for a message.
    pub fn new_message_id(&self) -> MessageId {
        self.inner.context.reliable.new_id()
    }

    /// Returns the number of repeated reliable messages that this node did not deliver a second time.
    pub fn messages_repeated(&self) -> u64 {
        self.inner.context.drops.snapshot().repeated
    }

    async fn send_over_stream(
        &self,
        name: &str,
        id: Option<MessageId>,
        payload: Bytes,
    ) -> Result<(), SendError> {
        self.check_open()?;
        let to = self.live_peer(name).ok_or_else(|| SendError::NotAMember(name.to_owned()))?;
        self.inner.send_reliable(to, id, payload).await
    }

    /// Fails after shutdown. Methods call this first if they do other work before their first command, or send none.
    pub(crate) fn check_open(&self) -> Result<(), Closed> {
        if self.inner.commands.is_closed() { Err(Closed) } else { Ok(()) }
    }

    fn live_peer(&self, name: &str) -> Option<Peer> {
        let member = self.inner.shared.hub.member(name).filter(|m| m.state.is_live())?;
        Some(Peer::named(member.addr(), member.id().clone()))
    }

    /// Sends a command to the node's task, and returns the reply.
    pub(crate) async fn ask<R>(
        &self,
        command: impl FnOnce(oneshot::Sender<R>) -> Command,
    ) -> Result<R, Closed> {
        let (reply, answer) = oneshot::channel();
        self.inner.commands.send(Box::new(command(reply))).await.map_err(|_| Closed)?;
        answer.await.map_err(|_| Closed)
    }
}
