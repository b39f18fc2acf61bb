//! Methods for diagnosing a node and its members.

use std::time::Duration;

use futures_util::future::BoxFuture;
use memberlist_protocol::{Explanation, Health, NodeId, Stats};
use memberlist_transport::Transport;

use super::Memberlist;
use crate::command::Command;
use crate::driver::diagnosis::{Diagnosis, MachineHealth};
use crate::error::{Closed, PingError};
use crate::metrics::sample::Drops;

/// # Diagnosis
impl<T: Transport> Memberlist<T> {
    /// Explains this node's [`health_score`](Self::health_score).
    ///
    /// The report covers why the score changed, process stalls, whether any packets are arriving,
    /// and why this node can't join its seeds.
    ///
    /// # Errors
    /// Fails after shutdown.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it only reads.
    pub async fn health(&self) -> Result<Health, Closed> {
        let others = self.inner.shared.keys.max_hosts_with_other_keys();
        let own = self.commands().call(move |machine, now| MachineHealth::of(machine, others, now));
        Ok(self.diagnosis().health(own.await?))
    }

    /// Returns this node's health score: 0 is healthy, and anything higher is degraded.
    ///
    /// A degraded node probes `score + 1` times more slowly.
    pub fn health_score(&self) -> u32 {
        self.inner.shared.hub.health_score()
    }

    /// Explains why a member is in its current state.
    ///
    /// The explanation contains:
    ///
    /// - when the last message of the member arrived;
    /// - the results of this node's probes, for each leg: direct, indirect and over a stream;
    /// - the members that suspect it, and when the suspicion expires;
    /// - conclusions, such as a route that works in one direction only.
    ///
    /// Its [`Display`](std::fmt::Display) output is meant for operators. Returns `None` if the
    /// member is unknown.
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
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it only reads.
    pub async fn explain(&self, name: &str) -> Result<Option<Explanation>, Closed> {
        let name = name.to_owned();
        let found = self.commands().call(move |machine, now| machine.explain(&name, now)).await?;
        let Some(found) = found else { return Ok(None) };
        Ok(Some(self.diagnosis().explain(found)))
    }

    /// Pings a live member with a packet and returns the round-trip time.
    ///
    /// # Errors
    /// Fails if `name` isn't a live member, or doesn't respond within
    /// [`probe_timeout`](memberlist_protocol::Config::probe_timeout).
    ///
    /// # Cancel safety
    /// This method is cancel safe, although the ping may still be sent.
    pub async fn ping(&self, name: &str) -> Result<Duration, PingError> {
        self.inner.check_open()?;
        let peer = self.live_peer(name).ok_or_else(|| PingError::NotAMember(name.to_owned()))?;
        let addr = peer.addr;
        match self.commands().ask(|reply| Command::Ping(peer, reply)).await? {
            Some(rtt) => Ok(rtt),
            None => {
                let name = name.to_owned();
                let timeout = self.settings().await?.probe_timeout;
                Err(PingError::NoAnswer { name, addr, timeout })
            }
        }
    }

    /// Returns the latest round-trip time to each known member that has replied to a direct ping.
    ///
    /// For a single member, use [`explain`](Self::explain).
    ///
    /// # Errors
    /// Fails after shutdown.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it only reads.
    pub async fn round_trips(&self) -> Result<Vec<(NodeId, Duration)>, Closed> {
        self.commands().call(|machine, _| machine.round_trips().collect()).await
    }

    /// Returns this node's protocol counters.
    ///
    /// # Errors
    /// Fails after shutdown.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it only reads.
    pub async fn stats(&self) -> Result<Stats, Closed> {
        self.commands().call(|machine, _| *machine.stats()).await
    }

    /// Returns counts of what this node has dropped since it started.
    pub fn drops(&self) -> Drops {
        self.inner.shared.context.drops.snapshot()
    }

    /// Adds to [`Drops::serf_events`].
    #[doc(hidden)]
    pub fn count_missed_serf_events(&self, count: u64) {
        self.inner.shared.context.drops.serf_events.add(count as usize);
    }

    /// Wraps a task from a crate built on this node, so that a panic is logged and makes the node
    /// unhealthy.
    #[doc(hidden)]
    pub fn supervised(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.inner.shared.supervisor.watch(name, Box::pin(task))
    }

    fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis { shared: &self.inner.shared, transport: &*self.inner.transport }
    }
}
