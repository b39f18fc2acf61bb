//! The reports that the agent prints, as text or as JSON.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::SystemTime;

use memberlist::protocol::DropReason;
use memberlist::{Explanation, Finding, Health, Member, NodeState, Stats, UserMessage};
use memberlist_serf::tags;
use serde::{Serialize, Serializer};

use super::credentials::Credentials;
use super::keys::KeysReport;
use super::plaintext::Plaintext;
use super::sanitize::{escape_json, lossy, without_keys};
use super::state::StateReport;

/// One event or answer. In JSON, the field `event` has the name of the variant.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Report {
    // ---- the agent itself
    /// The node has started.
    Ready(NodeReport),
    /// After a signal, the agent leaves the cluster.
    Leaving {
        name: String,
        signal: &'static str,
    },
    /// The agent stops. This is the last line.
    Stopped {
        name: String,
    },
    /// A command or another request has failed.
    Error {
        #[serde(skip_serializing_if = "Option::is_none")]
        command: Option<&'static str>,
        error: String,
    },

    // ---- events and messages
    /// A member has joined, or has returned.
    Join(MemberReport),
    /// A member has left with a leave message.
    Leave(MemberReport),
    /// A member was declared dead, for the given `reason`.
    Dead(MemberReport),
    /// A member is suspected of having failed.
    Suspect(MemberReport),
    /// A suspected member is alive.
    Alive(MemberReport),
    /// A member has changed its meta or its versions.
    Update(MemberReport),
    /// The node has removed a dead or left member from its table.
    Forgotten {
        name: String,
    },
    /// The node at `other` uses the name of the member at `addr`.
    Conflict {
        name: String,
        addr: SocketAddr,
        other: SocketAddr,
    },
    /// The process at `owner` keeps the name of this node, which is silent from now on.
    NameLost {
        name: String,
        owner: SocketAddr,
    },
    /// This node has missed broadcasts for good.
    BroadcastsMissed,
    /// This node has refuted a wrong or outdated state that member `by` sent about it.
    Refuted {
        accusation: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        by: Option<String>,
        incarnation: u32,
    },
    /// The node now encrypts with the key that has this fingerprint.
    PrimaryKey {
        key: String,
    },
    /// The health score changed.
    Awareness {
        score: u32,
    },
    /// The output was slow, and `missed` events were dropped. The list has the present members.
    Snapshot {
        missed: u64,
        members: Vec<MemberReport>,
    },
    /// A message from another node.
    ///
    /// - A broadcast has `reliable: false`, the address of the last hop, and the name of its
    ///   origin.
    /// - Any other message has the name of the member at the source address, if it is known. This
    ///   name is not authenticated.
    Message {
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        addr: SocketAddr,
        /// Whether `addr` is that of another member, which has passed the broadcast on.
        #[serde(skip)]
        is_relayed: bool,
        reliable: bool,
        bytes: usize,
        text: String,
    },

    /// The application state of another node, from an exchange of states. `join` marks the exchange
    /// of a join.
    State {
        join: bool,
        bytes: usize,
        text: String,
    },

    /// An application has sent an event to the Serf pool.
    UserEvent {
        name: String,
        time: u64,
        bytes: usize,
        text: String,
    },
    /// An application has sent a query to the Serf pool. Old versions of Serf do not name the
    /// asking member.
    Query {
        name: String,
        by: String,
        time: u64,
        bytes: usize,
        text: String,
    },

    // ---- answers
    /// This node, and how it is doing.
    Info {
        #[serde(flatten)]
        node: NodeReport,
        version: &'static str,
        /// The seconds since the start.
        uptime_s: u64,
        /// `left` after the command `leave`.
        state: String,
        /// The number of live members, including this node.
        members: usize,
        /// The health score. 0 is healthy.
        score: u32,
        #[serde(flatten)]
        credentials: Box<Credentials>,
    },
    /// The live members (alive or suspect), and those that are gone (dead or left).
    Members {
        members: Vec<MemberReport>,
        gone: Vec<MemberReport>,
    },
    /// The node has joined a cluster through these seeds. `members` is the number of live members.
    Joined {
        seeds: Vec<String>,
        members: usize,
    },
    /// The broadcast is queued.
    Broadcast {
        bytes: usize,
    },
    /// The message was sent. If `reliable` is true, the member has received it.
    Sent {
        name: String,
        bytes: usize,
        reliable: bool,
    },
    /// The member answered.
    Pong {
        name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        addr: Option<SocketAddr>,
        rtt_ms: f64,
    },
    /// The meta of this node was changed and announced to the cluster.
    Meta {
        name: String,
        meta: String,
    },
    /// An explanation why a member is in its state.
    Explain(Diagnosis),
    /// An explanation of this node's health score.
    Health(Diagnosis),
    Stats(Counts),
    /// The settings of the protocol, by field.
    Settings {
        settings: serde_json::Map<String, serde_json::Value>,
    },
    /// A setting was changed.
    Set {
        field: String,
        value: String,
    },
    Keys(KeysReport),
    /// The certificate files were read again, after a command or a change. If `reloaded` is true,
    /// new connections use them. Otherwise the previous certificates stay in use.
    Tls {
        reloaded: bool,
        cert: String,
        /// When a certificate that is not valid yet takes effect.
        #[serde(skip_serializing_if = "Option::is_none")]
        starts_at: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// The answer of a member of the Serf pool to a query.
    Answer {
        name: String,
        bytes: usize,
        text: String,
    },
    /// The end of a query.
    Answered {
        answers: usize,
        members: usize,
    },
    /// The number of members that a message reaches, the live members that it does not reach, and
    /// nodes that have answered without being live members.
    Reachability {
        reached: usize,
        missing: Vec<String>,
        unexpected: Vec<String>,
    },
    /// The estimated round trip between two members.
    Rtt {
        one: String,
        other: String,
        rtt_ms: f64,
    },
    /// The tags of this node.
    Tags {
        tags: BTreeMap<String, String>,
    },
    /// The removal of a member was announced. If the member is alive, it refutes.
    ForceLeave {
        name: String,
    },
    /// The node has left the cluster. The agent keeps running.
    Left {
        name: String,
    },
    Help {
        /// The usage and the description of each command.
        #[serde(serialize_with = "as_sorted_map")]
        commands: &'static [(&'static str, &'static str)],
    },
    /// The inner report sets the field `event`.
    #[serde(untagged)]
    MemberState(StateReport),
}

