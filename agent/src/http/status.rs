//! The data of the status page, as JSON: the present state of the node, and its changes.
//!
//! One task serves all viewers. It subscribes to the events once and encodes each change once.
//! While there are viewers, it reads the counters of the node every second. A slow viewer loses
//! messages and then receives the whole state again. It does not delay other viewers.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use axum::response::sse;
use memberlist::transport::lock;
use memberlist::{AnyTransport, Closed, Event, Finding, Member, Memberlist, NodeId, NodeState};
use memberlist_serf::{Serf, Subscription};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::broadcast;
use tokio::time::{MissedTickBehavior, interval};

use super::exporter::Exporter;
use crate::node::counts;
use crate::node::events::event_report;
use crate::output::report::{MemberReport, Report};
use crate::serf::pool::{has_left, reaped};

/// The number of messages that can wait for a viewer. A slower viewer loses the oldest ones.
pub(crate) const BACKLOG: usize = 256;
/// The number of past changes that a new viewer receives.
const RECENT_CHANGES: usize = 200;
/// The number of failed members that can still be found after the node has removed them.
const RECENT_FAILURES: usize = 200;
/// The interval between two messages with counters.
const STATS_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after which a browser connects again when it has lost the connection.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

/// The whole state of the node at one moment.
#[derive(Serialize)]
pub(crate) struct Snapshot {
    node: About,
    members: Vec<MemberView>,
    stats: StatsView,
    /// The last changes, the oldest first.
    recent: Vec<PastChange>,
    /// The number of messages that the viewer has lost.
    missed: u64,
}

/// The identity of this node.
#[derive(Serialize)]
struct About {
    name: String,
    addr: SocketAddr,
    transport: &'static str,
    cluster: String,
    version: &'static str,
    /// When the agent started, in RFC 3339.
    started_at: String,
}

/// A member as this node sees it.
#[derive(Serialize)]
struct MemberView {
    #[serde(flatten)]
    member: MemberReport,
    own: bool,
    /// The time since the member entered its state, if that is still known.
    since_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rtt_ms: Option<f64>,
}

/// A member that the node has removed from its table.
#[derive(Serialize)]
struct RemovedView {
    #[serde(flatten)]
    member: MemberView,
    /// Whether `members` still prints it, as in a Serf pool.
    listed: bool,
}

/// The health of this node, and its counters since the start.
#[derive(Serialize)]
struct StatsView {
    /// The time since the page was started. Two of these values give the interval for a rate.
    at_seconds: f64,
    /// Whether this node has left, so that its list of members no longer changes.
    has_left: bool,
    /// Whether another process has this node's name, which also freezes the list.
    has_lost_name: bool,
    health: HealthView,
    /// The number of members in each state.
    members: BTreeMap<String, usize>,
    packets: Traffic,
    bytes: Traffic,
    /// Everything that was dropped, refused or failed, by reason.
    drops: BTreeMap<&'static str, u64>,
    /// The sum of `drops`.
    drops_total: u64,
    /// The last round trip to each member that has answered this node. A list of pairs, because a
    /// name can be any text.
    rtt_ms: Vec<(NodeName, f64)>,
    /// The members that are not steady. The end of that mark is no event.
    unsteady: Vec<NodeName>,
    /// Periodic messages omit this while it's unchanged, because a pool can list thousands.
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<Vec<RemovedView>>,
    /// A reload changes the dates, so they are not in [`About`].
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<CertificateView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<KeyView>,
}

/// The primary key.
#[derive(Serialize)]
struct KeyView {
    fingerprint: String,
    age_seconds: u64,
    /// The time until the next scheduled step of a rotation.
    next_step_seconds: Option<u64>,
    overdue: Option<String>,
    /// Why a changed key file is not in effect.
    reload_error: Option<String>,
}

/// When this node's certificate and its CA expire, in RFC 3339.
#[derive(Serialize)]
struct CertificateView {
    expires: Option<String>,
    ca_expires: Option<String>,
}

