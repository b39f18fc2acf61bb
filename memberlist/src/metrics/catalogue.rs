//! Every metric that a node reports, with its description and how to read it.
//!
//! A new counter or gauge needs a row in [`ROWS`] and one in the manual's table. It reads its value
//! from `Stats`, `Gauges` or `Sample`. A metric recorded per event, such as a histogram, also needs
//! a `Meter` method and its `BUCKETS`. Tests check [`CATALOGUE`] against the manual, the dashboard,
//! the alerts and the agent.

use std::time::SystemTime;

use memberlist_protocol::{DropReason, Finding, MessageKind, NodeState, PacketKind, Packets};
use metrics::Unit::{Bytes, Seconds};

use super::row::MetricKind::{Counter, Gauge, Histogram};
use super::row::{Metric, Row, Series, counter, counter_list, counters, gauge, gauges, recorded};
use super::sample::Role;

/// All metrics of a node, whatever its settings.
///
/// A transport may have more metrics: see `QuicTransport::record_metrics`.
pub const CATALOGUE: &[Metric] = &{
    let mut metrics = [ROWS[0].metric; ROWS.len()];
    let mut at = 0;
    while at < ROWS.len() {
        metrics[at] = ROWS[at].metric;
        at += 1;
    }
    metrics
};

pub(super) const ROWS: &[Row] = &[
    // ---- members
    gauges(
        "memberlist.members",
        &["state"],
        &[
            ("alive", |s| s.gauges.members[NodeState::Alive as usize] as f64),
            ("suspect", |s| s.gauges.members[NodeState::Suspect as usize] as f64),
            ("dead", |s| s.gauges.members[NodeState::Dead as usize] as f64),
            ("left", |s| s.gauges.members[NodeState::Left as usize] as f64),
        ],
    )
    .help("known members by state: alive, suspect, dead, left")
    .go("memberlist.node.instances"),
    gauge("memberlist.members.unsteady", |s| s.gauges.unsteady_members as f64)
        .help("live members that are suspected again and again, including this node"),
    gauge("memberlist.members.indirect", |s| s.gauges.indirect_members as f64)
        .help("alive members that only relays or streams reach, at most 16"),
    gauge("memberlist.has_left", |s| f64::from(s.has_left))
        .help("1 if this node has left its cluster"),
    counter("memberlist.members.lost", |s| s.members_lost).help(
        "members that this node marked as dead, whatever the cause; leave messages do \
         not count",
    ),
    counter("memberlist.members.reaped", |s| s.reaped)
        .help("dead and left members that were removed from the member table"),
    counters(
        "memberlist.news.accepted",
        &["kind"],
        &[
            ("alive", |s| s.alives_accepted),
            ("suspect", |s| s.suspicions),
            ("dead", |s| s.deads_accepted),
        ],
    )
    .help(
        "updates that changed the member table: alive, suspect, dead (includes leave \
         messages)",
    )
    .go("memberlist.msg.alive, .suspect, .dead"),
    counter("memberlist.refutations", |s| s.refutations).help("refutations by this node"),
    counter("memberlist.reconnects.tried", |s| s.reconnects)
        .help("attempts to reconnect to a failed member"),
    counter("memberlist.reconnects.succeeded", |s| s.reconnects_succeeded)
        .help("failed members that returned after such an attempt"),
    // ---- failure detection
    gauge("memberlist.unhealthy", |s| f64::from(s.is_unhealthy))
        .help("1 if this node is not healthy or has failed; 0 after a leave or a shutdown"),
    gauge("memberlist.health.score", |s| f64::from(s.gauges.health_score))
        .help("health score of this node: 0 is healthy, above 0 is degraded")
        .go("memberlist.health.score"),
    HEALTH_STALL,
    counter("memberlist.probes.started", |s| s.probes)
        .help("probes of members")
        .go("memberlist.probeNode"),
    counters(
        "memberlist.probes.answered",
        &["leg"],
        &[
            ("direct", |s| s.probes_acked_direct),
            ("indirect", |s| s.probes_acked_indirect),
            ("stream", |s| s.probes_acked_stream),
        ],
    )
    .help("answered probes by the first leg with an answer: direct, indirect, stream"),
    counters(
        "memberlist.probes.unanswered",
        &["leg"],
        &[
            ("direct", |s| s.probes_unanswered_direct),
            ("indirect", |s| s.probes_unanswered_indirect),
            ("stream", |s| s.probes_unanswered_stream),
        ],
    )
    .help("unanswered legs of probes: direct, indirect, stream"),
    counter("memberlist.probes.failed", |s| s.probes_failed)
        .help("probes without an answer on any leg"),
    counter("memberlist.probes.degraded", |s| s.probes_degraded)
        .help("probes whose interval was stretched by the health score")
        .go("memberlist.degraded.probe"),
    PROBE_RTT,
    counter("memberlist.suspicions.raised", |s| s.suspicions)
        .help("suspicions that started at this node, by its own probe or by an update")
        .go("memberlist.msg.suspect"),
    counter("memberlist.suspicions.confirmed", |s| s.suspicions_confirmed)
        .help("independent confirmations of running suspicions"),
    counter("memberlist.suspicions.refuted", |s| s.suspicions_refuted)
        .help("suspicions that the member refuted"),
    counter("memberlist.suspicions.expired", |s| s.suspicions_expired)
        .help("suspicions after which this node declared the member dead"),
    counter("memberlist.suspicions.degraded", |s| s.suspicions_degraded)
        .help("expired suspicions with fewer confirmations than wanted")
        .go("memberlist.degraded.timeout"),
    counter("memberlist.crashes.inquiries", |s| s.crash_inquiries)
        .help("checks whether a member's process has ended, after a stream to it was closed"),
    counter("memberlist.crashes.refused", |s| s.crash_dials_refused)
        .help("connection attempts of such checks that the member's port refused"),
    counter("memberlist.crashes.called_off", |s| s.crash_inquiries_ended)
        .help("such checks that ended without a death"),
    counter("memberlist.crashes.declared", |s| s.crashes_declared)
        .help("deaths that this node declared after such a check"),
    // ---- dissemination
    CONVERGENCE_LAG,
    gauge("memberlist.view.unconfirmed", |s| s.gauges.view_unconfirmed.as_secs_f64())
        .unit(Seconds)
        .help("time since a member last showed the same view digest as this node"),
    counters(
        "memberlist.view.digests",
        &["result"],
        &[
            ("equal", |s| s.views_equal),
            ("different", |s| s.views_different),
            ("stranger", |s| s.views_of_strangers),
        ],
    )
    .help("received view digests: equal, different, stranger (from a non-member)"),
    counter("memberlist.view.disagreements", |s| s.disagreements)
        .help("warnings about a member with which delta syncs have no effect"),
    counter("memberlist.syncs.started", |s| s.syncs).help("delta syncs started by this node"),
    counter("memberlist.syncs.failed", |s| s.syncs_failed)
        .help("delta syncs started by this node that got no usable answer"),
    counter("memberlist.syncs.served", |s| s.sync_steps_served)
        .help("answered steps of delta syncs that other nodes started"),
    counters(
        "memberlist.sync.records",
        &["direction"],
        &[("sent", |s| s.sync_records_sent), ("received", |s| s.sync_records_received)],
    )
    .help("member records in delta syncs: sent, received"),
    counter("memberlist.push_pulls.started", |s| s.push_pulls)
        .help("push/pulls started by this node, joins included")
        .go("memberlist.tcp.connect, memberlist.pushPullNode"),
    counter("memberlist.push_pulls.failed", |s| s.push_pulls_failed).help("push/pulls that failed"),
    counter("memberlist.push_pulls.served", |s| s.push_pulls_served)
        .help("push/pulls started by other nodes"),
    PUSH_PULL_DURATION,
    PUSH_PULL_SIZE,
    counter("memberlist.user_states.started", |s| s.user_state_exchanges)
        .help("exchanges of application states alone, started by this node"),
    counter("memberlist.user_states.repairs", |s| s.user_state_repairs)
        .help("those exchanges that followed a partition or a cluster merge"),
    counter("memberlist.user_states.repairs_stopped", |s| s.user_state_repairs_stopped)
        .help("repairs of application states that stopped, because their budget was spent"),
    counter("memberlist.user_states.failed", |s| s.user_state_exchanges_failed)
        .help("exchanges of application states alone that failed"),
    gauge("memberlist.member_state.size", |s| s.gauges.member_state_bytes as f64)
        .unit(Bytes)
        .help("size of the member state of all live members"),
    counter("memberlist.member_state.pulls", |s| s.member_state_pulls)
        .help("pulls of member state, started by this node"),
    counter("memberlist.member_state.pulls_failed", |s| s.member_state_pulls_failed)
        .help("pulls of member state that failed"),
    counter("memberlist.joins.deferred", |s| s.joins_deferred)
        .help("deferred joins of other nodes, which retry later"),
    counter("memberlist.joins.retried", |s| s.joins_retried)
        .help("retries of this node's own joins"),
    gauges(
        "memberlist.joins.failing",
        &["cause"],
        &[
            ("rejected", |s| matches!(s.join_failure, Some(Finding::JoinRejected(_))).into()),
            ("unreachable", |s| {
                matches!(s.join_failure, Some(Finding::SeedsUnreachable(_))).into()
            }),
            ("invalid", |s| matches!(s.join_failure, Some(Finding::InvalidSeeds(_))).into()),
        ],
    )
    .help("1 while this node is alone and cannot join its seeds: rejected, unreachable, invalid"),
    counter("memberlist.broadcasts.pulled", |s| s.broadcasts_pulled)
        .help("user broadcasts that arrived in a pull, because they were missed or large"),
    counter("memberlist.broadcasts.pulls", |s| s.broadcast_pulls)
        .help("pulls of user broadcasts, started by this node"),
    counter("memberlist.broadcasts.pulls_failed", |s| s.broadcast_pulls_failed)
        .help("pulls of user broadcasts that failed"),
    counter("memberlist.broadcasts.state_fetches", |s| s.broadcast_state_fetches)
        .help("application states requested in place of broadcasts that no log had"),
    counter("memberlist.broadcasts.losses", |s| s.broadcast_losses)
        .help("times that the application was told that it has missed broadcasts"),
    counter("memberlist.broadcasts.repeated", |s| s.broadcasts_repeated)
        .help("duplicates of user broadcasts; most broadcasts arrive more than once"),
    counter_list("memberlist.messages.delayed", &[], || {
        vec![Series::new(&[], |s| s.messages_delayed)]
    })
    .help("reliable messages that had no receipt after stream_timeout"),
    counter_list("memberlist.requests.abandoned", &[], || {
        vec![Series::new(&[], |s| s.requests_abandoned)]
    })
    .help("incoming requests whose callers timed out or cancelled before the response"),
    // ---- traffic
    counter_list("memberlist.packets", &["kind", "direction"], || {
        by_packet_kind(|traffic| traffic.packets)
    })
    .help(
        "packets by purpose: ping, indirect_ping, ack, nack, gossip, user, sync, \
         crash_check, member_state, unreadable; sent, received",
    ),
    counter_list("memberlist.packet.bytes", &["kind", "direction"], || {
        by_packet_kind(|traffic| traffic.bytes)
    })
    .unit(Bytes)
    .help("bytes of packets, without label and encryption")
    .go("memberlist.udp.sent, memberlist.udp.received"),
    counters(
        "memberlist.packets.hashicorp",
        &["direction"],
        &[("sent", |s| s.packets_sent_hashicorp), ("received", |s| s.packets_received_hashicorp)],
    )
    .help("packets in Go's format"),
    counter("memberlist.zones.packets", |s| s.sent_to_other_zones.packets)
        .help("packets sent to members of other zones"),
    counter("memberlist.zones.bytes", |s| s.sent_to_other_zones.bytes)
        .unit(Bytes)
        .help("their bytes, without label and encryption"),
    counter_list("memberlist.messages", &["kind", "direction"], by_message_kind)
        .help("messages in packets, by kind"),
    counter("memberlist.send.errors", |s| s.send_errors).help("packets that could not be sent"),
    counter_list("memberlist.streams", &["role"], || {
        vec![
            Series::new(&["asked"], |s| s.streams.opened[Role::Asked as usize]),
            Series::new(&["served"], |s| s.streams.opened[Role::Served as usize]),
        ]
    })
    .help("streams: asked (opened by this node), served (opened by a peer)")
    .go("memberlist.tcp.accept, memberlist.tcp.connect"),
    gauges(
        "memberlist.streams.open",
        &["role"],
        &[
            ("asked", |s| s.streams.open[Role::Asked as usize] as f64),
            ("served", |s| s.streams.open[Role::Served as usize] as f64),
        ],
    )
    .help("open streams"),
    counter_list("memberlist.stream.bytes", &["direction"], || {
        vec![
            Series::new(&["sent"], |s| s.streams.bytes_sent),
            Series::new(&["received"], |s| s.streams.bytes_received),
        ]
    })
    .unit(Bytes)
    .help("bytes on streams, as on the wire")
    .go("memberlist.tcp.sent"),
    counter_list("memberlist.drops", &["reason"], by_drop_reason)
        .help("dropped or rejected packets, messages, updates and streams, by reason"),
    // ---- keys
    counters(
        "memberlist.encryption.failures",
        &["cause"],
        &[
            ("wrong_key", |s| s.drops(DropReason::WrongKey)),
            ("no_key", |s| s.drops(DropReason::NoKey)),
            ("plaintext_refused", |s| s.drops(DropReason::PlaintextRefused)),
            ("encryption_version", |s| s.drops(DropReason::EncryptionVersion)),
        ],
    )
    .help(
        "packets and streams rejected by encryption: wrong_key, no_key, \
         plaintext_refused, encryption_version",
    ),
    gauge("memberlist.keys", |s| s.keys.len() as f64).help("keys in the keyring"),
    KEY_SEALED,
    KEY_OPENED,
    KEY_PRIMARY,
    gauge("memberlist.keyring.primary_age", |s| s.keyring.primary_age.as_secs_f64())
        .unit(Seconds)
        .help("time since the primary key was activated"),
    gauge("memberlist.keyring.primary_messages", |s| s.keyring.primary_messages as f64)
        .help("estimated messages of all members under the primary key; the limit is 2^32"),
    gauge("memberlist.keyring.next_step", |s| {
        s.keyring.next_step_in.unwrap_or_default().as_secs_f64()
    })
    .unit(Seconds)
    .help("time until the next scheduled step of a key rotation, 0 without one"),
    gauge("memberlist.keyring.overdue", |s| f64::from(s.keyring.overdue.is_some()))
        .help("1 if a scheduled step of a key rotation that this node tries is blocked or late"),
    gauge("memberlist.keyring.join_key_mismatches", |s| {
        s.gauges.members_with_other_join_keys as f64
    })
    .help("live members that have join keys, but none in common with this node"),
    gauge("memberlist.keyring.unsaved", |s| f64::from(s.keyring.is_unsaved))
        .help("1 if a restart would undo a change of the keys"),
    gauges(
        "memberlist.reload.failed",
        &["of"],
        &[
            ("keyring", |s| f64::from(s.keyring.reload_error.is_some())),
            ("certificates", |s| f64::from(s.certificates.reload_error.is_some())),
        ],
    )
    .help("1 while changed files are not in effect: keyring, certificates"),
    gauges(
        "memberlist.tls.expiry",
        &["of"],
        &[
            ("certificate", |s| unix_time(s.certificates.expires_at)),
            ("ca", |s| unix_time(s.certificates.ca_expires_at)),
        ],
    )
    .unit(Seconds)
    .help("Unix time of the expiry, 0 without one: certificate, ca"),
    // ---- queues
    gauges(
        "memberlist.queue.items",
        &["queue"],
        &[
            ("news", |s| s.gauges.news.items as f64),
            ("user_broadcasts", |s| s.gauges.user_broadcasts.items as f64),
            ("packets", |s| s.gauges.pending.packets as f64),
            ("commands", |s| s.commands as f64),
            ("messages", |s| s.messages as f64),
            ("events", |s| s.events as f64),
        ],
    )
    .help(
        "queued items: news (updates), user_broadcasts, packets, commands, messages, \
         events (of the slowest subscriber)",
    )
    .go("memberlist.queue.broadcasts"),
    gauges(
        "memberlist.queue.bytes",
        &["queue"],
        &[
            ("news", |s| s.gauges.news.bytes as f64),
            ("user_broadcasts", |s| s.gauges.user_broadcasts.bytes as f64),
        ],
    )
    .unit(Bytes)
    .help("bytes of queued news (updates) and user_broadcasts"),
    gauges(
        "memberlist.queue.age",
        &["queue"],
        &[
            ("news", |s| s.gauges.news.oldest.as_secs_f64()),
            ("user_broadcasts", |s| s.gauges.user_broadcasts.oldest.as_secs_f64()),
        ],
    )
    .unit(Seconds)
    .help("age of the oldest queued item of news (updates) and user_broadcasts"),
    gauges(
        "memberlist.pending",
        &["what"],
        &[
            ("timers", |s| s.gauges.pending.timers as f64),
            ("pings", |s| s.gauges.pending.pings as f64),
            ("relays", |s| s.gauges.pending.relays as f64),
            ("exchanges", |s| s.gauges.pending.exchanges as f64),
            ("deferred_joins", |s| s.gauges.pending.deferred_joins as f64),
            ("merges", |s| s.gauges.pending.merges as f64),
        ],
    )
    .help("operations in progress: timers, pings, relays, exchanges, deferred_joins, merges"),
    EVENT_LAG,
];

