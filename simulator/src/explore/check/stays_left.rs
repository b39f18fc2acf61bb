//! A member that left stays left until a newer update of its own, or until another process takes
//! its name over.

use memberlist_protocol::{Event, NodeState};

use super::{Check, CheckContext, Verdict};
use crate::process::Process;

pub(crate) struct StaysLeft;

impl Check for StaysLeft {
    fn name(&self) -> &'static str {
        "stays-left"
    }

    fn happened(
        &mut self,
        context: &CheckContext<'_>,
        process: &Process,
        event: &Event,
    ) -> Verdict {
        let Event::Joined(member) = event else { return Ok(()) };
        let known = (context.actual.process_of(member.id()))
            .and_then(|id| context.actual.record(process.id, id));
        let left = known.filter(|known| known.state == Some(NodeState::Left));
        match left {
            Some(left) if member.incarnation <= left.incarnation => Err(format!(
                "n{} lists {} as alive again at incarnation {}, but it left at {}",
                process.id,
                member.id(),
                member.incarnation,
                left.incarnation
            )),
            _ => Ok(()),
        }
    }
}