#[derive(Serialize)]
struct HealthView {
    /// Whether the score is 0, and the node has a stable contact with its members.
    healthy: bool,
    /// 0 is healthy.
    score: u32,
    max_score: u32,
    findings: Vec<String>,
    text: String,
}

#[derive(Serialize)]
struct Traffic {
    sent: u64,
    received: u64,
}

/// A change, in the format of the agent's output, with the time since the member entered its state.
#[derive(Serialize)]
struct Change {
    #[serde(skip_serializing_if = "Option::is_none")]
    since_seconds: Option<f64>,
    #[serde(flatten)]
    report: Report,
}

#[derive(Serialize)]
struct PastChange {
    ago_seconds: f64,
    #[serde(flatten)]
    report: Value,
}

type NodeName = String;

/// The messages that wait for one viewer.
pub(crate) type Changes = broadcast::Receiver<sse::Event>;

/// Produces the data of the status page for a node.
pub(crate) struct PageData {
    pub(crate) node: Memberlist<AnyTransport>,
    pool: Option<Serf<AnyTransport>>,
    /// The label of the cluster.
    label: String,
    started: Instant,
    started_at: SystemTime,
    recent: Mutex<VecDeque<(Instant, Value)>>,
    /// The last records of members that have failed, or left a Serf pool, the oldest first.
    failures: Mutex<VecDeque<Member>>,
}

