//! Isolation: a member's silence counts only while other members answer.
//!
//! A node without any answer cannot distinguish a network outage from the loss of all other members. So beside an
//! indirect probe or a verification, it sends a *contact check*: a ping to the member whose packet arrived last.
//!
//! If a probe ends without any ack or nack, the node is *isolated*. It suspects no member and declares none dead, until
//! a member answers or `isolation_timeout` has passed. Meanwhile it pings random members, to find other survivors.

use std::time::{Duration, Instant};

use super::pings::Purpose;
use crate::membership::Membership;
use crate::observe::HealthCause;

/// Up to this number of live members, the loss of all others is too ordinary for a delay.
const SMALL_CLUSTER: usize = 3;
/// The number of random members that an isolated node pings in each probe interval.
const SEARCH_PINGS: usize = 3;

/// When other members have answered this node.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// The time of the last ack or nack.
    answered_at: Option<Instant>,
    /// When the last contact check was sent.
    checked_at: Option<Instant>,
    /// When the last contact check was answered.
    check_answered_at: Option<Instant>,
    /// The health score before the isolation. `None` if this node is not isolated.
    score_before: Option<u32>,
    /// When the last isolation ended.
    ended_at: Option<Instant>,
}

impl Isolation {
    /// Marks this node as isolated.
    pub(crate) fn begin(&mut self, score: u32) {
        self.score_before.get_or_insert(score);
    }

    /// Returns whether a contact check was answered at this time or later.
    pub(crate) fn has_passed_check_since(&self, since: Instant) -> bool {
        self.check_answered_at >= Some(since)
    }

    pub(crate) fn note_check_answered(&mut self, now: Instant) {
        self.checked_at = None;
        self.check_answered_at = Some(now);
    }
}

impl Membership {
    /// Returns for how long this node may still wait for an answer of any member.
    fn isolation_time_left(&self, now: Instant) -> Option<Duration> {
        let silence = now.saturating_duration_since(self.prober.isolation.answered_at?);
        let left = self.config.isolation_timeout.saturating_sub(silence);
        (self.members.live() > SMALL_CLUSTER && !left.is_zero() && !self.local.has_left())
            .then_some(left)
    }

    /// Returns the rest of `isolation_timeout` if this node is isolated.
    pub(crate) fn isolated_for_at_most(&self, now: Instant) -> Option<Duration> {
        self.prober.isolation.score_before.and_then(|_| self.isolation_time_left(now))
    }

    /// Returns whether it counts against a member that it has not answered a ping of that time.
    pub(crate) fn trusts_silence_since(&self, sent_at: Instant, now: Instant) -> bool {
        let Isolation { answered_at, ended_at, .. } = self.prober.isolation;
        let had_contact = answered_at >= Some(sent_at) && ended_at <= Some(sent_at);
        had_contact || self.isolation_time_left(now).is_none()
    }

    /// Sends a contact check, unless one is running.
    pub(crate) fn check_contact(&mut self, now: Instant) {
        let timeout = self.config.probe_timeout;
        let is_running = self.prober.isolation.checked_at.is_some_and(|at| now < at + timeout);
        if is_running || self.isolation_time_left(now).is_none() {
            return;
        }
        let probed = self.prober.targets();
        if let Some(position) = self.select(now).last_sender(&probed) {
            self.prober.isolation.checked_at = Some(now);
            self.send_ping(self.peer_at(position), None, now + timeout, Purpose::Contact);
        }
    }

    /// Pings a few members if this node is isolated.
    pub(super) fn search_for_contact(&mut self, now: Instant) {
        if self.isolated_for_at_most(now).is_none() {
            return;
        }
        self.check_contact(now);
        let expiry = now + self.config.probe_timeout;
        for position in self.select(now).any_alive(SEARCH_PINGS, |_| true) {
            self.send_ping(self.peer_at(position), None, expiry, Purpose::Contact);
        }
    }

    /// Records an ack or a nack for a request of this node, and ends an isolation.
    pub(super) fn note_answer(&mut self, now: Instant) {
        self.prober.isolation.answered_at = Some(now);
        let Some(before) = self.prober.isolation.score_before.take() else { return };
        self.prober.isolation.ended_at = Some(now);
        // The network has caused the failed probes, not this node.
        let raised = self.prober.health_score().saturating_sub(before);
        self.change_health(-(raised as i32), HealthCause::Reconnected, now);
        self.prober.abandon_probes(&mut self.timers);
    }
}
