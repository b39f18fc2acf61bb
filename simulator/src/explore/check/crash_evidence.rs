//! Closed streams never lead to the death of a running process, unless it restarted within the
//! window of the inquiry.

use std::time::Duration;

use memberlist_protocol::Event;

use super::{Check, CheckContext, Verdict};
use crate::process::Process;

/// The longest time until the last connection attempt of an inquiry ends.
const LAST_DIAL: Duration = Duration::from_millis(500);

pub(crate) struct CrashEvidence;

impl Check for CrashEvidence {
    fn name(&self) -> &'static str {
        "crash evidence"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Event::Gone(member) = event else { return Ok(()) };
        let has_evidence = member.death.as_ref().is_some_and(|death| death.evidence.is_some());
        let Some(about) = context.actual.process_of(member.id()).filter(|_| has_evidence) else {
            return Ok(());
        };
        let subject = context.actual.subject(about);
        // A process that has started again at another address is gone from this one.
        let is_running = subject.up && subject.addr == member.addr();
        let allowed = process.config().crash_window + LAST_DIAL;
        if is_running && context.at > subject.started + allowed {
            Err(format!("n{} declared the running n{about} dead", process.id))
        } else {
            Ok(())
        }
    }
}