impl PageData {
    pub(crate) fn new(
        node: Memberlist<AnyTransport>,
        pool: Option<Serf<AnyTransport>>,
        label: String,
    ) -> Self {
        Self {
            node,
            pool,
            label,
            started: Instant::now(),
            started_at: SystemTime::now(),
            recent: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    /// Returns the known members. Dead ones count as left if the Serf pool says so.
    fn members(&self) -> Vec<Member> {
        let in_pool = self.pool.iter().flat_map(Serf::members);
        let left: HashSet<_> = in_pool.filter(has_left).map(|member| member.name).collect();
        let mut members = self.node.known_members().to_vec();
        for member in &mut members {
            if member.state == NodeState::Dead && left.contains(member.name()) {
                member.state = NodeState::Left;
            }
        }
        members
    }

    /// Returns the members that aren't among the `known` ones any more: those that the Serf pool
    /// still lists, or without a pool, those that have failed recently.
    fn removed(&self, known: &[Member]) -> Vec<RemovedView> {
        let failures = lock(&self.failures);
        let reports = match &self.pool {
            Some(pool) => reaped(pool, known),
            None => {
                let known: HashSet<_> = known.iter().map(Member::name).collect();
                let removed = failures.iter().filter(|member| !known.contains(member.name()));
                removed.map(MemberReport::from).collect()
            }
        };
        let since: HashMap<_, _> = failures.iter().map(|it| (it.name(), it.since)).collect();
        let view = |member: MemberReport| {
            let since_seconds =
                since.get(member.name.as_str()).map(|at| at.elapsed().as_secs_f64());
            let member = MemberView { member, own: false, since_seconds, rtt_ms: None };
            RemovedView { member, listed: self.pool.is_some() }
        };
        reports.into_iter().map(view).collect()
    }

    fn note_failure(&self, event: &Event) {
        let (Event::Joined(member) | Event::Left(member)) = event else { return };
        let mut failures = lock(&self.failures);
        failures.retain(|failed| failed.name() != member.name());
        if member.state == NodeState::Dead || (self.pool.is_some() && !member.state.is_live()) {
            failures.push_back(member.clone());
        }
        if failures.len() > RECENT_FAILURES {
            failures.pop_front();
        }
    }

    /// Waits until the Serf pool marks a dead member as left, as `force-leave` does.
    async fn next_removal(&self, events: Option<&mut Subscription>) -> Option<Event> {
        let events = events?;
        loop {
            if let memberlist_serf::Event::Left(left) = events.next().await?
                && let Some(mut member) = self.node.member(&left.name)
                && member.state == NodeState::Dead
            {
                member.state = NodeState::Left;
                return Some(Event::Left(member));
            }
        }
    }

    /// Returns the present state of the node.
    pub(crate) async fn snapshot(&self) -> Result<Snapshot, Closed> {
        let recent = past_changes(&lock(&self.recent));
        self.snapshot_with(recent, 0).await
    }

    /// `missed` is the number of messages that the viewer has lost.
    async fn snapshot_with(
        &self,
        recent: Vec<PastChange>,
        missed: u64,
    ) -> Result<Snapshot, Closed> {
        let round_trips: HashMap<NodeId, Duration> =
            self.node.round_trips().await?.into_iter().collect();
        let members = self.members();
        let view = |member: &Member| MemberView {
            own: member.id().as_str() == self.node.name(),
            since_seconds: Some(member.since.elapsed().as_secs_f64()),
            rtt_ms: round_trips.get(member.id()).copied().map(millis),
            member: member.into(),
        };
        let node = About {
            name: self.node.name().to_owned(),
            addr: self.node.addr(),
            transport: self.node.transport().kind().as_str(),
            cluster: self.label.clone(),
            version: env!("CARGO_PKG_VERSION"),
            started_at: humantime::format_rfc3339_millis(self.started_at).to_string(),
        };
        let listed = self.removed(&members).into_iter().filter(|removed| removed.listed);
        let members = members.iter().map(view).chain(listed.map(|it| it.member)).collect();
        Ok(Snapshot { node, members, stats: self.stats().await?, recent, missed })
    }

    fn key(&self) -> Option<KeyView> {
        let keys = self.node.keys()?;
        let status = keys.status();
        Some(KeyView {
            fingerprint: keys.local().first()?.fingerprint.to_string(),
            age_seconds: status.primary_age.as_secs(),
            next_step_seconds: status.next_step_in.map(|time| time.as_secs()),
            overdue: status.overdue,
            reload_error: status.reload_error,
        })
    }

    fn certificate(&self) -> Option<CertificateView> {
        let status = memberlist::Transport::certificate_status(self.node.transport())?;
        let date = |time| humantime::format_rfc3339_seconds(time).to_string();
        Some(CertificateView {
            expires: status.expires_at.map(date),
            ca_expires: status.ca_expires_at.map(date),
        })
    }

    async fn stats(&self) -> Result<StatsView, Closed> {
        let (health, stats) = (self.node.health().await?, self.node.stats().await?);
        let drops = counts(&self.node).await?.drops;
        let mut members: BTreeMap<String, usize> =
            NodeState::ALL.map(|state| (state.to_string(), 0)).into_iter().collect();
        let mut unsteady = Vec::new();
        let known = self.members();
        for member in &known {
            unsteady.extend((!member.is_steady()).then(|| member.id().to_string()));
            *members.entry(member.state.to_string()).or_default() += 1;
        }
        let removed = self.removed(&known);
        for removed in removed.iter().filter(|removed| removed.listed) {
            *members.entry(removed.member.member.state.clone()).or_default() += 1;
        }
        let rtts = self.node.round_trips().await?.into_iter();
        Ok(StatsView {
            at_seconds: self.started.elapsed().as_secs_f64(),
            has_left: self.node.local_member().is_some_and(|own| own.state == NodeState::Left),
            has_lost_name: health.findings.iter().any(|it| matches!(it, Finding::NameLost { .. })),
            health: HealthView {
                healthy: health.is_healthy(),
                score: health.score,
                max_score: health.max_score,
                findings: health.findings.iter().map(ToString::to_string).collect(),
                text: health.to_string(),
            },
            members,
            packets: Traffic { sent: stats.packets_sent, received: stats.packets_received },
            bytes: Traffic { sent: stats.bytes_sent, received: stats.bytes_received },
            drops_total: drops.values().sum(),
            drops,
            rtt_ms: rtts.map(|(id, rtt)| (id.to_string(), millis(rtt))).collect(),
            unsteady,
            removed: Some(removed),
            certificate: self.certificate(),
            key: self.key(),
        })
    }

    /// `last_removed` has the names and states of the removed members in the previous message.
    async fn stats_message(&self, last_removed: &mut Vec<[String; 2]>) -> Option<sse::Event> {
        let mut stats = self.stats().await.ok()?;
        let removed = stats.removed.iter().flatten().map(|removed| &removed.member.member);
        let removed: Vec<_> = removed.map(|it| [it.name.clone(), it.state.clone()]).collect();
        if removed == *last_removed {
            stats.removed = None;
        }
        *last_removed = removed;
        message("stats", &stats)
    }

    /// Returns the present state as a message, and skips the viewer's older `changes`.
    pub(crate) async fn restart(&self, changes: &mut Changes, missed: u64) -> Option<sse::Event> {
        // Changes are sent under this lock, so the viewer gets each in only one of the two ways.
        let recent = {
            let recent = lock(&self.recent);
            *changes = changes.resubscribe();
            past_changes(&recent)
        };
        self.snapshot_message(recent, missed).await
    }

    async fn snapshot_message(&self, recent: Vec<PastChange>, missed: u64) -> Option<sse::Event> {
        let snapshot = self.snapshot_with(recent, missed).await.ok()?;
        message("snapshot", &snapshot).map(|message| message.retry(RECONNECT_DELAY))
    }

    /// Sends all changes to the viewers, until the node is shut down, at which point the streams of
    /// the viewers end.
    pub(crate) async fn publish(
        &self,
        exporter: Arc<Exporter>,
        viewers: broadcast::Sender<sse::Event>,
    ) {
        let mut events = self.node.subscribe();
        let mut pool_events = self.pool.as_ref().map(Serf::subscribe);
        let mut ticks = interval(STATS_INTERVAL);
        let mut last_removed = Vec::new();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                event = events.next() => match event {
                    // Each viewer starts with its own snapshot.
                    Some(Event::Snapshot { missed: 0, .. }) => None,
                    Some(Event::Snapshot { missed, .. }) => {
                        let recent = past_changes(&lock(&self.recent));
                        self.snapshot_message(recent, missed).await
                    }
                    Some(event) => {
                        self.send_change(event, &viewers);
                        continue;
                    }
                    None => return,
                },
                Some(event) = self.next_removal(pool_events.as_mut()) => {
                    self.send_change(event, &viewers);
                    continue;
                }
                _ = ticks.tick() => {
                    exporter.run_upkeep();
                    match viewers.receiver_count() {
                        0 => None,
                        _ => self.stats_message(&mut last_removed).await,
                    }
                }
            };
            // An error means that there are no viewers.
            message.map(|message| viewers.send(message));
        }
    }

