//! Methods for diagnosing a node and its members.
//!
//! The state machine can't tell a lockout from a broken route, so `explain` and `health` add key
//! and certificate problems to its findings.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use memberlist_protocol::{Explanation, Finding, Health, Membership, NodeId, NodeState, Stats};
use memberlist_transport::Transport;

use super::Memberlist;
use crate::command::Command;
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
        let (mut health, is_outside) =
            self.commands().call(move |machine, now| health_and_side(machine, others, now)).await?;
        let cause = self.own_certificate().or_else(|| {
            let lockout = self.lockout(None);
            // A node that has left is outside by its own choice, and gets no new keys.
            let is_expected =
                self.inner.shared.has_left() && matches!(lockout, Some(Finding::WrongKey(_)));
            if is_outside && !is_expected { lockout } else { None }
        });
        replace_causes(&mut health.findings, cause);
        self.explain_failed_streams(&mut health.findings);

        health.findings.extend(self.inner.shared.hub.join_failure());
        if let Some(reason) = self.inner.shared.keys.status().and_then(|status| status.overdue) {
            health.findings.push(Finding::RotationOverdue(reason.into()));
        }
        Ok(health)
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
        let mut explanation = self.inner.shared.large_packets.explain(found);

        let Explanation { member, tombstone, findings, .. } = &mut explanation;
        let is_alive = member.as_ref().is_some_and(|member| member.state == NodeState::Alive);
        let node = member.as_ref().map(|it| &it.node).or(tombstone.as_ref().map(|it| &it.node));
        // A lockout explains nothing about a member that is alive and reachable.
        let has_problem = !is_alive || findings.iter().any(Finding::blames_network);
        if let Some(node) = node {
            if has_problem {
                let cause = self.lockout(Some(node.addr)).or_else(|| self.own_certificate());
                replace_causes(findings, cause);
            }
        }
        if findings.iter().any(blames_streams) {
            self.explain_failed_streams(findings);
        }
        Ok(Some(explanation))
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

    /// Reports an oversized application state in place of any findings about blocked streams.
    fn explain_failed_streams(&self, findings: &mut Vec<Finding>) {
        if let Some(cause) = self.inner.shared.app_states.size_finding() {
            findings.retain(|finding| !blames_streams(finding));
            findings.push(cause);
        }
    }

    fn own_certificate(&self) -> Option<Finding> {
        self.transport().certificate_status()?.problem.map(|text| Finding::Certificate(text.into()))
    }

    /// Returns the latest key mismatch or certificate rejection with this peer, or with any.
    fn lockout(&self, peer: Option<SocketAddr>) -> Option<Finding> {
        if let Some(text) = self.inner.shared.keys.describe_mismatch(peer) {
            return Some(Finding::WrongKey(text.into()));
        }
        let mut rejections = self.transport().certificate_status()?.rejections.into_iter();
        let (ip, text) = rejections.rfind(|(ip, _)| peer.is_none_or(|peer| peer.ip() == *ip))?;
        Some(Finding::Certificate(format!("a connection with {ip} failed: {text}").into()))
    }
}

/// Returns the health of the state machine, and whether a lockout counts against this node.
///
/// It counts against the smaller side, so that one outdated member does not make all others
/// unhealthy.
fn health_and_side(machine: &mut Membership, max_others: usize, now: Instant) -> (Health, bool) {
    let health = machine.health(now);
    let count = |state| {
        let members = machine.members().map(|it| it.state);
        let reaped = machine.tombstones().map(|it| it.state);
        members.chain(reaped).filter(|it| *it == state).count()
    };
    let failed = count(NodeState::Suspect) + count(NodeState::Dead);
    let is_outside = count(NodeState::Alive) <= failed.clamp(1, max_others)
        || health.findings.iter().any(Finding::blames_network);
    (health, is_outside)
}

fn blames_streams(finding: &Finding) -> bool {
    matches!(finding, Finding::StreamsBlocked(_) | Finding::PacketsOnly { .. })
}

/// Puts the cause first, instead of the findings that blame the network for its symptoms.
fn replace_causes(findings: &mut Vec<Finding>, cause: Option<Finding>) {
    if let Some(cause) = cause {
        findings.retain(|finding| !finding.blames_network());
        findings.insert(0, cause);
    }
}
