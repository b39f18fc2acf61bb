//! After all views agree, nothing changes: there are no events about processes that no fault has touched since.

use memberlist_protocol::Event;

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::member_of;
use crate::process::Process;

pub(crate) struct Quiet;

impl Check for Quiet {
    fn name(&self) -> &'static str {
        "quiet"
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
        // The view of a process that has left does not count.
        if !context.actual.subject(process.id).is_member() {
            return Ok(());
        }
        let about = match event {
            Event::Refuted { .. } => Some(process.id),
            // Dead records are reaped at the end of the dead window.
            _ => member_of(event).and_then(|member| context.actual.process_of(member.id())),
        };
        let Some(about) = about else { return Ok(()) };
        if !calm.is_untouched(context.actual.subject(about)) {
            return Ok(());
        }
        // A record that has lost its extensions may get them back at any time.
        let known = context.actual.record(process.id, about).map(|record| record.incarnation);
        if matches!(event, Event::Renewed(member) if known == Some(member.incarnation)) {
            return Ok(());
        }
        let what = match member_of(event) {
            Some(member) => format!("lists n{about} as {}", member.state),
            None => "refuted a suspicion or its death".to_owned(),
        };
        Err(format!(
            "n{} {what}, {:.1} s after all views agreed",
            process.id,
            (context.at - calm.settled).as_secs_f64()
        ))
    }
}