fn as_sorted_map<S: Serializer>(rows: &[(&str, &str)], serializer: S) -> Result<S::Ok, S::Error> {
    rows.iter().copied().collect::<BTreeMap<_, _>>().serialize(serializer)
}

/// This node. It is bound to `addr`, and other members reach it at `advertise`. `key` is the
/// fingerprint of the primary key.
#[derive(Serialize)]
pub(crate) struct NodeReport {
    pub(crate) name: String,
    pub(crate) transport: &'static str,
    pub(crate) wire: &'static str,
    pub(crate) addr: SocketAddr,
    pub(crate) advertise: SocketAddr,
    pub(crate) meta: String,
    /// The Serf tags in the meta, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tags: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) label: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) plaintext: Option<Plaintext>,
    /// The address of the status page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<SocketAddr>,
}

/// A member as this node sees it.
#[derive(Serialize)]
pub(crate) struct MemberReport {
    pub(crate) name: String,
    pub(super) addr: SocketAddr,
    pub(crate) state: String,
    pub(super) meta: String,
    /// The Serf tags in the meta, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tags: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) zone: Option<String>,
    pub(super) incarnation: u32,
    /// `false` if the member is suspected again and again.
    pub(super) steady: bool,
    /// Changes when the member restarts. Go nodes have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) run_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
}

/// An explanation from the library, in words.
#[derive(Serialize)]
pub(crate) struct Diagnosis {
    pub(super) name: String,
    /// 0 is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) score: Option<u32>,
    /// Whether the score is 0, and the node has a stable contact with its members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) healthy: Option<bool>,
    /// The conclusions alone.
    pub(super) findings: Vec<String>,
    /// The lines of the whole explanation, with the conclusions.
    pub(super) text: Vec<String>,
}

/// The counters of this node. Counters that are zero are left out.
#[derive(Serialize)]
pub(crate) struct Counts {
    pub(crate) name: String,
    /// 0 is healthy.
    pub(crate) score: u32,
    /// The number of members that are alive or suspect, including this node.
    pub(crate) members: usize,
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// Everything that was dropped, refused or failed: by reason for the protocol, by counter for
    /// the transport.
    pub(crate) drops: BTreeMap<&'static str, u64>,
}

