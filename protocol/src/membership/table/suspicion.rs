//! Suspicion: the time between a failed probe and a death (SWIM §4.2, Lifeguard §IV-B; Go
//! `suspectNode`, `suspicion`).
//!
//! A lone accuser may itself be faulty, so a suspicion starts at its maximum timeout, leaving the
//! suspect plenty of time to refute. Each *independent* confirmation shortens it, so several
//! accusers reach a decision quickly. Each member counts once, excluding the original accuser, up
//! to `wanted` confirmations.
//!
//! ```text
//! min     = suspicion_mult × max(1, log10 n) × probe_interval
//! max     = suspicion_max_timeout_mult × min
//! wanted  = suspicion_mult − 2, or 0 if the cluster is too small
//! timeout = max − (max − min) × ln(confirmations + 1) / ln(wanted + 1)
//! ```
//!
//! A member whose timeout ends is declared dead (see `verify`). A refutation makes it alive at a
//! higher incarnation.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::stale::Via;
use super::verify::Verification;
use crate::membership::event::FailedProbe;
use crate::membership::scale::{ln, log10};
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::{Event, Membership};
use crate::message::{Message, Suspect};
use crate::node::{NodeId, NodeState};
use crate::stats::DropReason;

/// The longest timeout, whatever the settings. It prevents overflows in the arithmetic of clocks.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 86_400);

/// A running suspicion of one member.
#[derive(Clone, Debug)]
pub(crate) struct Suspicion {
    pub(crate) timer: TimerKey,
    pub(crate) began: Instant,
    /// When the member is declared dead. The timer fires earlier, for the verification.
    pub(crate) ends_at: Instant,
    pub(crate) verification: Verification,
    /// The member that raised the suspicion, then those whose confirmation counted.
    pub(crate) suspecting: Vec<NodeId>,
    /// The number of confirmations that shorten the timeout to `min`.
    pub(crate) wanted: u32,
    pub(crate) min: Duration,
    /// The timeout without confirmations.
    pub(crate) max: Duration,
    /// This node's failed probe, if this node is a suspecting member.
    pub(crate) probe: Option<Arc<FailedProbe>>,
}

/// The timeouts of a suspicion. They are fixed when it begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SuspicionPlan {
    pub(crate) wanted: u32,
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl SuspicionPlan {
    /// Returns the timeouts in a cluster of `live` live members.
    ///
    /// `mult − 2` confirmations are wanted, or none if the cluster has too few members that could
    /// confirm.
    pub(crate) fn new(mult: u32, live: usize, min: Duration, max_mult: u32) -> Self {
        let k = mult.saturating_sub(2);
        // Neither the suspected member nor the one that raised the suspicion can confirm.
        let confirming = live.saturating_sub(2);
        let wanted = if confirming < k as usize { 0 } else { k };
        let max = min.saturating_mul(max_mult).min(LONGEST);
        Self { wanted, min: min.min(LONGEST), max }
    }

    /// Returns the timeout without confirmations.
    pub(crate) fn first_timeout(&self) -> Duration {
        if self.wanted >= 1 { self.max } else { self.min }
    }
}

impl Suspicion {
    pub(crate) fn confirmations(&self) -> u32 {
        (self.suspecting.len() - 1) as u32
    }

    /// Returns whether confirmations are missing, and no probe of this node has failed yet.
    pub(crate) fn needs_own_probe(&self) -> bool {
        self.confirmations() < self.wanted && self.probe.is_none()
    }

    /// Counts a suspecting member. Returns the new timeout, from the beginning of the suspicion, if
    /// the member counts.
    pub(crate) fn confirm(&mut self, from: &str) -> Option<Duration> {
        let is_known = self.suspecting.iter().any(|member| member.as_str() == from);
        if is_known || self.confirmations() >= self.wanted {
            return None;
        }
        self.suspecting.push(NodeId::new(from).ok()?);
        Some(suspicion_timeout_after(self.confirmations(), self.wanted, self.min, self.max))
    }
}

