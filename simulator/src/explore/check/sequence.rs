//! The events of a state machine form a legal sequence, and their sum is its table.

use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::{ActualState, member_of};
use crate::network::ProcessId;
use crate::process::Process;

pub(crate) struct Sequence;

impl Check for Sequence {
    fn name(&self) -> &'static str {
        "sequence"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        use NodeState::{Alive, Dead, Left, Suspect};
        let subject = match (member_of(event), event) {
            (Some(member), _) => member.id(),
            (None, Event::Reaped(name)) => name,
            _ => return Ok(()),
        };
        let Some(about) = context.actual.process_of(subject) else {
            return Err(format!("n{} reports {subject}, which does not exist", process.id));
        };
        let before = context.actual.record(process.id, about).and_then(|record| record.state);
        let after = member_of(event).map(|member| member.state);
        let legal = match event {
            Event::Joined(_) => matches!(before, None | Some(Dead | Left)) && after == Some(Alive),
            Event::Gone(member) => {
                matches!(before, Some(Alive | Suspect))
                    && matches!(after, Some(Dead | Left))
                    && member.death.as_ref().is_some_and(|d| d.left == (after == Some(Left)))
            }
            Event::Suspected(_) => before == Some(Alive) && after == Some(Suspect),
            Event::Cleared(_) => before == Some(Suspect) && after == Some(Alive),
            Event::Updated(_) | Event::Renewed(_) => {
                before.is_some_and(NodeState::is_live) && after == Some(Alive)
            }
            Event::Reaped(_) => before.is_some_and(NodeState::is_gone),
            _ => true,
        };
        if legal {
            return Ok(());
        }
        let kind = kind_of(event);
        Err(format!(
            "n{} reports {kind} of {subject}, which is illegal: {before:?} -> {after:?}",
            process.id
        ))
    }
}

/// Checks that the table equals the sum of the events for these members.
pub(crate) fn table_matches(
    actual: &ActualState,
    process: &Process,
    about: &[ProcessId],
) -> Verdict {
    let Some(machine) = process.machine() else { return Ok(()) };
    for &about in about {
        let from_events = actual.record(process.id, about).filter(|record| record.state.is_some());
        let in_table = machine.member(&format!("n{about}"));
        let from_events = from_events.map(|record| (record.state, record.incarnation, record.addr));
        let in_table =
            in_table.map(|member| (Some(member.state), member.incarnation, member.addr()));
        // Three changes raise the incarnation without an event about the member: a suspicion at a
        // higher incarnation, a refutation of its own, and an update to the same meta.
        let own = about == process.id;
        let equal = match (from_events, in_table) {
            (Some(from_events), Some(in_table)) => {
                from_events.0 == in_table.0
                    && from_events.2 == in_table.2
                    && (own || from_events.1 == in_table.1)
            }
            (None, None) => true,
            _ => false,
        };
        if !equal {
            return Err(format!(
                "the events of n{} give {from_events:?} for n{about}, but its table has {in_table:?}",
                process.id
            ));
        }
    }
    Ok(())
}

fn kind_of(event: &Event) -> &'static str {
    match event {
        Event::Joined(_) => "a join",
        Event::Gone(_) => "a departure",
        Event::Suspected(_) => "a suspicion",
        Event::Cleared(_) => "the end of a suspicion",
        Event::Updated(_) => "an update",
        Event::Renewed(_) => "a renewal",
        Event::Reaped(_) => "the reaping",
        _ => "another event",
    }
}
