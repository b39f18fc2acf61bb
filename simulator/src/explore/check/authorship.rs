//! Only the node itself raises its incarnation or begins its leave.

use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::member_of;
use crate::process::Process;

pub(crate) struct Authorship;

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
        // A leaving node infers another's leave from its heads, at the incarnation that it lists.
        let may_be_inferred = subject.left && member.incarnation < subject.incarnation;
        let is_genuine = subject.leave_incarnations.contains(&member.incarnation);
        if member.state == NodeState::Left && !is_genuine && !may_be_inferred {
            return Err(format!(
                "n{} has a leave message of n{about} at incarnation {}, but it left at {:?}",
                process.id, member.incarnation, subject.leave_incarnations
            ));
        }
        Ok(())
    }
}
