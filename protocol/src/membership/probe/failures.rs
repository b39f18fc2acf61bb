//! The recent failed probes of a few members. `judge` decides from them whether a probe is repeated.

use std::time::{Duration, Instant};

use crate::node::NodeId;

/// The number of probe intervals for which a failed probe counts as recent.
const RECENT_INTERVALS: u32 = 10;
/// The maximum number of members whose failed probes are stored. It exceeds the number of probes in a round.
const MAX_MEMBERS: usize = 32;

#[derive(Debug)]
struct Failure {
    member: NodeId,
    incarnation: u32,
    recent_until: Instant,
    /// The number of failed probes since the member's last answer.
    in_a_row: u32,
}

/// The last failed probe of a few members, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Failures(Vec<Failure>);

impl Failures {
    pub(super) fn has_recent(&self, member: &NodeId, now: Instant) -> bool {
        self.0.iter().any(|failure| failure.member == *member && now < failure.recent_until)
    }

    /// Returns whether a member has answered after a recent failed probe.
    pub(super) fn has_false_alarm(&self, now: Instant) -> bool {
        self.0.iter().any(|failure| failure.in_a_row == 0 && now < failure.recent_until)
    }

    /// Returns the members whose last probe has failed, and their incarnations at that time.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = (&NodeId, u32)> {
        self.0.iter().filter(|it| it.in_a_row > 0).map(|it| (&it.member, it.incarnation))
    }

    pub(super) fn note_answer(&mut self, member: &NodeId) {
        if let Some(failure) = self.0.iter_mut().find(|failure| failure.member == *member) {
            failure.in_a_row = 0;
        }
    }

    /// Stores a failed probe, and returns the number of them since the member's last answer or refutation.
    pub(super) fn note_failure(
        &mut self,
        member: NodeId,
        incarnation: u32,
        interval: Duration,
        now: Instant,
    ) -> u32 {
        let known = self.0.iter().position(|failure| failure.member == member);
        let last = known.map(|at| self.0.remove(at)).filter(|it| it.incarnation == incarnation);
        let in_a_row = last.map_or(0, |last| last.in_a_row).saturating_add(1);
        if self.0.len() == MAX_MEMBERS {
            self.0.remove(0);
        }
        let recent_until = now + interval * RECENT_INTERVALS;
        self.0.push(Failure { member, incarnation, recent_until, in_a_row });
        in_a_row
    }
}
