//! The methods that start a node, join, leave and stop it.
//!
//! `members` and `subscribe` are here too, so that the reference begins with the core methods.

#[cfg(feature = "net")]
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::time::Duration;

use memberlist_transport::{Transport, lock};
use tokio::time::{Instant, sleep};

use super::Memberlist;
use super::builder::Builder;
use super::join::parse_seed;
use super::leave::LEAVE_CHECK_INTERVAL;
use super::weak::WeakMemberlist;
use crate::command::Command;
use crate::config::Config;
use crate::error::{
    Attempt, Closed, JoinError, LeaveError, ReconfigureError, SeedError, SeedResult, StartError,
};
use crate::events::queue::Capacity;
use crate::events::subscription::Subscription;
use crate::seeds::Seeds;
use crate::seeds::address::split_lists;

/// # Start on UDP and TCP
#[cfg(feature = "net")]
impl Memberlist {
    /// Starts a node on UDP and TCP at this address. Port 0 selects a free port.
    ///
    /// The transport has its default settings. For others, bind a
    /// [`NetTransport`](crate::net::NetTransport) and pass it to [`start`](Self::start). A host
    /// name instead of an IP address blocks this thread until it is resolved.
    ///
    /// ```
    /// use memberlist::{Config, Memberlist};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node: Memberlist = Memberlist::bind("127.0.0.1:0", Config::lan("a")).await?;
    /// # node.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the address or a setting cannot be used.
    pub async fn bind(addr: impl ToSocketAddrs, config: Config) -> Result<Self, StartError> {
        Builder::new(config).bind(addr).await
    }
}

/// # From start to stop
impl<T: Transport> Memberlist<T> {
    /// Starts a node that uses this transport. The node has no other members until it joins a
    /// cluster.
    ///
    /// To set a delegate, use [`Builder`].
    ///
    /// # Errors
    /// Fails if a setting cannot be used.
    pub async fn start(transport: T, config: Config) -> Result<Self, StartError> {
        Builder::new(config).start(transport).await
    }

    /// Joins a cluster through *seeds*, which are addresses of some of its members.
    ///
    /// Pass one [`SocketAddr`](std::net::SocketAddr) or string, or several of either. The node
    /// contacts up to [`Config::join_concurrency`] addresses at a time (16 by default), and each
    /// seed has its own result. A string is written as `[name/]host[:port]`. The host is an IP
    /// address or a host name. The default port is [`Config::default_port`]. The name is optional,
    /// and says which node is expected at the address.
    ///
    /// A host name may have many addresses, of which up to 256 are used. The node contacts three of
    /// them at first, in random order. Each time 500 ms pass without an answer, it contacts three
    /// more. Each contact transfers the whole member table, so after the first answer, the node
    /// skips the addresses of known members. It still contacts the other addresses, because they
    /// may belong to a separate cluster, which the join then merges. The join ends when no address
    /// is left, or when three answers in a row came from known members. The second rule is for
    /// members behind NAT, which advertise other addresses than the name has.
    ///
    /// If a seed is busy, it sends a retry delay and the addresses of other members. The node makes
    /// up to ten attempts, the last one within three times
    /// [`stream_timeout`](memberlist_protocol::Config::stream_timeout).
    ///
    /// If this node has left the cluster, a join makes it alive again.
    ///
    /// Link-local IPv6 addresses (`fe80::…`) do not work: they are valid on one interface only, and
    /// members pass addresses on.
    ///
    /// ```no_run
    /// # async fn example<T: memberlist::Transport>(node: memberlist::Memberlist<T>) -> Result<(), Box<dyn std::error::Error>> {
    /// for seed in node.join(["10.0.0.1", "seed.example.com:8000", "[2001:db8::1]:7946"]).await? {
    ///     println!("{}: joined {}", seed.seed, seed.is_joined());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// When this method returns, this node has the list of members. The other members learn about
    /// this node a moment later. The first node of a cluster may reach only itself. That is not an
    /// error, and [`SeedResult::is_own`] reports it.
    ///
    /// A node may restart at another address before the cluster has detected its failure. Its name
    /// is then still in use, and the join is repeated until the name is free.
    ///
    /// # Errors
    /// Fails if no seed admits this node. Each attempt has its reason, such as
    /// [`ExchangeError::Rejected`](memberlist_protocol::ExchangeError::Rejected).
    pub async fn join<Form>(&self, seeds: impl Seeds<Form>) -> Result<Vec<SeedResult>, JoinError> {
        self.inner.join(&seeds.into_texts()).await
    }

    /// Returns the live members, sorted by name.
    ///
    /// These are the alive and the suspect members, including this node.
    pub fn members(&self) -> Vec<crate::Member> {
        self.inner.shared.hub.live_members()
    }