/// Returns the minimum suspicion timeout: `mult × max(1, log10 n) × interval`.
///
/// The logarithm is truncated to three decimals (Go `suspicionTimeout`).
pub fn suspicion_timeout(mult: u32, n: usize, probe_interval: Duration) -> Duration {
    let scale = log10(n.max(1) as f64).max(1.0);
    let thousandths = (scale * 1000.0).floor() as u128;
    nanos(u128::from(mult) * thousandths * probe_interval.as_nanos() / 1000)
}

/// Returns the suspicion timeout after some of the `wanted` confirmations:
/// `max − (max − min) × ln(c + 1) / ln(k + 1)`.
///
/// The result is in whole milliseconds, and at least `min` (Lifeguard §IV-B; Go
/// `remainingSuspicionTime`).
pub fn suspicion_timeout_after(
    confirmations: u32,
    wanted: u32,
    min: Duration,
    max: Duration,
) -> Duration {
    if wanted == 0 {
        return min;
    }
    let fraction = ln(f64::from(confirmations) + 1.0) / ln(f64::from(wanted) + 1.0);
    let seconds = max.as_secs_f64() - fraction * (max.as_secs_f64() - min.as_secs_f64());
    let millis = (1000.0 * seconds).floor().max(0.0) as u64;
    Duration::from_millis(millis).max(min)
}

fn nanos(n: u128) -> Duration {
    Duration::from_nanos(u64::try_from(n).unwrap_or(u64::MAX))
}

impl Membership {
    /// Applies a suspicion: a received one, or this node's own with its failed `probe`.
    pub(crate) fn suspect(
        &mut self,
        suspect: &Suspect<'_>,
        probe: Option<Arc<FailedProbe>>,
        now: Instant,
    ) {
        self.suspect_with(suspect, probe, false, now);
    }

    /// Applies a suspicion. If all relays of its probe have sent a nack, it `is_witnessed` and
    /// waits for no gossip tick.
    pub(crate) fn suspect_with(
        &mut self,
        suspect: &Suspect<'_>,
        probe: Option<Arc<FailedProbe>>,
        is_witnessed: bool,
        now: Instant,
    ) {
        let Some(position) = self.reported_member(suspect.node, suspect.incarnation, now) else {
            return;
        };
        if self.redirect_stale_report(suspect, Via::Gossip, now) {
            return;
        }
        let record = self.members.at(position);
        if record.suspicion.is_some() {
            return self.confirm_suspicion(position, suspect, probe, now);
        }

        // A dead or left member cannot become suspect. A node that has left receives refutations
        // only by chance, so it starts no new suspicion.
        if record.state() != NodeState::Alive || self.local.has_left() {
            return;
        }

        if self.is_self(suspect.node) {
            // A suspicion from a merged state has this node as its sender. The real one is unknown.
            let by = Some(suspect.from).filter(|name| !self.is_self(name));
            return self.refute(suspect.incarnation, NodeState::Suspect, by, now);
        }
        let Ok(from) = NodeId::new(suspect.from) else {
            return self.count_drop(DropReason::BadName);
        };

        let id = record.node.id.clone();
        self.stats.suspicions += 1;
        let message = if is_witnessed { Message::WitnessedSuspect } else { Message::Suspect };
        self.queue_update(id, &message(*suspect), None, now);
        self.begin_suspicion(position, suspect.incarnation, from, probe, now);
        // About three of all nodes do this, so that the member can refute even if gossip does not
        // reach it.
        if self.config.lifeguard.buddy_system && self.is_one_of(3.0) {
            self.send_suspicion_to_member(position);
        }
    }

