//! The handle of a member.

use std::collections::VecDeque;
use std::net::ToSocketAddrs;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use memberlist::net::{BindError, NetTransport};
use memberlist::security::Keyring;
use memberlist::{Builder, JoinError, LeaveError, Memberlist, SeedResult, Seeds, Transport};
use rand::rngs::{StdRng, SysRng};
use rand::seq::IteratorRandom;
use rand::{SeedableRng, TryRng};
use tokio::sync::{broadcast, mpsc};
use tokio::time::{timeout, timeout_at};
use tracing::{debug, warn};

use crate::config::Config;
use crate::coordinate::Coordinate;
use crate::delegate::{Hooks, Shared, now};
use crate::error::{SendError, StartError};
use crate::event::{Event, Query};
use crate::keys::{self, KeyCommand, KeyReport};
use crate::member::{Member, Status};
use crate::pool::queries::{Answer, Filters};
use crate::pool::{Action, Drops, INTERNAL, Pool};
use crate::reachability::Reachability;
use crate::snapshot::Snapshot;
use crate::tags::{self, Tags};
use crate::wire::{self, Message};

/// The longest message of a query, and of an answer, in bytes.
const MAX_QUERY_BYTES: usize = 1024;
/// The time between two checks for old records, and between two writes of the snapshot.
const UPKEEP: Duration = Duration::from_secs(1);
/// A query lasts this many gossip intervals for each digit of the number of members.
const QUERY_INTERVALS: u32 = 16;
/// The number of members of the last run through which a restarted member joins. Each costs an exchange of states.
const MAX_REJOINED: usize = 16;

/// A member of a Serf pool. Clones are cheap, and refer to the same member.
///
/// The member stops when the last clone is dropped. Call [`leave`](Self::leave) first, so that the others list it as left.
pub struct Serf<T: Transport = NetTransport> {
    inner: Arc<Inner<T>>,
}

impl<T: Transport> Clone for Serf<T> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

struct Inner<T: Transport> {
    node: Memberlist<T>,
    shared: Arc<Shared>,
    keyring: Option<Keyring>,
    config: Config,
    /// Held while the snapshot is written, so that the last write has the last state.
    snapshot_file: tokio::sync::Mutex<()>,
}

impl<T: Transport> Drop for Inner<T> {
    fn drop(&mut self) {
        // The driver ends when it finds no member.
        self.shared.work.notify_one();
    }
}

/// The options of a query.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryOptions {
    /// The members that should answer.
    pub filters: Filters,
    /// Whether members confirm that they have received the query.
    pub wants_receipts: bool,
    /// The number of members through which each answer is sent as well. Default: 0.
    pub relay_factor: u8,
    /// How long answers are accepted. By default, that depends on the number of members: 3.2 s below ten.
    pub timeout: Option<Duration>,
}

/// The answers to a query.
pub struct Answers {
    answers: mpsc::Receiver<Answer>,
    deadline: tokio::time::Instant,
    time: u64,
    shared: Arc<Shared>,
}

impl Answers {
    /// Returns the next answer, or `None` after the time of the query.
    pub async fn next(&mut self) -> Option<Answer> {
        timeout_at(self.deadline, self.answers.recv()).await.ok().flatten()
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.shared.with(|pool| pool.end_query(self.time));
    }
}

/// The events of a pool, for one subscriber.
pub struct Subscription {
    /// The joins of the members that were present at the start.
    joins: VecDeque<Event>,
    events: broadcast::Receiver<Event>,
}

