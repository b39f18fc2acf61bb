//! Only the node itself raises its incarnation or begins its leave.

use std::collections::BTreeSet;

use memberlist_protocol::{Event, Membership, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::member_of;
use crate::network::ProcessId;
use crate::process::Process;

#[derive(Default)]
pub(crate) struct Authorship {
    /// The leaves that leaving nodes have inferred, by member and incarnation.
    inferred: BTreeSet<(ProcessId, u32)>,
}

impl Check for Authorship {
    fn name(&self) -> &'static str {
        "authorship"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Some(member) = member_of(event) else { return Ok(()) };
        let about = context.actual.process_of(member.id()).filter(|about| *about != process.id);
        let Some(about) = about else { return Ok(()) };
        let subject = context.actual.subject(about);
        if member.incarnation > subject.highest_incarnation {
            return Err(format!(
                "n{} has n{about} at incarnation {}, but its highest one is {}",
                process.id, member.incarnation, subject.highest_incarnation
            ));
        }
        if member.state != NodeState::Left {
            return Ok(());
        }

        // A leaving node infers another's leave from its heads, at the incarnation that it lists.
        let leave = (about, member.incarnation);
        let have_both_left = subject.left && process.machine().is_some_and(Membership::has_left);
        if have_both_left && member.incarnation < subject.incarnation {
            self.inferred.insert(leave);
        }
        let is_genuine = subject.leave_incarnations.contains(&member.incarnation);
        if !is_genuine && !self.inferred.contains(&leave) {
            return Err(format!(
                "n{} has a leave message of n{about} at incarnation {}, but it left at {:?}",
                process.id, member.incarnation, subject.leave_incarnations
            ));
        }
        Ok(())
    }
}
