//! Logging. Each kind of message is rate limited, so that peers can't fill the disk.
//!
//! The limit is one line per 10 s, but 30 for each kind about keys, and 1,000 for joins, failures
//! and leaves together. The agent's warnings about event handlers have none.
//!
//! A healthy cluster logs joins and leaves at `info`, and everything else at `debug`. `warn` needs
//! the operator's attention. `error` reports a panic of the application.
//!
//! A transport starts before its node, so its lines are outside the node's span. Its warnings about
//! rejected connections have the node's address in the field `own_addr`. At the level `debug`, each
//! stream and each exchange has an inner span with the peer's address.
//!
//! [`RateLimitedLog`] has the driver's lines. Other modules use [`macros`], and a `RateLimit` for
//! each kind of line that peers can cause.

pub(crate) mod macros;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use memberlist_protocol::wire::PacketError;
use memberlist_protocol::{AddressFault, DropReason, Member, Node, NodeId, Peer, Rejection, Shown};
use memberlist_transport::{RateLimit, RecvError, SendError};
use tracing::{Span, error_span};

use self::macros::{debug, info, warn};

/// A high rate limit for joins and leaves, because a thousand nodes may join at once.
const MEMBER_LINES: u64 = 1000;

/// Creates the span for a node's background tasks.
///
/// It's a root that only follows from the caller's span, because a child would keep that span open,
/// and thus unexported, while the node runs. It has the level `error`, so that no level filter
/// removes the node's name from its log lines.
pub(crate) fn node_span(own: &NodeId) -> Span {
    let span = error_span!(parent: None, "memberlist", %own);
    span.follows_from(Span::current());
    span
}

/// The driver's log messages, each with its own rate limit.
#[derive(Debug, Default)]
pub(crate) struct RateLimitedLog {
    unreceivable: RateLimit,
    unreadable: RateLimit,
    unsendable: RateLimit,
    conflicts: RateLimit,
    addresses: RateLimit,
    stalls: RateLimit,
    packets_lost: RateLimit,
    disagreements: RateLimit,
    rejected_states: RateLimit,
    stopped_repairs: RateLimit,
    missed_broadcasts: RateLimit,
    names: RateLimit,
    members: RateLimit,
}

impl RateLimitedLog {
    pub(crate) fn new() -> Self {
        Self { members: RateLimit::of(MEMBER_LINES), ..Self::default() }
    }

    pub(crate) fn unreceivable(&self, error: &RecvError) {
        if let Some(more) = self.unreceivable.allow() {
            warn!(error = %Shown(error), more, "could not receive a packet");
        }
    }

    /// Logs that a join is waiting for our name to become free, since it otherwise retries
    /// silently.
    pub(crate) fn join_waits(&self, refusal: &str) {
        if !refusal.starts_with(Rejection::NameNotFree.as_str()) {
            return;
        }
        if let Some(more) = self.names.allow() {
            info!(reason = %Shown(refusal), more, "the join waits until this node's name and address are free");
        }
    }

    pub(crate) fn unsendable(&self, to: &Peer, error: &SendError) {
        if let Some(more) = self.unsendable.allow() {
            warn!(to = %Shown(to), error = %Shown(error), more, "could not send a packet");
        }
    }

    pub(crate) fn unreadable(&self, peer: &Peer, error: &PacketError) {
        let Some(more) = self.unreadable.allow() else { return };
        match error.reason() {
            DropReason::WrongFormat | DropReason::WrongVersion => {
                warn!(peer = %Shown(peer), error = %Shown(error), more,
                    "dropped a packet in another format; use the same wire format, label and encryption on all nodes");
            }
            _ => {
                warn!(peer = %Shown(peer), error = %Shown(error), more, "dropped a packet that could not be read");
            }
        }
    }