// These rows have names so that `Meter` methods can refer to them.
pub(super) const HEALTH_STALL: Row = recorded("memberlist.health.stall", Histogram, &[])
    .unit(Seconds)
    .help("delay of this node's timers, if 0.1 s or more");
pub(super) const PROBE_RTT: Row = recorded("memberlist.probe.rtt", Histogram, &[])
    .unit(Seconds)
    .help("round trips of direct pings");
pub(super) const CONVERGENCE_LAG: Row =
    recorded("memberlist.convergence.lag", Histogram, &[]).unit(Seconds).help(
        "time from an announcement of this node until three members in a row showed \
         its view digest",
    );
pub(super) const PUSH_PULL_DURATION: Row =
    recorded("memberlist.push_pull.duration", Histogram, &["role"])
        .unit(Seconds)
        .help(
            "duration of successful push/pulls: asked (started by this node), served \
             (started by a peer)",
        )
        .go("memberlist.pushPullNode");
pub(super) const PUSH_PULL_SIZE: Row =
    recorded("memberlist.push_pull.size", Histogram, &["direction"])
        .unit(Bytes)
        .help("size of push/pulls on the wire: sent, received")
        .go("memberlist.size.local, memberlist.size.remote");
pub(super) const KEY_SEALED: Row = recorded("memberlist.key.sealed", Counter, &["key"]).help(
    "messages sealed with a key, by its fingerprint; keys after the first 64 since \
     the start count as other",
);
pub(super) const KEY_OPENED: Row =
    recorded("memberlist.key.opened", Counter, &["key"]).help("messages opened with a key");
