//! Reports the events, messages and application states that the node receives.

use memberlist::security::Fingerprint;
use memberlist::{
    AnyTransport, Bytes, Delegate, Event, Member, Memberlist, Messages, NodeState, Subscription,
    TransportKind, UserMessage, WireFormat,
};

use crate::output::Output;
use crate::output::report::{MemberReport, Report};
use crate::serf;

/// Reports every event until the node is shut down.
///
/// The `ready` line has announced this node, so the first event about its own join is skipped.
pub(crate) async fn report_events(mut events: Subscription, own: String, output: Output) {
    let mut has_seen_own_join = false;
    while let Some(event) = events.next().await {
        if let Event::Joined(member) = &event
            && member.id().as_str() == own
            && !std::mem::replace(&mut has_seen_own_join, true)
        {
            continue;
        }
        if let Event::Snapshot { members, missed: 0 } = &event {
            // A snapshot without missed events is the first event. It has the members that joined
            // before the subscription.
            has_seen_own_join |= members.iter().any(|member| member.id().as_str() == own);
            for member in members.iter().filter(|m| m.id().as_str() != own) {
                output.send(Report::Join(member.into())).await;
            }
            continue;
        }
        if let Some(report) = event_report(event) {
            output.send(report).await;
        }
    }
}

/// Reports the primary key if it is no longer the first one. A join can change it before the agent
/// has subscribed.
pub(crate) async fn report_startup_key(
    node: &Memberlist<AnyTransport>,
    first_key: Option<Fingerprint>,
    output: &Output,
) {
    let Some(primary) = node.keys().and_then(|keys| keys.local().into_iter().next()) else {
        return;
    };
    if Some(primary.fingerprint) != first_key {
        output.send(Report::PrimaryKey { key: primary.fingerprint.to_string() }).await;
    }
}

/// Returns whether a packet has come from another member than its sender.
fn is_relayed(message: &UserMessage, members: &[Member]) -> bool {
    if message.reliable {
        return false;
    }

    let Some(origin) = &message.origin else { return false };
    let mut live = members.iter().filter(|member| member.state.is_live());
    live.any(|member| member.addr() == message.from && member.id() != origin)
}

/// Reports every message until the node is shut down. Messages of Serf's protocol only go to the
/// log.
pub(crate) async fn report_messages(
    mut messages: Messages,
    node: Memberlist<AnyTransport>,
    output: Output,
) {
    let format = node.settings().await.map(|settings| settings.wire_format).unwrap_or_default();
    while let Some(message) = messages.next().await {
        let name = sender_of(&message, &node);
        let may_be_serf = format != WireFormat::Native;
        if !(may_be_serf && serf::log_message(&message.payload, name.as_deref())) {
            let report = || {
                let is_relayed = is_relayed(&message, &node.known_members());
                Report::message(message, name, is_relayed)
            };
            output.send_with(report).await;
        }
    }
}

/// Returns the name of the sender, if it is known.
///
/// Some messages name their origin, such as broadcasts. For all others, the sender is the member at
/// the source address of the message. A reliable message over TCP comes from a temporary port, so
/// only the IP address is compared. If several members match, the sender is unknown.
fn sender_of(message: &UserMessage, node: &Memberlist<AnyTransport>) -> Option<String> {
    if let Some(origin) = &message.origin {
        return Some(origin.to_string());
    }
    let others = node.members().into_iter().filter(|member| member.id().as_str() != node.name());
    let has_temporary_port = message.reliable && node.transport().kind() == TransportKind::Net;
    let mut at_address = others.filter(|member| {
        if has_temporary_port {
            member.addr().ip() == message.from.ip()
        } else {
            member.addr() == message.from
        }
    });
    let first = at_address.next()?;
    at_address.next().is_none().then(|| first.id().to_string())
}

/// Returns the report of an event, or `None` if the agent does not know this kind of event.
pub(crate) fn event_report(event: Event) -> Option<Report> {
    Some(match event {
        Event::Snapshot { members, missed } => {
            Report::Snapshot { missed, members: members.iter().map(MemberReport::from).collect() }
        }
        Event::Joined(member) => Report::Join((&member).into()),
        // `Event::Left` also reports deaths. The state of the member tells which of the two
        // applies.
        Event::Left(member) if member.state == NodeState::Left => Report::Leave((&member).into()),
        Event::Left(member) => Report::Dead((&member).into()),
        Event::Updated(member) => Report::Update((&member).into()),
        Event::Suspected(member) => Report::Suspect((&member).into()),
        Event::Cleared(member) => Report::Alive((&member).into()),
        Event::Forgotten(id) => Report::Forgotten { name: id.to_string() },
        Event::Conflict { existing, other } => Report::Conflict {
            name: existing.id.to_string(),
            addr: existing.addr,
            other: other.addr,
        },
        Event::NameLost { owner } => {
            Report::NameLost { name: owner.id.to_string(), owner: owner.addr }
        }
        Event::BroadcastsMissed => Report::BroadcastsMissed,
        Event::HealthChanged(score) => Report::Awareness { score },
        Event::Refuted { accusation, by, incarnation } => Report::Refuted {
            accusation: accusation.to_string(),
            by: by.map(|id| id.to_string()),
            incarnation,
        },
        Event::PrimaryKeyChanged(key) => Report::PrimaryKey { key: key.to_string() },
        // The enum is non-exhaustive: later versions of the library may add events.
        _ => return None,
    })
}

/// The application state of the agent: a string.
pub(crate) struct State {
    pub(crate) own: Bytes,
    pub(crate) output: Output,
    /// Whether other nodes may be Serf agents. Their state is a message of Serf's protocol, which
    /// is not printed.
    pub(crate) may_be_serf: bool,
}

impl Delegate for State {
    /// The agent takes its events from a subscription, so this delegate misses none that it needs.
    fn notify_event(&self, _: &Event) {}

    fn local_state(&self, _: bool) -> Bytes {
        self.own.clone()
    }

    fn merge_remote_state(&self, state: Bytes, join: bool) {
        if !(self.may_be_serf && serf::log_message(&state, None)) {
            self.output.try_send(Report::state(&state, join));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn host(number: u8) -> SocketAddr {
        ([10, 0, 0, number], 7946).into()
    }

    #[test]
    fn only_a_packet_from_another_member_is_relayed() {
        let mut members = [("former", 4), ("relay", 2), ("sender", 1)]
            .map(|(name, number)| Member::new(name.parse().unwrap(), host(number)));
        members[0].state = NodeState::Dead;

        for (case, origin, from, reliable, expected) in [
            ("relayed", Some("sender"), 2, false, true),
            ("relayed for an unlisted sender", Some("new"), 2, false, true),
            ("direct", Some("sender"), 1, false, false),
            ("direct, from an unlisted sender", Some("new"), 4, false, false),
            ("direct, through NAT", Some("sender"), 3, false, false),
            ("reliable", Some("sender"), 2, true, false),
            ("without a name", None, 2, false, false),
        ] {
            let mut message = UserMessage::new("hello", host(from));
            message.origin = origin.map(|name| name.parse().unwrap());
            message.reliable = reliable;
            assert_eq!(is_relayed(&message, &members), expected, "{case}");
        }
    }
}