    /// Only warns if the stall exceeded `timeout`, which is how long we wait for replies.
    pub(crate) fn stalled(&self, late: Duration, timeout: Duration) {
        if late < timeout {
            return debug!(?late, "a timer fired late");
        }
        if let Some(more) = self.stalls.allow() {
            warn!(
                ?late,
                more,
                "this process was stalled; members that did not answer in that time may be healthy"
            );
        }
    }

    pub(crate) fn joined(&self, member: &Member) {
        if let Some(more) = self.members.allow() {
            let incarnation = member.incarnation;
            info!(node = %Shown(member.id()), addr = %member.addr(), incarnation, more, "joined");
        }
    }

    pub(crate) fn gone(&self, member: &Member) {
        let Some(more) = self.members.allow() else { return };
        let reason = member.death.as_deref().map(ToString::to_string).unwrap_or_default();
        let (incarnation, state) = (member.incarnation, member.state);
        info!(node = %Shown(member.id()), addr = %member.addr(), incarnation, more, %state, "{}",
            Shown(reason));
    }

    pub(crate) fn conflict(&self, existing: &Node, other: &Node) {
        if let Some(more) = self.conflicts.allow() {
            warn!(node = %Shown(&existing.id), mine = %existing.addr, theirs = %other.addr, more,
                "two nodes use the same name; give each node a unique one");
        }
    }

    pub(crate) fn address_error(&self, error: &AddressFault) {
        if let Some(more) = self.addresses.allow() {
            warn!(more, "{error}");
        }
    }

    pub(crate) fn disagreement(&self, own: &NodeId, member: &NodeId, since: Instant, now: Instant) {
        if let Some(more) = self.disagreements.allow() {
            let seconds = now.saturating_duration_since(since).as_secs();
            warn!(%own, member = %Shown(member), seconds, more,
                "this node and a member list different live members, and delta sync does not resolve it");
        }
    }

    pub(crate) fn state_rejected(&self, member: &NodeId) {
        if let Some(more) = self.rejected_states.allow() {
            warn!(member = %Shown(member), more,
                "dropped a member state update because this node stores too much member state; delete keys or raise \
                 `max_member_state_bytes`");
        }
    }

    pub(crate) fn repair_stopped(&self) {
        if let Some(more) = self.stopped_repairs.allow() {
            warn!(
                more,
                "stopped repairing the application's state after repeated partitions, so it converges \
                 with the periodic exchanges; send changes with `broadcast`, or lower \
                 `push_pull_interval`"
            );
        }
    }

    pub(crate) fn broadcasts_missed(&self) {
        if let Some(more) = self.missed_broadcasts.allow() {
            warn!(more, "missed broadcasts for good; check this node's links and its receive loop");
        }
    }

    pub(crate) fn packets_lost(
        &self,
        node: &Node,
        stray_ack: Option<SocketAddr>,
        has_connections: bool,
    ) {
        let Some(more) = self.packets_lost.allow() else { return };
        match stray_ack {
            Some(from) if has_connections => {
                warn!(node = %Shown(&node.id), addr = %node.addr, %from, more,
                "a member responds from an address that it doesn't advertise; check its advertised address, and use \
                the members' own addresses as seeds instead of a load balancer")
            }
            None if has_connections => warn!(node = %Shown(&node.id), addr = %node.addr, more,
                "a member responds over streams only; check for packet loss, and that it can reach this node's \
                advertised address"),
            Some(from) if from.ip() == node.addr.ip() => {
                let error = AddressFault::Port { addr: node.addr, from: from.port() };
                warn!(node = %Shown(&node.id), more, "{error}");
            }
            Some(from) => warn!(node = %Shown(&node.id), addr = %node.addr, %from, more,
                "a member responds from a different address than it advertises; set its advertise address; or, behind a port \
                mapping that replaces the senders' addresses, switch `verify_ack_source` off"),
            None => warn!(node = %Shown(&node.id), addr = %node.addr, more,
                "a member answers over streams only; packets to it or from it are lost"),
        }
    }
}
