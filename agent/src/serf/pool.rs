//! The agent as a member of a Serf pool.

use memberlist::{AnyTransport, Member, NodeState};
use memberlist_serf::{Config, Event, Serf, StartError, Status, Subscription};

use super::{SerfFlags, handlers};
use crate::output::Output;
use crate::report::{Report, lossy};

/// Starts a member, and runs its handlers.
pub(crate) async fn start(
    transport: AnyTransport,
    config: Config,
    flags: &SerfFlags,
) -> Result<Serf<AnyTransport>, StartError> {
    let serf = Serf::start(transport, config).await?;
    let handlers = flags.handlers().to_vec();
    if !handlers.is_empty() {
        tokio::spawn(handlers::run(serf.clone(), serf.subscribe(), handlers));
    }
    Ok(serf)
}

/// Reports the events and queries of applications until the member stops. The member list reports the others.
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
            _ => continue,
        };
        output.send(report).await;
    }
}

/// Returns the members with the states of the pool. Only that knows which members an operator has removed.
pub(crate) fn corrected(known: &[Member], pool: &[memberlist_serf::Member]) -> Vec<Member> {
    let correct = |member: &Member| {
        if member.state.is_live() {
            return Some(member.clone());
        }
        let in_pool = pool.iter().find(|in_pool| in_pool.name == member.id().as_str())?;
        let mut member = member.clone();
        if in_pool.status == Status::Left {
            member.state = NodeState::Left;
        }
        Some(member)
    };
    known.iter().filter_map(correct).collect()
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
