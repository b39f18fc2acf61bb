//! The agent as a member of a Serf pool.

use std::collections::{HashMap, HashSet};

use memberlist::{AnyTransport, Member, NodeState};
use memberlist_serf::{Config, Event, Serf, StartError, Status, Subscription};
use tokio::task::JoinHandle;
use tracing::warn;

use super::handlers::{self, Handler};
use crate::output::Output;
use crate::output::report::{MemberReport, Report};
use crate::output::sanitize::lossy;

/// Starts a member. Returns it with the events to [`report`], and the task that runs its handlers.
pub(crate) async fn start(
    transport: AnyTransport,
    config: Config,
    scripts: Vec<Handler>,
) -> Result<(Serf<AnyTransport>, Subscription, JoinHandle<()>), StartError> {
    let (serf, [reported, handled]) = Serf::start_subscribed(transport, config).await?;
    let handlers = tokio::spawn(handlers::run(serf.clone(), handled, scripts));
    Ok((serf, reported, handlers))
}

/// Reports the events and queries of applications until the member stops. The member list reports
/// the others.
pub(crate) async fn report(mut events: Subscription, output: Output) {
    while let Some(event) = events.next().await {
        let report = match event {
            Event::User(event) => Report::UserEvent {
                name: event.name,
                time: event.time,
                bytes: event.payload.len(),
                text: lossy(&event.payload),
            },
            Event::Query(query) => Report::Query {
                name: query.name,
                by: query.source,
                time: query.time,
                bytes: query.payload.len(),
                text: lossy(&query.payload),
            },
            Event::Missed(missed) => {
                warn!(missed, "the output has missed events; read it faster");
                continue;
            }
            _ => continue,
        };
        output.send(report).await;
    }
}

pub(crate) fn has_left(member: &memberlist_serf::Member) -> bool {
    matches!(member.status, Status::Leaving | Status::Left)
}

/// Returns the members that have failed or left.
///
/// The pool lists them for a day, and knows which ones an operator has removed. The member list has
/// more details, until it reaps them.
pub(crate) fn gone(serf: &Serf<AnyTransport>, known: &[Member]) -> Vec<MemberReport> {
    let known: HashMap<_, _> = known.iter().map(|member| (member.id().as_str(), member)).collect();
    let report = |member: memberlist_serf::Member| {
        let state = if has_left(&member) { NodeState::Left } else { NodeState::Dead };
        match known.get(member.name.as_str()) {
            Some(known) if known.state.is_live() => None,
            Some(&known) => {
                let mut known = known.clone();
                known.state = state;
                Some(MemberReport::from(&known))
            }
            None => (!member.status.is_live()).then(|| MemberReport::reaped(member, state)),
        }
    };
    serf.members().into_iter().filter_map(report).collect()
}

/// Returns the [`gone`] members that aren't among the `known` ones.
pub(crate) fn reaped(serf: &Serf<AnyTransport>, known: &[Member]) -> Vec<MemberReport> {
    let names: HashSet<_> = known.iter().map(Member::name).collect();
    let mut gone = gone(serf, known);
    gone.retain(|member| !names.contains(member.name.as_str()));
    gone
}

/// Waits until another node has taken the name of this one.
pub(crate) async fn name_lost(serf: Option<&Serf<AnyTransport>>) {
    let Some(serf) = serf else { return std::future::pending().await };
    let mut events = serf.subscribe();
    while let Some(event) = events.next().await {
        if event == Event::NameLost {
            return;
        }
    }
    std::future::pending().await
}
