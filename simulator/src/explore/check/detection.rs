//! If a member crashes in the calm, another one suspects it within the detection bound.
//!
//! The removal bound is longer, since every member may have to detect the crash by itself with the
//! highest health score. This check fails if the cluster as a whole sends too few probes.

use std::collections::BTreeMap;

use memberlist_protocol::NodeState;

use super::{Check, CheckContext, Verdict};
use crate::explore::actual_state::ActualState;
use crate::explore::bounds;
use crate::network::ProcessId;
use crate::process::Process;
use crate::time::Time;

/// The crashes in the calm that no member has detected, each with its time and the highest health
/// score at that time.
#[derive(Default)]
pub(crate) struct Detection {
    watched: BTreeMap<ProcessId, (Time, Option<u32>)>,
}

impl Check for Detection {
    fn name(&self) -> &'static str {
        "detection"
    }

    fn stepped(&mut self, context: &CheckContext<'_>, process: &Process) -> Verdict {
        let Some(calm) = context.calm.filter(|calm| calm.is_settled(context.at)) else {
            return Ok(());
        };
        for (about, subject) in context.actual.subjects() {
            if subject.up || calm.is_untouched(subject) {
                continue;
            }
            let watch = self.watched.entry(about).or_insert((subject.since, None));
            if watch.0 != subject.since {
                *watch = (subject.since, None);
            }
            // Stored before any probe of the crashed member has failed.
            let health = *watch.1.get_or_insert_with(|| highest_health_score(context.actual));
            let n = members(context.actual).count() + 1;
            let bound = bounds::detection(process.config(), n, health);
            if bound.is_zero() || context.at - subject.since <= bound {
                continue;
            }
            let recorded = |of| context.actual.record(of, about).and_then(|record| record.state);
            if n > 1 && members(context.actual).all(|of| recorded(of) == Some(NodeState::Alive)) {
                return Err(format!(
                    "no member suspects n{about} {:.1} s after its crash",
                    (context.at - subject.since).as_secs_f64()
                ));
            }
        }
        Ok(())
    }
}

fn members(actual: &ActualState) -> impl Iterator<Item = ProcessId> {
    actual.subjects().filter(|(_, subject)| subject.is_member()).map(|(id, _)| id)
}

fn highest_health_score(actual: &ActualState) -> u32 {
    members(actual).map(|id| actual.subject(id).health).max().unwrap_or(0)
}