impl Subscription {
    /// Returns the next event, or `None` after the member has stopped.
    pub async fn next(&mut self) -> Option<Event> {
        if let Some(join) = self.joins.pop_front() {
            return Some(join);
        }
        match self.events.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(missed)) => Some(Event::Missed(missed)),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

impl Serf {
    /// Starts a member on UDP and TCP at this address.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start), and if the address cannot be used.
    pub async fn bind(addr: impl ToSocketAddrs, config: Config) -> Result<Self, StartError> {
        let mut bound = Err(BindError::NoBindAddress);
        for addr in addr.to_socket_addrs().map_err(memberlist::StartError::BindAddress)? {
            bound = NetTransport::bind_addr(addr);
            if bound.is_ok() {
                break;
            }
        }
        Self::start(bound.map_err(memberlist::StartError::from)?, config).await
    }
}

impl<T: Transport> Serf<T> {
    /// Starts a member over this transport. With a snapshot, it joins the members of its last run.
    ///
    /// # Errors
    /// Fails if a setting cannot be used, or the snapshot cannot be read and written.
    pub async fn start(transport: T, config: Config) -> Result<Self, StartError> {
        let snapshot = match &config.snapshot {
            Some(path) => {
                Snapshot::read(path).map_err(|error| StartError::of_snapshot(path, error))?
            }
            None => Snapshot::default(),
        };
        if let Some(path) = &config.snapshot {
            // A file that cannot be written would be missed only after the next restart.
            snapshot.write(path).map_err(|error| StartError::of_snapshot(path, error))?;
        }
        let mut settings = config.memberlist.clone();
        settings.meta = tags::encode(&config.tags);
        let (name, seed) = (settings.name.clone(), SysRng.try_next_u64()?);
        let mut pool = Pool::new(name, transport.advertise_addr(), config.tags.clone(), seed);
        if snapshot != Snapshot::default() {
            pool.restore_clocks(snapshot.clocks);
        }
        let others = snapshot.alive.iter().filter(|(name, _)| **name != settings.name);
        let others = others.map(|(_, addr)| addr.to_string());
        settings.seeds.extend(others.sample(&mut StdRng::seed_from_u64(seed), MAX_REJOINED));
        let mult = settings.protocol.retransmit_mult;
        let shared = Arc::new(Shared::new(pool, config.ignore_old_events, mult));
        let keyring = settings.encryption.as_ref().map(|encryption| encryption.keyring.clone());
        let hooks = Hooks(Arc::clone(&shared));
        let node = Builder::new(settings).delegate(hooks).start(transport).await?;
        let snapshot_file = tokio::sync::Mutex::default();
        let inner = Arc::new(Inner { node, shared, keyring, config, snapshot_file });
        tokio::spawn(drive(Arc::downgrade(&inner), Arc::clone(&inner.shared), snapshot));
        Ok(Self { inner })
    }

    /// Returns the member list below the pool.
    pub fn memberlist(&self) -> &Memberlist<T> {
        &self.inner.node
    }

    /// Joins a pool through these members. Returns the result for each.
    ///
    /// # Errors
    /// Fails if no member could be joined.
    pub async fn join<Form>(&self, seeds: impl Seeds<Form>) -> Result<Vec<SeedResult>, JoinError> {
        let shared = &self.inner.shared;
        let leaves = shared.with(|pool| pool.leaves());
        let results = self.inner.node.join(seeds).await?;
        shared.with(|pool| {
            if pool.leaves() == leaves {
                pool.announce_join(now());
            }
        });
        Ok(results)
    }

    /// Returns all known members, including those that are gone.
    pub fn members(&self) -> Vec<Member> {
        self.inner.shared.with(|pool| pool.members().cloned().collect())
    }

    /// Returns the events from now on. The first ones are the joins of the present members.
    pub fn subscribe(&self) -> Subscription {
        let (joins, events) = self.inner.shared.subscribe();
        Subscription { joins, events }
    }

    /// Returns the numbers of ignored messages.
    pub fn drops(&self) -> Drops {
        self.inner.shared.with(|pool| pool.drops())
    }

    // ---- events and queries

    /// Sends an event to the applications of all members, this one included.
    ///
    /// # Errors
    /// Fails if name and payload are too long.
    pub fn send_event(&self, name: &str, payload: impl Into<Bytes>) -> Result<(), SendError> {
        self.send(name, payload.into(), false)
    }