    /// Marks a member as suspect, and starts its time to refute.
    fn begin_suspicion(
        &mut self,
        position: usize,
        incarnation: u32,
        from: NodeId,
        probe: Option<Arc<FailedProbe>>,
        now: Instant,
    ) {
        let id = self.members.at(position).node.id.clone();
        let plan = self.suspicion_plan();
        let unverified = plan.first_timeout().saturating_sub(self.verification_time(plan.min));
        let timer = self.timers.arm(now + unverified, Timer::Suspicion(id));

        self.members.set_incarnation(position, incarnation);
        let record = self.members.at_mut(position);
        record.suspicion = Some(Box::new(Suspicion {
            timer,
            began: now,
            ends_at: now + plan.first_timeout(),
            verification: Verification::default(),
            suspecting: vec![from],
            wanted: plan.wanted,
            min: plan.min,
            max: plan.max,
            probe,
        }));
        self.members.set_state(position, NodeState::Suspect, now);
        self.io.push_event(Event::Suspected(self.members.at(position).to_member()));
    }

    /// Suspects a member, and sends the suspicion only to this member. It is not gossiped, since
    /// the other members may know that the suspected one is alive.
    pub(crate) fn suspect_quietly(&mut self, id: &NodeId, now: Instant) {
        let Some(position) = self.members.position(id.as_str()) else { return };
        let record = self.members.at(position);
        if record.state() != NodeState::Alive || self.is_self(id.as_str()) {
            return;
        }
        let incarnation = record.incarnation();
        let own = self.local.id().clone();
        self.stats.suspicions += 1;
        self.begin_suspicion(position, incarnation, own, None, now);
        self.send_suspicion_to_member(position);
    }

    fn suspicion_plan(&self) -> SuspicionPlan {
        // Only live members can confirm. Members that left must not count.
        let n = self.members.len();
        let live = self.members.live();
        let config = &self.config;
        // A node that does not probe still receives suspicions, and must leave time to refute them.
        let interval = match config.probe_interval {
            Duration::ZERO => Duration::from_secs(1),
            interval => interval,
        };
        let min = suspicion_timeout(config.suspicion_mult, n, interval);
        let mut plan =
            SuspicionPlan::new(config.suspicion_mult, live, min, config.suspicion_max_timeout_mult);
        if !config.lifeguard.dynamic_suspicion {
            plan.wanted = 0;
        }
        plan
    }

    /// Counts a further suspicion of a suspected member. If it shortens the timeout, it is also
    /// forwarded.
    fn confirm_suspicion(
        &mut self,
        position: usize,
        suspect: &Suspect<'_>,
        probe: Option<Arc<FailedProbe>>,
        now: Instant,
    ) {
        let record = self.members.at_mut(position);
        let id = record.node.id.clone();
        let Some(suspicion) = record.suspicion.as_mut() else {
            return;
        };
        // This node's failed probe is stored even if it no longer counts as a confirmation.
        if probe.is_some() {
            suspicion.probe = probe;
        }
        let Some(timeout) = suspicion.confirm(suspect.from) else {
            return;
        };

        self.shorten_suspicion(position, timeout, now);
        self.stats.suspicions_confirmed += 1;
        self.queue_update(id, &Message::Suspect(*suspect), None, now);
    }

    /// Sends this node's suspicions again if no member has confirmed them.
    ///
    /// The first packets may have reached only members that are themselves cut off. Without a
    /// repetition, the suspected member might not receive the suspicion in time to refute it.
    pub(crate) fn repeat_suspicions(&mut self, now: Instant) {
        if self.members.suspects() == 0 {
            return;
        }

        for position in 0..self.members.len() {
            let suspicion = self.members.at(position).suspicion.as_ref();
            // The ring skips a suspect whose probe has failed, so no ping carries the suspicion.
            if self.config.probes_on_ring() && suspicion.is_some_and(|s| s.probe.is_some()) {
                self.send_suspicion_to_member(position);
            }
        }

        let is_own_unconfirmed = |suspicion: &Suspicion| {
            suspicion.confirmations() == 0 && suspicion.suspecting[0] == *self.local.id()
        };
        let unconfirmed: Vec<(NodeId, u32)> = (self.members.iter())
            .filter(|record| record.suspicion().is_some_and(is_own_unconfirmed))
            .map(|record| (record.node.id.clone(), record.incarnation()))
            .collect();
        let own = self.local.id().clone();
        for (id, incarnation) in unconfirmed {
            let suspect = Message::Suspect(Suspect { incarnation, node: &id, from: &own });
            self.queue_update(id.clone(), &suspect, None, now);
        }
    }

