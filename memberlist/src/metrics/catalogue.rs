//! The list of all metrics of a node.

use metrics::Unit;

/// The kind of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MetricKind {
    /// A number that only grows, from zero at the start of the node.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of measurements.
    Histogram,
}

impl MetricKind {
    /// Returns the name of the kind in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// One metric, as it is described to the recorder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Metric {
    /// The name, in parts between dots. Exporters may replace the dots: Prometheus uses underscores.
    pub name: &'static str,
    /// The kind.
    pub kind: MetricKind,
    /// The unit.
    pub unit: Unit,
    /// The names of its labels, without those of [`Metrics::labels`](super::Metrics::labels).
    ///
    /// Labels have few values, and no peer can add one: member names are not used as labels.
    pub labels: &'static [&'static str],
    /// The description.
    pub help: &'static str,
    /// The corresponding metric of the Go library, or an empty string.
    pub go: &'static str,
}

const fn metric(
    name: &'static str,
    kind: MetricKind,
    unit: Unit,
    labels: &'static [&'static str],
    help: &'static str,
    go: &'static str,
) -> Metric {
    Metric { name, kind, unit, labels, help, go }
}

use MetricKind::{Counter, Gauge, Histogram};
use Unit::{Bytes, Count, Seconds};

const DIRECTION: &[&str] = &["direction"];
const KIND_AND_DIRECTION: &[&str] = &["kind", "direction"];
const KEY: &[&str] = &["key"];
const LEG: &[&str] = &["leg"];
const QUEUE: &[&str] = &["queue"];
const ROLE: &[&str] = &["role"];
const NONE: &[&str] = &[];