    /// Sends an event that replaces former ones with this name, as `serf event` does. If several follow each other,
    /// members may run their handlers only for the last one.
    ///
    /// # Errors
    /// Fails if name and payload are too long.
    pub fn send_latest(&self, name: &str, payload: impl Into<Bytes>) -> Result<(), SendError> {
        self.send(name, payload.into(), true)
    }

    fn send(&self, name: &str, payload: Bytes, coalesce: bool) -> Result<(), SendError> {
        check_len(name.len() + payload.len(), self.inner.config.max_event_bytes)?;
        self.inner.shared.with(|pool| pool.send_event(name, payload, coalesce));
        Ok(())
    }

    /// Sends a query to the applications of all members, this one included.
    ///
    /// # Errors
    /// Fails if the query is too long.
    pub fn query(
        &self,
        name: &str,
        payload: impl Into<Bytes>,
        options: &QueryOptions,
    ) -> Result<Answers, SendError> {
        let (payload, shared) = (payload.into(), &self.inner.shared);
        let filters: usize = options.filters.encode().iter().map(Bytes::len).sum();
        // The other fields have at most 200 bytes, and the name of this member.
        let others = filters + self.inner.node.name().len() + 200;
        check_len(name.len() + payload.len() + others, MAX_QUERY_BYTES)?;
        let members = shared.with(|pool| pool.members().count());
        let time = options.timeout.unwrap_or_else(|| {
            let digits = members.checked_ilog10().map_or(1, |log| log + 1);
            self.inner.config.memberlist.protocol.gossip_interval * QUERY_INTERVALS * digits
        });
        let deadline = tokio::time::Instant::now() + time;
        let (sender, answers) = mpsc::channel(2 * members + 64);
        let choice = (&options.filters, options.relay_factor, options.wants_receipts);
        let time =
            shared.with(|pool| pool.start_query((name, payload), choice, time, sender, now()));
        Ok(Answers { answers, deadline, time, shared: Arc::clone(shared) })
    }

    /// Answers a query.
    ///
    /// # Errors
    /// Fails if the answer is too long, or too late.
    pub fn respond(&self, query: &Query, payload: impl Into<Bytes>) -> Result<(), SendError> {
        let payload = payload.into();
        // The other fields have at most 80 bytes, and the name of this member.
        check_len(payload.len() + self.inner.node.name().len() + 80, MAX_QUERY_BYTES)?;
        if now() > query.deadline {
            return Err(SendError::TooLate);
        }
        self.inner.shared.with(|pool| pool.answer(query, 0, payload));
        Ok(())
    }

    /// Asks all members for a receipt, so that operators find those that no message reaches.
    ///
    /// # Errors
    /// Fails if the name of this member is too long for a query.
    pub async fn reachability(&self) -> Result<Reachability, SendError> {
        let options = QueryOptions { wants_receipts: true, ..QueryOptions::default() };
        let mut answers = self.query(&format!("{INTERNAL}ping"), "", &options)?;
        let mut found = Reachability::new(&self.members());
        while !found.missing.is_empty() {
            match answers.next().await {
                Some(Answer::Receipt { from }) => found.add(from),
                Some(Answer::Response { .. }) => {}
                None => break,
            }
        }
        Ok(found)
    }

    /// Returns the keys of this member, or `None` without encryption.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.inner.keyring.as_ref()
    }

    /// Lists or changes the keys of all members.
    ///
    /// # Errors
    /// Fails if the request is too long.
    pub async fn keys(&self, command: &KeyCommand) -> Result<KeyReport, SendError> {
        let query = format!("{INTERNAL}{}", command.query());
        let mut answers = self.query(&query, command.request(), &QueryOptions::default())?;
        let members = self.members().iter().filter(|member| member.status.is_live()).count();
        let mut report = KeyReport { members, ..KeyReport::default() };
        while report.done + report.failures.len() < members {
            match answers.next().await {
                Some(Answer::Response { from, payload }) => report.add(from, &payload),
                Some(Answer::Receipt { .. }) => {}
                None => break,
            }
        }
        Ok(report)
    }

