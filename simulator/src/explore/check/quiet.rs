//! After all views agree, nothing changes: there are no events about processes that no fault has
//! touched since.

use std::collections::BTreeSet;

use memberlist_protocol::{Event, NodeId, WireFormat};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::member_of;
use crate::process::Process;

#[derive(Default)]
pub(crate) struct Quiet {
    /// The members that have marked themselves as not steady.
    marked: BTreeSet<NodeId>,
    /// The announcements in which members have set or cleared that mark, by name and incarnation.
    mark_changes: BTreeSet<(NodeId, u32)>,
    /// The members that may not have announced their last metadata update yet.
    updated: BTreeSet<NodeId>,
}

impl Quiet {
    /// Returns whether the event is about the change of a mark. A member sets the mark when it has
    /// found its side of a partition, which can be after the reunion. It clears the mark five
    /// minutes after its last fault.
    fn changes_mark(&mut self, process: &Process, event: &Event) -> bool {
        let member = match event {
            Event::Renewed(member) => member,
            // A relay in Go's format strips the zone, which is an update, as is getting it back.
            Event::Updated(member) if process.config().wire_format == WireFormat::Mixed => member,
            _ => return false,
        };
        let announcement = (member.id().clone(), member.incarnation);
        if *member.id() == process.name {
            let has_changed = if member.is_steady() {
                self.marked.remove(&process.name)
            } else {
                self.marked.insert(process.name.clone())
            };
            if has_changed {
                self.mark_changes.insert(announcement.clone());
            }
        }
        self.mark_changes.contains(&announcement)
    }

    /// Returns whether the event is a node's first renewal since its own metadata update.
    fn follows_update(&mut self, process: &Process, event: &Event) -> bool {
        match event {
            Event::Updated(member) if *member.id() == process.name => {
                self.updated.insert(process.name.clone());
                false
            }
            Event::Renewed(member) if *member.id() == process.name => {
                self.updated.remove(&process.name)
            }
            _ => false,
        }
    }
}

/// Returns whether the event can result from extensions that complete a record with this
/// incarnation.
fn completes_record(event: &Event, incarnation: u32) -> bool {
    match event {
        Event::Renewed(member) => member.incarnation == incarnation,
        // The zone is the only extension that counts as an update.
        Event::Updated(member) => member.incarnation == incarnation && member.zone().is_some(),
        _ => false,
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
        if self.changes_mark(process, event) {
            return Ok(());
        }
        let follows_update = self.follows_update(process, event);
        let Some(calm) = context.calm.filter(|calm| calm.is_settled(context.at)) else {
            return Ok(());
        };
        // The view of a process that has left does not count.
        if !context.actual.subject(process.id).is_member() {
            return Ok(());
        }
        // A lone node announces the metadata that it held back once its health has recovered.
        let is_alone = process.machine().is_some_and(|machine| machine.live_members() == 1);
        if is_alone && follows_update {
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
        let known = context.actual.record(process.id, about);
        if known.is_some_and(|record| completes_record(event, record.incarnation)) {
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