impl From<&Member> for MemberReport {
    fn from(member: &Member) -> Self {
        let dead = member.state == NodeState::Dead;
        let death = member.death.as_ref().filter(|_| dead);
        Self {
            name: member.id().to_string(),
            addr: member.addr(),
            state: member.state.to_string(),
            meta: lossy(&member.node.meta),
            tags: tags::decode(&member.node.meta),
            zone: member.zone().map(str::to_owned),
            incarnation: member.incarnation,
            steady: member.is_steady(),
            run_id: member.run_id().map(|id| id.to_string()),
            reason: death.map(ToString::to_string),
        }
    }
}

impl MemberReport {
    /// Describes a member of a Serf pool that the member list has reaped. Its incarnation is
    /// reported as 0.
    pub(crate) fn reaped(member: memberlist_serf::Member, state: NodeState) -> Self {
        Self {
            name: member.name,
            addr: member.addr,
            state: state.to_string(),
            meta: lossy(&tags::encode(&member.tags)),
            tags: Some(member.tags),
            zone: None,
            incarnation: 0,
            steady: true,
            run_id: None,
            reason: None,
        }
    }
}

/// A report with the time of its event.
#[derive(Serialize)]
struct Stamped<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
}

impl Report {
    /// Reports the application state of another node.
    pub(crate) fn state(state: &[u8], join: bool) -> Self {
        Self::State { join, bytes: state.len(), text: lossy(state) }
    }

    pub(crate) fn explain(explanation: &Explanation) -> Self {
        let name = explanation.name.as_str();
        Self::Explain(Diagnosis::new(name, None, &explanation.findings, explanation))
    }

    pub(crate) fn health(name: &str, health: &Health) -> Self {
        Self::Health(Diagnosis::new(name, Some(health), &health.findings, health))
    }

    pub(crate) fn settings(settings: &memberlist::protocol::Config) -> Self {
        match serde_json::to_value(settings) {
            Ok(serde_json::Value::Object(settings)) => Self::Settings { settings },
            Ok(_) => Self::error(Some("settings"), "the settings are not a table"),
            Err(error) => Self::error(Some("settings"), error),
        }
    }

    /// Reports a message, with the name of its sender if that is known.
    pub(crate) fn message(message: UserMessage, name: Option<String>, is_relayed: bool) -> Self {
        Self::Message {
            is_relayed,
            name,
            addr: message.from,
            reliable: message.reliable,
            bytes: message.payload.len(),
            text: lossy(&message.payload),
        }
    }
}

impl Diagnosis {
    fn new(name: &str, health: Option<&Health>, findings: &[Finding], text: &impl Display) -> Self {
        let text = text.to_string();
        Self {
            name: name.to_owned(),
            score: health.map(|health| health.score),
            healthy: health.map(Health::is_healthy),
            findings: findings.iter().map(ToString::to_string).collect(),
            text: text.lines().map(str::to_owned).collect(),
        }
    }
}