    // ---- tags and coordinates

    /// Returns the tags of this member.
    pub fn tags(&self) -> Tags {
        self.inner.shared.with(|pool| pool.tags().clone())
    }

    /// Replaces the tags of this member, and announces them.
    ///
    /// # Errors
    /// Fails if the tags are too long.
    pub async fn set_tags(&self, tags: Tags) -> Result<(), SendError> {
        self.inner.node.update_meta(tags::encode(&tags)).await?;
        self.inner.shared.with(|pool| pool.set_tags(tags));
        Ok(())
    }

    /// Returns the network coordinate of a member, or of this one. `None` if it is not known yet.
    pub fn coordinate(&self, name: &str) -> Option<Coordinate> {
        self.inner.shared.with(|pool| match name == self.inner.node.name() {
            true => Some(pool.coordinates.own().clone()),
            false => pool.coordinates.get(name).cloned(),
        })
    }

    /// Returns the estimated round trip between two members. `None` if a coordinate is not known yet.
    pub fn rtt(&self, one: &str, other: &str) -> Option<Duration> {
        Some(self.coordinate(one)?.distance_to(&self.coordinate(other)?))
    }

    /// Returns up to `count` other members with their estimated round trips, the nearest first.
    pub fn nearest(&self, count: usize) -> Vec<(String, Duration)> {
        let mut all: Vec<(String, Duration)> = self.inner.shared.with(|pool| {
            let own = pool.coordinates.own();
            let others = pool.coordinates.iter();
            others.map(|(name, other)| (name.clone(), own.distance_to(other))).collect()
        });
        all.sort_by_key(|(_, distance)| *distance);
        all.truncate(count);
        all
    }

    // ---- leaving

    /// Leaves the pool. The other members list this one as left.
    ///
    /// # Errors
    /// Fails if the member list could not announce it in time.
    pub async fn leave(&self, time: Duration) -> Result<(), LeaveError> {
        let name = self.inner.node.name().to_owned();
        self.announce_leave(&name, false, time / 2).await;
        if !self.inner.config.rejoin_after_leave {
            // The program may end at once, before the next regular write.
            let _writing = self.inner.snapshot_file.lock().await;
            self.store(Snapshot::default()).await;
        }
        self.inner.node.leave(time / 2).await
    }

    /// Removes a failed member from the pool. With `prune`, members delete its record. A live member refutes.
    pub async fn force_leave(&self, name: &str, prune: bool) {
        self.announce_leave(name, prune, Duration::from_secs(5)).await;
    }

    async fn announce_leave(&self, name: &str, prune: bool, time: Duration) {
        let shared = &self.inner.shared;
        let number = shared.with(|pool| pool.announce_leave(name, prune, now()));
        let is_sent = async {
            loop {
                let sent = shared.sent.notified();
                let has_receivers = self.inner.node.member_count() > 1;
                if !has_receivers || !shared.with(|pool| pool.is_queued(number)) {
                    return;
                }
                sent.await;
            }
        };
        if timeout(time, is_sent).await.is_err() {
            debug!(name, "the leave message was not sent as often as planned");
        }
    }

    /// Stops this member without leaving. All subscriptions end.
    pub async fn shutdown(&self) {
        self.inner.node.shutdown().await;
        self.inner.shared.end_subscriptions();
    }
}

fn check_len(len: usize, limit: usize) -> Result<(), SendError> {
    if len > limit { Err(SendError::TooLarge { len, limit }) } else { Ok(()) }
}

