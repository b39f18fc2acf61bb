//! Members that pause again and again.
//!
//! The ring probes a member in every interval, so it finds each pause. Each suspicion and its refutation then cost gossip
//! at all nodes. So a member is *flapping* if it has recovered from a recent failed probe of this node. It becomes
//! suspect only after two failed probes in a row, and its probes are not quick.

use std::time::{Duration, Instant};

use crate::node::NodeId;

/// The number of probe intervals for which a failed probe counts as recent.
const RECENT_INTERVALS: u32 = 10;
/// The maximum number of members whose failed probes are stored.
const MAX_MEMBERS: usize = 8;

#[derive(Debug)]
struct Failure {
    member: NodeId,
    incarnation: u32,
    recent_until: Instant,
    /// Whether the member has answered a later probe.
    has_answered: bool,
}

/// The last failed probe of a few members, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Flapping(Vec<Failure>);

impl Flapping {
    /// Returns whether the member has answered or refuted since a recent failed probe.
    pub(super) fn has_recovered(&self, member: &NodeId, incarnation: u32, now: Instant) -> bool {
        self.recent(member, now)
            .is_some_and(|failure| failure.has_answered || failure.incarnation != incarnation)
    }

    pub(super) fn has_failed_recently(&self, member: &NodeId, now: Instant) -> bool {
        self.recent(member, now).is_some()
    }

    pub(super) fn note_answer(&mut self, member: &NodeId) {
        if let Some(failure) = self.0.iter_mut().find(|failure| failure.member == *member) {
            failure.has_answered = true;
        }
    }

    pub(super) fn note_failure(
        &mut self,
        member: NodeId,
        incarnation: u32,
        interval: Duration,
        now: Instant,
    ) {
        self.0.retain(|failure| failure.member != member);
        if self.0.len() == MAX_MEMBERS {
            self.0.remove(0);
        }
        let recent_until = now + interval * RECENT_INTERVALS;
        self.0.push(Failure { member, incarnation, recent_until, has_answered: false });
    }

    fn recent(&self, member: &NodeId, now: Instant) -> Option<&Failure> {
        self.0.iter().find(|failure| failure.member == *member && now < failure.recent_until)
    }
}
