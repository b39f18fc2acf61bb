//! If a member crashes in the calm, half of the members have the death within the spread bound
//! after the first declaration.
//!
//! Every member would detect the crash by itself later. This check fails if members do not send the
//! death to others.

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::explore::bounds;
use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;

/// The deaths that are spreading, with the time of their first declaration and the time for their
/// verification.
#[derive(Default)]
pub(crate) struct Spread {
    declared: BTreeMap<ProcessId, (Time, Duration)>,
}

impl Check for Spread {
    fn name(&self) -> &'static str {
        "spread"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Some(calm) = context.calm.filter(|calm| calm.is_settled(context.at)) else {
            return Ok(());
        };
        let Event::Gone(member) = event else { return Ok(()) };
        let Some(about) = context.actual.process_of(member.id()) else { return Ok(()) };
        let subject = context.actual.subject(about);
        let crashed = !subject.up && !calm.is_untouched(subject);
        if crashed
            && member.state == NodeState::Dead
            && context.actual.subject(process.id).is_member()
        {
            let verification = if member.death.as_ref().is_some_and(|it| it.evidence.is_some()) {
                Duration::ZERO
            } else {
                bounds::verification(process.config(), context.actual.names())
            };
            self.declared.entry(about).or_insert((context.at, verification));
        }
        Ok(())
    }

    fn stepped(&mut self, context: &CheckContext<'_>, process: &Process) -> Verdict {
        let Some(calm) = context.calm else { return Ok(()) };
        let Some((&about, &(first, verification))) = self.declared.iter().next() else {
            return Ok(());
        };
        let subjects = context.actual.subjects().filter(|(_, subject)| subject.is_member());
        let members: Vec<ProcessId> = subjects.map(|(id, _)| id).collect();
        let names = context.actual.names();
        let bound = bounds::spread(process.config(), members.len(), names, calm.delay);
        if bound.is_some_and(|bound| context.at - first <= bound + verification) {
            return Ok(());
        }
        self.declared.remove(&about);
        let knows = |of: &&ProcessId| !context.actual.sees(**of, about);
        let knowing = members.iter().filter(knows).count();
        if bound.is_none() || context.actual.subject(about).up || 2 * knowing >= members.len() {
            return Ok(());
        }
        Err(format!(
            "{knowing} of {} members have the death of n{about} {:.2} s after its first declaration",
            members.len(),
            (context.at - first).as_secs_f64()
        ))
    }
}