    /// Sends a change to the viewers, and stores it for later ones.
    fn send_change(&self, event: Event, viewers: &broadcast::Sender<sse::Event>) {
        self.note_failure(&event);
        let since_seconds = match &event {
            Event::Joined(member)
            | Event::Left(member)
            | Event::Updated(member)
            | Event::Suspected(member)
            | Event::Cleared(member) => Some(member.since.elapsed().as_secs_f64()),
            _ => None,
        };
        let Some(report) = event_report(event) else { return };

        let mut recent = lock(&self.recent);
        if recent.len() == RECENT_CHANGES {
            recent.pop_front();
        }
        recent.extend(serde_json::to_value(&report).map(|report| (Instant::now(), report)));
        message("change", &Change { since_seconds, report }).map(|message| viewers.send(message));
    }
}

fn past_changes(recent: &VecDeque<(Instant, Value)>) -> Vec<PastChange> {
    let past = |(at, report): &(Instant, Value)| PastChange {
        ago_seconds: at.elapsed().as_secs_f64(),
        report: report.clone(),
    };
    recent.iter().map(past).collect()
}

/// Encodes a message for the viewers. Returns `None` if JSON cannot represent the data, which does
/// not happen here.
fn message(kind: &str, data: &impl Serialize) -> Option<sse::Event> {
    sse::Event::default().event(kind).json_data(data).ok()
}

fn millis(rtt: Duration) -> f64 {
    rtt.as_secs_f64() * 1e3
}
