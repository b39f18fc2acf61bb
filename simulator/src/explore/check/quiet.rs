//! After all views agree, nothing changes: there are no events about processes that no fault has touched since.

use std::collections::BTreeSet;

use memberlist_protocol::{Event, NodeId};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::member_of;
use crate::process::Process;

#[derive(Default)]
pub(crate) struct Quiet {
    /// The members that have marked themselves as not steady.
    marked: BTreeSet<NodeId>,
    /// The announcements in which members have cleared that mark, by name and incarnation.
    cleared: BTreeSet<(NodeId, u32)>,
}

impl Quiet {
    /// Returns whether the event is about the end of a mark, which comes five minutes after the member's last fault.
    fn ends_mark(&mut self, process: &Process, event: &Event) -> bool {
        let Event::Renewed(member) = event else { return false };
        let announcement = (member.id().clone(), member.incarnation);
        if *member.id() == process.name {
            if !member.is_steady() {
                self.marked.insert(process.name.clone());
            } else if self.marked.remove(&process.name) {
                self.cleared.insert(announcement.clone());
            }
        }
        self.cleared.contains(&announcement)
    }
}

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
        if self.ends_mark(process, event) {
            return Ok(());
        }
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
