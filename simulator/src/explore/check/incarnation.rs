//! Incarnations never decrease, and states at one incarnation never go back. The exception is a new
//! process that takes a name over at another address.

use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::{Record, member_of};
use crate::process::Process;

pub(crate) struct Incarnation;

impl Check for Incarnation {
    fn name(&self) -> &'static str {
        "incarnation"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Some(member) = member_of(event) else { return Ok(()) };
        let known = (context.actual.process_of(member.id()))
            .and_then(|id| context.actual.record(process.id, id));
        let Some(known) = known else { return Ok(()) };
        let moved = known.addr != member.addr();
        let legal = match (known.state, moved) {
            (_, false) if is_expired(known, context, process) => true,
            // A member that leaves ends all its suspicions.
            (_, false) if has_left(process) && matches!(event, Event::Cleared(_)) => true,
            (_, false) => {
                let before = (known.incarnation, order(known.state.unwrap_or(NodeState::Dead)));
                let after = (member.incarnation, order(member.state));
                before < after || (before == after && known.state.is_some())
            }
            // A reaped record does not prevent a new process.
            (None, true) => true,
            (Some(NodeState::Left | NodeState::Dead), true)
                if member.incarnation > known.incarnation =>
            {
                true
            }
            (Some(NodeState::Left), true) => false,
            (Some(NodeState::Dead), true) => {
                let reclaim = process.config().dead_node_reclaim_time;
                !reclaim.is_zero() && context.at - known.since > reclaim
            }
            // The same process has got another address.
            (Some(NodeState::Alive | NodeState::Suspect), true) => {
                let subject =
                    context.actual.process_of(member.id()).map(|id| context.actual.subject(id));
                let has_moved = subject.is_some_and(|s| s.former_addrs.contains(&known.addr));
                has_moved && member.incarnation > known.incarnation
            }
        };
        if legal {
            return Ok(());
        }
        Err(format!(
            "n{} had {} as {:?} at {} and incarnation {}, and now has it as {} at {} and {}",
            process.id,
            member.id(),
            known.state,
            known.addr,
            known.incarnation,
            member.state,
            member.addr(),
            member.incarnation
        ))
    }
}

/// Returns whether a new process of that name may start at any incarnation. This is the case if
/// there is no tombstone, or if the tombstone has expired. It is also the case if the observer has
/// left and joined again since, because it then has the view of another member.
fn is_expired(known: &Record, context: &CheckContext<'_>, process: &Process) -> bool {
    let config = process.config();
    let returned = context.actual.subject(process.id).returned;
    known.state.is_none()
        && (returned.is_some_and(|returned| known.since <= returned)
            || config.max_tombstones < context.actual.names()
            || context.at - known.since > config.gossip_to_the_dead_time * 10)
}

fn has_left(process: &Process) -> bool {
    process.machine().is_some_and(|machine| machine.has_left())
}

/// Orders states at one incarnation: dead overrides suspect, and suspect overrides alive.
fn order(state: NodeState) -> u8 {
    match state {
        NodeState::Alive => 0,
        NodeState::Suspect => 1,
        NodeState::Dead | NodeState::Left => 2,
    }
}
