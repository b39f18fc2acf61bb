//! Tracks recent probe failures and lost pings, which `judge` uses to decide whether to retry.
//!
//! For `RECENT_INTERVALS` after a running member fails a probe or misses a ping, raising a
//! suspicion takes one extra failure. Lost pings add up, to at most `MAX_RECENT_INTERVALS`. With
//! the LAN preset, a host lost during that time is suspected within 3.5 s.

use std::time::{Duration, Instant};

use crate::node::NodeId;

/// How many probe intervals a failed probe or lost ping counts as recent.
const RECENT_INTERVALS: u32 = 10;
/// The extra failure is required for at most this many probe intervals after packet loss ends.
const MAX_RECENT_INTERVALS: u32 = 60;
/// How many members we track failed probes for. This exceeds the number of probes per round.
const MAX_MEMBERS: usize = 32;

#[derive(Debug)]
struct Failure {
    member: NodeId,
    incarnation: u32,
    recent_until: Instant,
    in_a_row: u32,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The latest failure for each member, oldest first.
    probes: Vec<Failure>,
    /// When the last false alarm stops counting as recent.
    false_alarm_until: Option<Instant>,
}

impl Failures {
    pub(super) fn has_recent(&self, member: &NodeId, now: Instant) -> bool {
        self.probes.iter().any(|failure| failure.member == *member && now < failure.recent_until)
    }

    /// Returns whether a recent probe or ping failed even though its target turned out to be alive.
    pub(super) fn has_false_alarm(&self, now: Instant) -> bool {
        Some(now) < self.false_alarm_until
    }

    fn note_false_alarm(&mut self, recent_until: Instant) {
        self.false_alarm_until = self.false_alarm_until.max(Some(recent_until));
    }

    /// Records that a direct ping was lost, but the member responded via a relay or a stream.
    ///
    /// Each lost ping adds to the time that is left, because even constant loss has lucky streaks:
    /// at 10% loss, ten pings in a row succeed one time in eight. If such a streak ended the
    /// caution, a single failed probe would be enough to suspect a healthy member.
    pub(super) fn note_lost_ping(&mut self, interval: Duration, now: Instant) {
        let from = self.false_alarm_until.map_or(now, |until| until.max(now));
        let latest = now + interval * MAX_RECENT_INTERVALS;
        self.note_false_alarm(latest.min(from + interval * RECENT_INTERVALS));
    }

    /// Returns the members whose last probe failed, with their incarnations at the time.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = (&NodeId, u32)> {
        self.probes.iter().filter(|it| it.in_a_row > 0).map(|it| (&it.member, it.incarnation))
    }

    pub(super) fn note_answer(&mut self, member: &NodeId) {
        if let Some(failure) = self.probes.iter_mut().find(|failure| failure.member == *member) {
            failure.in_a_row = 0;
            let recent_until = failure.recent_until;
            self.note_false_alarm(recent_until);
        }
    }

    /// Records a failed probe, and returns how many have failed since the member last responded or
    /// refuted.
    pub(super) fn note_failure(
        &mut self,
        member: NodeId,
        incarnation: u32,
        interval: Duration,
        now: Instant,
    ) -> u32 {
        let known = self.probes.iter().position(|failure| failure.member == member);
        let mut last = known.map(|at| self.probes.remove(at));
        // A new incarnation means that the member refuted, so restart the count.
        if let Some(refuted) = last.take_if(|it| it.incarnation != incarnation) {
            self.note_false_alarm(refuted.recent_until);
        }
        let in_a_row = last.map_or(0, |last| last.in_a_row).saturating_add(1);

        if self.probes.len() == MAX_MEMBERS {
            self.probes.remove(0);
        }
        let recent_until = now + interval * RECENT_INTERVALS;
        self.probes.push(Failure { member, incarnation, recent_until, in_a_row });
        in_a_row
    }
}