/// All metrics of a node, whatever its settings.
///
/// A transport may have more metrics: see `QuicTransport::record_metrics`.
pub const CATALOGUE: &[Metric] = &[
    // ---- members
    metric(
        "memberlist.members",
        Gauge,
        Count,
        &["state"],
        "known members by state: alive, suspect, dead, left",
        "memberlist.node.instances",
    ),
    metric("memberlist.has_left", Gauge, Count, NONE, "1 if this node has left its cluster", ""),
    metric(
        "memberlist.members.lost",
        Counter,
        Count,
        NONE,
        "members that this node marked as dead, whatever the cause; leave messages do not count",
        "",
    ),
    metric(
        "memberlist.members.reaped",
        Counter,
        Count,
        NONE,
        "dead and left members that were removed from the member table",
        "",
    ),
    metric(
        "memberlist.news.accepted",
        Counter,
        Count,
        &["kind"],
        "updates that changed the member table: alive, suspect, dead (includes leave messages)",
        "memberlist.msg.alive, .suspect, .dead",
    ),
    metric("memberlist.refutations", Counter, Count, NONE, "refutations by this node", ""),
    metric(
        "memberlist.reconnects.tried",
        Counter,
        Count,
        NONE,
        "attempts to reconnect to a failed member",
        "",
    ),
    metric(
        "memberlist.reconnects.succeeded",
        Counter,
        Count,
        NONE,
        "failed members that returned after such an attempt",
        "",
    ),
    // ---- failure detection
    metric(
        "memberlist.health.score",
        Gauge,
        Count,
        NONE,
        "health score of this node: 0 is healthy, above 0 is degraded",
        "memberlist.health.score",
    ),
    metric(
        "memberlist.health.stall",
        Histogram,
        Seconds,
        NONE,
        "delay of this node's timers, if 0.1 s or more",
        "",
    ),
    metric(
        "memberlist.probes.started",
        Counter,
        Count,
        NONE,
        "probes of members",
        "memberlist.probeNode",
    ),
    metric(
        "memberlist.probes.answered",
        Counter,
        Count,
        LEG,
        "answered probes by the first leg with an answer: direct, indirect, stream",
        "",
    ),
    metric(
        "memberlist.probes.unanswered",
        Counter,
        Count,
        LEG,
        "unanswered legs of probes: direct, indirect, stream",
        "",
    ),
    metric(
        "memberlist.probes.failed",
        Counter,
        Count,
        NONE,
        "probes without an answer on any leg",
        "",
    ),
    metric(
        "memberlist.probes.degraded",
        Counter,
        Count,
        NONE,
        "probes whose interval was stretched by the health score",
        "memberlist.degraded.probe",
    ),
    metric("memberlist.probe.rtt", Histogram, Seconds, NONE, "round trips of direct pings", ""),
    metric(
        "memberlist.suspicions.raised",
        Counter,
        Count,
        NONE,
        "suspicions that started at this node, by its own probe or by an update",
        "memberlist.msg.suspect",
    ),
    metric(
        "memberlist.suspicions.confirmed",
        Counter,
        Count,
        NONE,
        "independent confirmations of running suspicions",
        "",
    ),
    metric(
        "memberlist.suspicions.refuted",
        Counter,
        Count,
        NONE,
        "suspicions that the member refuted",
        "",
    ),
    metric(
        "memberlist.suspicions.expired",
        Counter,
        Count,
        NONE,
        "suspicions after which this node declared the member dead",
        "",
    ),
    metric(
        "memberlist.suspicions.degraded",
        Counter,
        Count,
        NONE,
        "expired suspicions with fewer confirmations than wanted",
        "memberlist.degraded.timeout",
    ),
    metric(
        "memberlist.crashes.inquiries",
        Counter,
        Count,
        NONE,
        "checks whether a member's process has ended, after a stream to it was closed",
        "",
    ),
    metric(
        "memberlist.crashes.refused",
        Counter,
        Count,
        NONE,
        "connection attempts of such checks that the member's port refused",
        "",
    ),
    metric(
        "memberlist.crashes.called_off",
        Counter,
        Count,
        NONE,
        "such checks that ended without a death",
        "",
    ),
    metric(
        "memberlist.crashes.declared",
        Counter,
        Count,
        NONE,
        "deaths that this node declared after such a check",
        "",
    ),
    // ---- dissemination
    metric(
        "memberlist.convergence.lag",
        Histogram,
        Seconds,
        NONE,
        "time from an announcement of this node until three members in a row showed its view digest",
        "",
    ),
    metric(
        "memberlist.view.unconfirmed",
        Gauge,
        Seconds,
        NONE,
        "time since a member last showed the same view digest as this node",
        "",
    ),
    metric(
        "memberlist.view.digests",
        Counter,
        Count,
        &["result"],
        "received view digests: equal, different, stranger (from a non-member)",
        "",
    ),
    metric(
        "memberlist.view.disagreements",
        Counter,
        Count,
        NONE,
        "warnings about a member with which delta syncs have no effect",
        "",
    ),
    metric(
        "memberlist.syncs.started",
        Counter,
        Count,
        NONE,
        "delta syncs started by this node",
        "",
    ),
    metric(
        "memberlist.syncs.failed",
        Counter,
        Count,
        NONE,
        "delta syncs started by this node that got no usable answer",
        "",
    ),
    metric(
        "memberlist.syncs.served",
        Counter,
        Count,
        NONE,
        "answered steps of delta syncs that other nodes started",
        "",
    ),
    metric(
        "memberlist.sync.records",
        Counter,
        Count,
        DIRECTION,
        "member records in delta syncs: sent, received",
        "",
    ),
    metric(
        "memberlist.push_pulls.started",
        Counter,
        Count,
        NONE,
        "push/pulls started by this node, joins included",
        "memberlist.tcp.connect, memberlist.pushPullNode",
    ),
    metric("memberlist.push_pulls.failed", Counter, Count, NONE, "push/pulls that failed", ""),
    metric(
        "memberlist.push_pulls.served",
        Counter,
        Count,
        NONE,
        "push/pulls started by other nodes",
        "",
    ),
    metric(
        "memberlist.push_pull.duration",
        Histogram,
        Seconds,
        ROLE,
        "duration of successful push/pulls: asked (started by this node), served (started by a peer)",
        "memberlist.pushPullNode",
    ),
    metric(
        "memberlist.push_pull.size",
        Histogram,
        Bytes,
        DIRECTION,
        "size of push/pulls on the wire: sent, received",
        "memberlist.size.local, memberlist.size.remote",
    ),
    metric(
        "memberlist.user_states.started",
        Counter,
        Count,
        NONE,
        "exchanges of application states alone, started by this node",
        "",
    ),
    metric(
        "memberlist.user_states.failed",
        Counter,
        Count,
        NONE,
        "exchanges of application states alone that failed",
        "",
    ),
    metric(
        "memberlist.joins.deferred",
        Counter,
        Count,
        NONE,
        "deferred joins of other nodes, which retry later",
        "",
    ),
    metric(
        "memberlist.joins.retried",
        Counter,
        Count,
        NONE,
        "retries of this node's own joins",
        "",
    ),
    metric(
        "memberlist.broadcasts.repeated",
        Counter,
        Count,
        NONE,
        "duplicates of user broadcasts; most broadcasts arrive more than once",
        "",
    ),
    // ---- traffic
    metric(
        "memberlist.packets",
        Counter,
        Count,
        KIND_AND_DIRECTION,
        "packets by purpose: ping, indirect_ping, ack, nack, gossip, user, sync, unreadable; sent, received",
        "",
    ),
    metric(
        "memberlist.packet.bytes",
        Counter,
        Bytes,
        KIND_AND_DIRECTION,
        "bytes of packets, without label and encryption",
        "memberlist.udp.sent, memberlist.udp.received",
    ),
    metric("memberlist.packets.hashicorp", Counter, Count, DIRECTION, "packets in Go's format", ""),
    metric(
        "memberlist.zones.packets",
        Counter,
        Count,
        NONE,
        "packets sent to members of other zones",
        "",
    ),
    metric(
        "memberlist.zones.bytes",
        Counter,
        Bytes,
        NONE,
        "their bytes, without label and encryption",
        "",
    ),
    metric(
        "memberlist.messages",
        Counter,
        Count,
        KIND_AND_DIRECTION,
        "messages in packets, by kind",
        "",
    ),
    metric("memberlist.send.errors", Counter, Count, NONE, "packets that could not be sent", ""),
    metric(
        "memberlist.streams",
        Counter,
        Count,
        ROLE,
        "streams: asked (opened by this node), served (opened by a peer)",
        "memberlist.tcp.accept, memberlist.tcp.connect",
    ),
    metric("memberlist.streams.open", Gauge, Count, ROLE, "open streams", ""),
    metric(
        "memberlist.stream.bytes",
        Counter,
        Bytes,
        DIRECTION,
        "bytes on streams, as on the wire",
        "memberlist.tcp.sent",
    ),
    metric(
        "memberlist.drops",
        Counter,
        Count,
        &["reason"],
        "dropped or rejected packets, messages, updates and streams, by reason",
        "",
    ),
    // ---- keys
    metric(
        "memberlist.encryption.failures",
        Counter,
        Count,
        &["cause"],
        "packets and streams rejected by encryption: wrong_key, no_key, plaintext_refused, encryption_version",
        "",
    ),
    metric("memberlist.keys", Gauge, Count, NONE, "keys in the keyring", ""),
    metric(
        "memberlist.key.sealed",
        Counter,
        Count,
        KEY,
        "messages sealed with a key, by its fingerprint; keys after the first 64 since the start count as other",
        "",
    ),
    metric("memberlist.key.opened", Counter, Count, KEY, "messages opened with a key", ""),
    metric(
        "memberlist.key.primary",
        Gauge,
        Count,
        KEY,
        "1 for the primary key, 0 for earlier ones",
        "",
    ),
    metric(
        "memberlist.keyring.primary_age",
        Gauge,
        Seconds,
        NONE,
        "time since the primary key was activated",
        "",
    ),
    metric(
        "memberlist.keyring.unsaved",
        Gauge,
        Count,
        NONE,
        "1 if a restart would undo a change of the keys",
        "",
    ),
    metric(
        "memberlist.reload.failed",
        Gauge,
        Count,
        &["of"],
        "1 while changed files are not in effect: keyring, certificates",
        "",
    ),
    metric(
        "memberlist.tls.expiry",
        Gauge,
        Seconds,
        &["of"],
        "Unix time of the expiry, 0 without one: certificate, ca",
        "",
    ),
    // ---- queues
    metric(
        "memberlist.queue.items",
        Gauge,
        Count,
        QUEUE,
        "queued items: news (updates), user_broadcasts, packets, commands, messages, events (of the slowest subscriber)",
        "memberlist.queue.broadcasts",
    ),
    metric(
        "memberlist.queue.bytes",
        Gauge,
        Bytes,
        QUEUE,
        "bytes of queued news (updates) and user_broadcasts",
        "",
    ),
    metric(
        "memberlist.queue.age",
        Gauge,
        Seconds,
        QUEUE,
        "age of the oldest queued item of news (updates) and user_broadcasts",
        "",
    ),
    metric(
        "memberlist.pending",
        Gauge,
        Count,
        &["what"],
        "operations in progress: timers, pings, relays, exchanges, deferred_joins, merges",
        "",
    ),
    metric(
        "memberlist.event.lag",
        Histogram,
        Seconds,
        NONE,
        "time that events waited for a subscriber or the delegate",
        "",
    ),
];

/// Returns the metric with this name.
pub(super) fn find(name: &str) -> Option<&'static Metric> {
    CATALOGUE.iter().find(|metric| metric.name == name)
}