    /// Subscribes to the events of this node.
    ///
    /// The first event is a [snapshot](crate::Event::Snapshot) of the members at the time of this
    /// call. A member in the snapshot has no `Joined` event of its own.
    ///
    /// Every subscriber receives every later event. If more than
    /// [`event_capacity`](crate::Config::event_capacity) events wait, a new snapshot replaces them
    /// and reports how many events were missed.
    pub fn subscribe(&self) -> Subscription {
        let shared = &self.inner.shared;
        let capacity = Capacity { events: self.inner.config.event_capacity, others: None };
        Subscription(shared.hub.subscribe(capacity))
    }

    /// Leaves the cluster. The other members then report this node as left, not as failed.
    ///
    /// This method waits until the leave message and all accepted broadcasts have been sent. Until
    /// it is shut down, the node still answers other members, but no node can join the cluster
    /// through it. The node itself may join again.
    ///
    /// A member that stays confirms the leave message, which takes a round trip. If no member
    /// answers, the method continues after two probe timeouts. A node without members waits for the
    /// seed of a running join instead. If that seed accepts the connection, but does not answer,
    /// the wait lasts up to four probe timeouts.
    ///
    /// It also waits until each answer that was passed to
    /// [`respond`](crate::IncomingRequest::respond) has reached its sender.
    /// [`shutdown`](Self::shutdown) waits for the requests that have no answer yet. An answer whose
    /// request expires or whose stream breaks is lost, and only its sender gets an error.
    ///
    /// After a recent change of its [member state](crate::guide::applications#member-state), the
    /// node first waits until the members have that change, for at most half of the timeout. The
    /// same applies to [meta that it has held back](Self::update_meta).
    ///
    /// # Errors
    /// [`LeaveError`] names the part that was not sent within the timeout. The node has left in
    /// spite of that. An undelivered answer is no error if its sender has left too.
    pub async fn leave(&self, timeout: Duration) -> Result<(), LeaveError> {
        let began = Instant::now();
        // `None` means that the sum is too large for an `Instant`. There is no deadline then.
        let deadline = began.checked_add(timeout);
        *lock(&self.inner.last_leave_timeout) = timeout;
        tokio::join!(biased; self.deliver_last_change(timeout / 2), self.flush_meta(timeout / 2));
        let rest = timeout.saturating_sub(began.elapsed());

        let was_alone = self.member_count() == 1 && !self.inner.shared.has_left();
        let leaving = self.commands().ask(Command::Leave);
        match tokio::time::timeout(rest, leaving).await {
            Ok(done) => done?,
            Err(_) => return Err(LeaveError::Timeout(timeout)),
        }

        // The node has left even if no member answers.
        let rest = timeout.saturating_sub(began.elapsed());
        let _ = tokio::time::timeout(rest, self.confirm_leave(began, was_alone)).await;

        // A shutdown would still lose queued broadcasts and answers.
        loop {
            let broadcasts = self.commands().call(|machine, _| machine.unsent_broadcasts()).await?;
            // A node that was alone sends no broadcasts to the members that an unfinished join has
            // shown since.
            let broadcasts = if was_alone { 0 } else { broadcasts };
            let answers = self.inner.shared.handler.pending_answers();
            let error = match (broadcasts, answers) {
                (0, 0) => return Ok(()),
                (0, unsent) => LeaveError::AnswersUnsent { unsent, timeout },
                (unsent, _) => LeaveError::BroadcastsUnsent { unsent, timeout },
            };
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                // A sender that has left may have exited, and the close of its stream can get lost.
                let is_harmless = broadcasts == 0 && answers <= self.answers_for_left_members();
                return if is_harmless { Ok(()) } else { Err(error) };
            }
            sleep(LEAVE_CHECK_INTERVAL).await;
        }
    }

    /// Stops the node and closes its transport, without a leave message.
    ///
    /// This method waits until the port is free. Further calls do nothing.
    ///
    /// After a [`leave`](Self::leave), it first waits until the application has answered the
    /// requests that it has taken: for half of the leave's timeout, and at most 5 s. When none is
    /// open, or half of that time is over, the queued requests fail with
    /// [`RequestError::NoHandler`](crate::RequestError::NoHandler), which is safe to repeat. The
    /// node then rejects new reliable messages, which their senders retry, and waits up to 1 s for
    /// its last responses and receipts to arrive. If the future is dropped during these waits, the
    /// node stops at once.
    ///
    /// With no handler running, the first wait ends early once all undelivered responses are
    /// overdue: older than that limit, plus 1 s per 2 kB of their total size.
    pub async fn shutdown(&self) {
        self.inner.drain_requests().await;

        // An error means that the node is shut down already.
        let _ = self.commands().ask(Command::Shutdown).await;
        self.inner.call_streams.clear();
        self.inner.transport.close().await;
    }

    /// Waits until the node has stopped and its port is free, without stopping the node.
    ///
    /// A node stops at a call of [`shutdown`](Self::shutdown) on any clone, or if its task panics.
    /// Use this method in a `select!` to end the application's own tasks with the node. A task that
    /// waits here holds a handle, so dropping all other handles does not stop the node.
    pub async fn wait_for_shutdown(&self) {
        self.inner.shared.hub.closed().await;
        // After a panic, the transport is still open.
        self.shutdown().await;
    }

    /// Replaces the list of [`Config::seeds`](crate::Config::seeds).
    ///
    /// The node joins the new seeds at once, unless it has left.
    /// [`seed_results`](Self::seed_results) waits for this attempt. An empty list ends all retries
    /// and checks.
    ///
    /// # Errors
    /// Fails if a seed is not written as `[name/]host[:port]`. The former seeds then stay.
    pub fn set_seeds<Form>(&self, seeds: impl Seeds<Form>) -> Result<(), SeedError> {
        let seeds = split_lists(&seeds.into_texts());
        for seed in &seeds {
            parse_seed(seed, self.inner.config.default_port)?;
        }
        self.inner.use_seeds(seeds);
        Ok(())
    }

    /// Returns the results of the latest attempt to join [`Config::seeds`](crate::Config::seeds).
    ///
    /// The node makes the first attempt when it starts. This method waits until that attempt has
    /// ended. Without seeds, the list is empty. Do not call [`join`](Self::join) with the same
    /// seeds, because the node would join them twice.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn seed_results(&self) -> Result<Vec<SeedResult>, Closed> {
        self.inner.check_open()?;
        loop {
            // This future exists before the check, so no notification in between is lost.
            let changed = self.inner.seed_results_changed.notified();
            if let Some(results) = &lock(&self.inner.seed_tasks).results {
                return Ok(results.clone());
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = self.inner.alive.closed() => return Err(Closed),
            }
        }
    }

    /// Returns the contacts that have ended in the latest attempt to join the seeds, which may
    /// still run.
    #[doc(hidden)]
    pub fn seed_attempts(&self) -> Vec<Attempt> {
        lock(&self.inner.seed_tasks).attempts.clone()
    }

    /// Ends this node's reconnects to a dead member, such as one that an operator has removed for
    /// good.
    ///
    /// Seed checks also skip its address. The member can still return by its own join, or through
    /// other members that reconnect. The call has no effect on a member in another state.
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn stop_reconnecting(&self, name: &str) -> Result<(), Closed> {
        let name = name.to_owned();
        self.commands().call(move |machine, _| machine.stop_reconnecting(&name)).await
    }

    /// Returns a handle that does not keep this node running.
    ///
    /// A node owns its [`Delegate`](crate::Delegate). So a delegate that stores a `Memberlist`
    /// keeps its own node running until [`shutdown`](Self::shutdown). Store this handle instead.
    pub fn downgrade(&self) -> WeakMemberlist<T> {
        WeakMemberlist {
            transport: Arc::downgrade(&self.transport),
            inner: Arc::downgrade(&self.inner),
        }
    }

    /// Returns the current settings of the protocol.
    ///
    /// To change them, see [`reconfigure`](Self::reconfigure).
    ///
    /// # Errors
    /// Fails after shutdown.
    pub async fn settings(&self) -> Result<memberlist_protocol::Config, Closed> {
        self.commands().call(|machine, _| machine.config().clone()).await
    }

    /// Changes settings of the protocol while the node runs.
    ///
    /// Intervals, timeouts and multipliers can be changed. Probing, gossip and exchanges can be
    /// enabled and disabled. Start from the current [`settings`](Self::settings).
    ///
    /// Disabling `lifeguard.health_aware_probe` also resets the health score to 0.
    ///
    /// These settings need a restart, because peers, open streams or stored data depend on them:
    ///
    /// | group | settings |
    /// |---|---|
    /// | facts that the node announces to other members | `zone`, `crash_detection`, `protocol_version`, `application_versions` |
    /// | the encoding of messages | `wire_format`, `checksum`, `compression` |
    /// | limits | `max_packet_bytes`, `max_meta_bytes`, `max_members`, `max_tombstones`, `max_push_pulls` |
    /// | others | `stream_timeout`, `awareness_max_multiplier` |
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
    /// Fails if a setting is invalid, or a changed setting needs a restart. Then no setting
    /// changes.
    pub async fn reconfigure(
        &self,
        settings: memberlist_protocol::Config,
    ) -> Result<(), ReconfigureError> {
        Ok(self.commands().call(|machine, now| machine.reconfigure(settings, now)).await??)
    }
}