pub(super) const KEY_PRIMARY: Row = recorded("memberlist.key.primary", Gauge, &["key"])
    .help("1 for the primary key, 0 for earlier ones");
pub(super) const EVENT_LAG: Row = recorded("memberlist.event.lag", Histogram, &[])
    .unit(Seconds)
    .help("time that events waited for a subscriber or the delegate");

fn by_packet_kind(part: fn(Packets) -> u64) -> Vec<Series> {
    let both = |&kind: &PacketKind| {
        [
            Series::new(&[kind.as_str(), "sent"], move |s| part(s.stats.packets_sent_of(kind))),
            Series::new(&[kind.as_str(), "received"], move |s| {
                part(s.stats.packets_received_of(kind))
            }),
        ]
    };
    PacketKind::all().iter().flat_map(both).collect()
}

fn by_message_kind() -> Vec<Series> {
    let both = |&kind: &MessageKind| {
        [
            Series::new(&[kind.as_str(), "sent"], move |s| s.stats.sent(kind)),
            Series::new(&[kind.as_str(), "received"], move |s| s.stats.received(kind)),
        ]
    };
    MessageKind::all().iter().flat_map(both).collect()
}

fn by_drop_reason() -> Vec<Series> {
    let of_protocol =
        |&reason: &DropReason| Series::new(&[reason.as_str()], move |s| s.stats.drops(reason));
    let own = [
        Series::new(&["application_slow_message"], |s| s.drops.messages),
        Series::new(&["application_slow_state"], |s| s.drops.user_states),
        Series::new(&["application_slow_ping"], |s| s.drops.ping_results),
        Series::new(&["application_panicked"], |s| s.drops.panicked),
        Series::new(&["network_full"], |s| s.drops.packets),
        Series::new(&["stream_refused"], |s| s.drops.streams),
        Series::new(&["message_repeated"], |s| s.drops.repeated),
        Series::new(&["path_too_narrow"], |s| s.drops.rerouted),
        Series::new(&["serf_event_missed"], |s| s.drops.serf_events),
    ];
    DropReason::all().iter().map(of_protocol).chain(own).collect()
}

fn unix_time(time: Option<SystemTime>) -> f64 {
    time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
        .unwrap_or_default()
        .as_secs_f64()
}