impl Counts {
    pub(crate) fn new(
        (name, score, members): (String, u32, usize),
        stats: &Stats,
        transport: Vec<(&'static str, u64)>,
        own_drops: [(&'static str, u64); 4],
    ) -> Self {
        let counts = [
            ("packets_received", stats.packets_received),
            ("packets_sent", stats.packets_sent),
            ("packets_received_hashicorp", stats.packets_received_hashicorp),
            ("packets_sent_hashicorp", stats.packets_sent_hashicorp),
            ("packets_sent_to_other_zones", stats.sent_to_other_zones.packets),
            ("bytes_sent_to_other_zones", stats.sent_to_other_zones.bytes),
            ("probes", stats.probes),
            ("probes_failed", stats.probes_failed),
            ("suspicions", stats.suspicions),
            ("suspicions_refuted", stats.suspicions_refuted),
            ("suspicions_expired", stats.suspicions_expired),
            ("crash_inquiries", stats.crash_inquiries),
            ("crashes_declared", stats.crashes_declared),
            ("refutations", stats.refutations),
            ("push_pulls", stats.push_pulls),
            ("push_pulls_failed", stats.push_pulls_failed),
            ("joins_deferred", stats.joins_deferred),
            ("joins_retried", stats.joins_retried),
            ("reconnects", stats.reconnects),
            ("send_errors", stats.send_errors),
        ];
        let protocol =
            DropReason::all().iter().map(|reason| (reason.as_str(), stats.drops(*reason)));
        let called = |words: &'static [&str]| {
            move |(name, _): &(&'static str, u64)| words.iter().any(|word| name.contains(word))
        };
        let errors = transport.iter().copied().filter(called(&["errors", "timed_out"]));
        let transport = transport.iter().copied().filter(called(&["dropped", "refused", "failed"]));
        let drops = protocol.into_iter().chain(transport).chain(own_drops);
        let nonzero = |(_, count): &(&'static str, u64)| *count > 0;
        Self {
            name,
            score,
            members,
            counts: counts.into_iter().chain(errors).filter(nonzero).collect(),
            drops: drops.filter(nonzero).collect(),
        }
    }
}

impl Report {
    pub(crate) fn error(command: Option<&'static str>, error: impl Display) -> Self {
        Self::Error { command, error: without_keys(&error.to_string()) }
    }

    /// Returns whether the report is an event or a message, and no answer to a command.
    fn is_event(&self) -> bool {
        use Report::*;
        matches!(
            self,
            Join(_)
                | Leave(_)
                | Dead(_)
                | Suspect(_)
                | Alive(_)
                | Update(_)
                | Forgotten { .. }
                | Conflict { .. }
                | NameLost { .. }
                | BroadcastsMissed
                | Refuted { .. }
                | Awareness { .. }
                | PrimaryKey { .. }
                | Snapshot { .. }
                | Message { .. }
                | State { .. }
                | UserEvent { .. }
                | Query { .. }
                | MemberState(StateReport::Snapshot { .. } | StateReport::Change { .. })
        )
    }

    /// Returns the report without a final line break. Text may have several lines, JSON always has
    /// one.
    ///
    /// An event gets the current time. In text, the time ends the first line, so that the other
    /// columns stay in place.
    pub(crate) fn render(&self, json: bool) -> String {
        let now = || humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let at = self.is_event().then(now);
        if json {
            // The fallback is never used: a report has no values that JSON cannot represent.
            let json = serde_json::to_string(&Stamped { report: self, at }).unwrap_or_default();
            return escape_json(&json);
        }
        let mut text = self.text();
        if let Some(at) = at {
            text.insert_str(text.find('\n').unwrap_or(text.len()), &format!("  {at}"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use memberlist::security::SecretKey;

    use super::*;
    use crate::output::sanitize::controls_terminal;

    #[test]
    fn only_the_text_of_a_relayed_broadcast_says_via() {
        let message = UserMessage::new("hello", ([10, 0, 0, 2], 7946).into());
        let direct = Report::message(message.clone(), Some("a".to_owned()), false);
        let relayed = Report::message(message, Some("a".to_owned()), true);
        assert!(relayed.render(false).contains(" via 10.0.0.2:7946 "));
        assert!(!direct.render(false).contains("via"));
        assert!(!relayed.render(true).contains("relayed"));
    }

    #[test]
    fn strings_from_peers_cannot_control_the_terminal() {
        let text = "a\u{1b}[31m\n\u{9b}b\u{202e}c\u{2069}";
        let report = Report::Forgotten { name: text.to_owned() };
        for json in [true, false] {
            let line = report.render(json);
            assert!(!line.chars().any(controls_terminal), "{line:?}");
            assert!(line.contains("202e"), "{line}");
        }
        let again: serde_json::Value = serde_json::from_str(&report.render(true)).unwrap();
        assert_eq!(again["name"], text);
    }

    #[test]
    fn keys_are_masked_in_every_position() {
        for len in [16, 24, 32] {
            let key = SecretKey::from_bytes(&vec![7; len]).unwrap();
            let key = key.to_base64();
            let key = key.as_str();
            for text in [key.to_owned(), format!("{key:?}: bad"), format!("--bind={key}; no")] {
                let masked = without_keys(&text);
                assert_eq!(masked, text.replace(key, "(a key)"));
                assert!(
                    matches!(Report::error(None, &text), Report::Error { error, .. } if error == masked)
                );
            }
        }
        for url_safe in ["-_v_-_v_-_v_-_v_-_v_-A==", "-_v_-_v_-_v_-_v_-_v_-A"] {
            assert_eq!(without_keys(&format!("--bind={url_safe}; no")), "--bind=(a key); no");
        }
        for text in ["/etc/agent/a.toml: none == all", "/var/lib/agent/keyring"] {
            assert_eq!(without_keys(text), text);
        }
    }

    #[test]
    fn a_path_with_the_length_of_a_key_is_shown() {
        let error = "no key file at /var/lib/memberlist/data/keyring";
        assert_eq!(without_keys(error), error);
    }
}