/// Carries out the actions of the pool until the member is dropped.
async fn drive<T: Transport>(member: Weak<Inner<T>>, shared: Arc<Shared>, mut last: Snapshot) {
    let mut has_snapshot_seeds = !last.alive.is_empty();
    let mut upkeep_at = tokio::time::Instant::now() + UPKEEP;
    loop {
        let is_due = timeout_at(upkeep_at, shared.work.notified()).await.is_err();
        let Some(inner) = member.upgrade() else { return };
        let serf = Serf { inner };
        for action in shared.take_actions() {
            serf.carry_out(action).await;
        }
        if is_due {
            upkeep_at = tokio::time::Instant::now() + UPKEEP;
            shared.with(|pool| pool.reap(now()));
            serf.write_snapshot(&mut last).await;
            if has_snapshot_seeds && serf.inner.node.member_count() > 1 {
                has_snapshot_seeds = false;
                // Seed checks would otherwise contact the addresses of the last run for ever.
                if let Err(error) = serf.inner.node.set_seeds(&serf.inner.config.memberlist.seeds) {
                    warn!(%error, "could not replace the seeds of the snapshot");
                }
            }
        }
    }
}

impl<T: Transport> Serf<T> {
    async fn carry_out(&self, action: Action) {
        let node = &self.inner.node;
        match action {
            // An error means that the member has stopped.
            Action::Gossip => drop(node.broadcasts_available().await),
            Action::Send { to, message } => {
                if let Err(error) = node.send_to(to, message).await {
                    debug!(%to, %error, "a message was not sent");
                }
            }
            Action::Keys(query) => {
                let name = query.name.trim_start_matches(INTERNAL);
                let keyring = self.inner.keyring.as_ref();
                let payload = keys::answer(node, keyring, name, &query.payload).await;
                self.inner.shared.with(|pool| pool.answer(&query, 0, payload));
            }
            Action::Vote => drop(tokio::spawn(self.clone().defend_name())),
        }
    }

    /// Asks all members which node has the name of this one, and stops if most of them list another one.
    async fn defend_name(self) {
        let name = self.inner.node.name().to_owned();
        let query = format!("{INTERNAL}conflict");
        let mut answers = match self.query(&query, name.clone(), &QueryOptions::default()) {
            Ok(answers) => answers,
            Err(error) => {
                return warn!(%error, "another node has the name of this one; no vote is possible");
            }
        };
        let own = self.inner.node.addr();
        let (mut votes, mut for_this) = (0, 0);
        while let Some(answer) = answers.next().await {
            let Answer::Response { payload, .. } = answer else { continue };
            if let Ok(Message::ConflictResponse(record)) = Message::decode(&payload) {
                votes += 1;
                for_this += usize::from(wire::address(&record.addr, record.port) == Some(own));
            }
        }
        self.inner.shared.with(Pool::end_vote);
        if votes > 0 && for_this <= votes / 2 {
            warn!(name, votes, for_this, "another node has the name of this one, which stops now");
            self.inner.shared.with(Pool::lose_name);
            self.shutdown().await;
        }
    }

    /// Writes the snapshot if it has changed. After a leave, the file stays as it is.
    async fn write_snapshot(&self, last: &mut Snapshot) {
        let _writing = self.inner.snapshot_file.lock().await;
        let present = self.inner.shared.with(|pool| {
            let alive = pool.members().filter(|member| member.status == Status::Alive);
            let alive = alive.map(|member| (member.name.clone(), member.addr)).collect();
            let clocks = pool.clocks().map(|time| time.saturating_sub(1));
            (!pool.is_leaving()).then_some(Snapshot { alive, clocks })
        });
        let Some(mut snapshot) = present else { return };
        snapshot.keep_members(self.inner.node.name(), last);
        if snapshot != *last {
            last.clone_from(&snapshot);
            self.store(snapshot).await;
        }
    }

    async fn store(&self, snapshot: Snapshot) {
        let Some(path) = self.inner.config.snapshot.clone() else { return };
        let written = tokio::task::spawn_blocking(move || snapshot.write(&path)).await;
        if let Ok(Err(error)) = written {
            warn!(%error, "the snapshot could not be written");
        }
    }
}