    /// Continues the verification of a member that has not refuted, or declares the member dead.
    pub(crate) fn suspicion_expired(&mut self, id: &NodeId, now: Instant) {
        let Some(position) = self.members.position(id.as_str()) else { return };
        if self.continue_verification(position, now) {
            return;
        }
        let Some(suspicion) = &self.members.at(position).suspicion else { return };
        self.stats.suspicions_expired += 1;
        if suspicion.confirmations() < suspicion.wanted {
            self.stats.suspicions_degraded += 1;
        }
        self.declare_dead(position, now);
    }

    pub(crate) fn clear_suspicion(&mut self, position: usize) -> Option<Box<Suspicion>> {
        let suspicion = self.members.at_mut(position).suspicion.take()?;
        self.timers.cancel(suspicion.timer);
        Some(suspicion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::timer::{Timer, Timers};

    fn suspicion(wanted: u32) -> Suspicion {
        let began = Instant::now();
        Suspicion {
            timer: Timers::default().arm(began, Timer::ProbeTick),
            began,
            ends_at: began,
            verification: Verification::default(),
            suspecting: vec![NodeId::new("me").unwrap()],
            wanted,
            min: Duration::from_millis(500),
            max: Duration::from_secs(2),
            probe: None,
        }
    }

    #[test]
    fn each_suspecting_member_counts_once() {
        let mut s = suspicion(3);
        assert_eq!(s.confirm("me"), None);
        assert_eq!(s.confirm("a"), Some(Duration::from_millis(1250)));
        assert_eq!(s.confirm("a"), None);
        assert_eq!(s.confirm("b"), Some(Duration::from_millis(811)));
        assert_eq!(s.confirm("c"), Some(Duration::from_millis(500)));
        assert_eq!(s.confirm("d"), None);
        assert_eq!(s.confirmations(), 3);
    }

    #[test]
    fn no_confirmation_counts_if_none_is_wanted() {
        assert_eq!(suspicion(0).confirm("a"), None);
    }

    #[test]
    fn small_clusters_want_no_confirmations() {
        let plan = |mult, n| SuspicionPlan::new(mult, n, Duration::from_secs(1), 6).wanted;
        assert_eq!([plan(4, 1), plan(4, 3), plan(4, 4), plan(4, 100)], [0, 0, 2, 2]);
        assert_eq!([plan(6, 5), plan(6, 6), plan(3, 2), plan(3, 3)], [0, 4, 0, 1]);
        assert_eq!(plan(1, 100), 0);
        let plan = SuspicionPlan::new(4, 100, Duration::from_secs(8), 6);
        assert_eq!(plan.first_timeout(), Duration::from_secs(48));
        let plan = SuspicionPlan::new(1000, 1 << 17, Duration::from_secs(86_400_000), 1000);
        assert_eq!(plan.max, LONGEST);
    }

    #[test]
    fn suspicion_timeout_follows_the_logarithm() {
        let second = Duration::from_secs(1);
        let ms = |n| suspicion_timeout(4, n, second).as_millis();
        assert_eq!([ms(0), ms(1), ms(10), ms(11)], [4000, 4000, 4000, 4164]);
        assert_eq!([ms(32), ms(50), ms(100), ms(500)], [6020, 6792, 8000, 10792]);
        assert_eq!([ms(1000), ms(10_000), ms(100_000)], [12_000, 16_000, 20_000]);
    }

    #[test]
    fn confirmations_shorten_the_timeout() {
        let (min, max) = (Duration::from_secs(2), Duration::from_secs(30));
        let ms = |c, k| suspicion_timeout_after(c, k, min, max).as_millis();
        assert_eq!(
            [ms(0, 3), ms(1, 3), ms(2, 3), ms(3, 3), ms(9, 3)],
            [30_000, 16_000, 7810, 2000, 2000]
        );
        assert_eq!(ms(0, 0), 2000);
    }
}
