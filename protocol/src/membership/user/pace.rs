//! Slows a heavy sender down to what the typical member receives.
//!
//! The configured rate says nothing about the links, and a sender that outruns its receivers
//! overflows every log. A heavy sender therefore runs *checks*: it asks a round's receivers to
//! confirm its head, and the check ends once half of them have. While a check has taken longer than
//! `probe_timeout`, the sender only gets [`FREE_BYTES`] per `stream_timeout`. Its `High` broadcasts
//! have such an allowance of their own.
//!
//! - It asks about the settled head, or members would pull what gossip is about to bring.
//! - Only members that it has asked count, or the fastest ones would set the pace.
//! - It doesn't wait for the slowest member, since one sick host would then stop every sender. That
//!   member is [told](super::gaps) what it has missed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::queue::Priority;
use crate::membership::Membership;
use crate::membership::rate::Budget;
use crate::node::NodeId;
use crate::wire::catch_up::{CONFIRM, Head};

/// The payload that a sender may broadcast in each `stream_timeout` without ever waiting.
const FREE_BYTES: f64 = (128 << 10) as f64;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The used allowances of all broadcasts, and of the `High` ones.
    used: [Budget; 2],
    /// The head of the last check.
    through: u64,
    began: Option<Instant>,
    /// Whether each member that the last check has asked has confirmed.
    asked: BTreeMap<NodeId, bool>,
    asked_at: Option<Instant>,
}

impl Pace {
    fn is_checking(&self) -> bool {
        2 * self.asked.values().filter(|has_confirmed| **has_confirmed).count() < self.asked.len()
    }

    /// Notes a member's head for our own run.
    pub(super) fn note_head(&mut self, member: &str, through: u64) {
        if let Some(has_confirmed) = self.asked.get_mut(member) {
            *has_confirmed |= through >= self.through;
        }
    }

    /// Charges a broadcast to its allowances, unless they are used up. Otherwise, a sender would
    /// still owe for a burst long after its receivers have it.
    pub(super) fn charge(&mut self, len: usize, class: Priority, period: Duration, now: Instant) {
        for used in &mut self.used[..=usize::from(class == Priority::High)] {
            if used.available_at(period, now) <= now {
                used.spend(period.mul_f64(len as f64 / FREE_BYTES), now);
            }
        }
    }
}

impl Membership {
    /// Returns whether a broadcast must wait because most of the members that we asked are behind.
    pub(crate) fn awaits_receivers(&self, priority: Priority, now: Instant) -> bool {
        let pace = &self.user.pace;
        let used = &pace.used[usize::from(priority == Priority::High)];
        let is_late = pace.began.is_some_and(|began| began + self.config.probe_timeout <= now);
        used.available_at(self.config.stream_timeout, now) > now && is_late && pace.is_checking()
    }

    /// Starts a check if we are a heavy sender, or asks more members about a late one.
    pub(super) fn check_pace(&mut self, now: Instant) {
        let Self { config, user, .. } = self;
        if user.pace.used[0].available_at(config.stream_timeout / 2, now) <= now {
            return user.pace.asked.clear();
        }
        let is_checking = user.pace.is_checking();
        let pause = if is_checking { config.probe_timeout } else { config.gossip_interval };
        if user.pace.asked_at.is_some_and(|at| now < at + pause) {
            return;
        }

        self.settle_log(now);
        let head = self.user.log.head(self.own_run());
        let mut to = self.round_receivers(false, now);
        to.retain(|peer| self.catches_up(peer));
        let pace = &mut self.user.pace;
        if !is_checking {
            (pace.through, pace.began, pace.asked) = (head.through, Some(now), BTreeMap::new());
        }
        pace.asked_at = Some(now);
        pace.asked.retain(|member, _| self.members.is_live(member));
        for member in to.iter().filter_map(|peer| peer.name.clone()) {
            pace.asked.entry(member).or_default();
        }
        self.send_heads(to, &[Head { through: self.user.pace.through, ..head }], CONFIRM);
    }
}
