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
    /// The head of the running check, or else of the last one.
    through: u64,
    asked_at: Option<Instant>,
    check: Option<Check>,
}

#[derive(Debug)]
struct Check {
    since: Instant,
    /// Whether each member that we have asked has confirmed.
    asked: BTreeMap<NodeId, bool>,
}

impl Check {
    fn is_confirmed(&self) -> bool {
        2 * self.asked.values().filter(|has_confirmed| **has_confirmed).count() >= self.asked.len()
    }
}

impl Pace {
    /// Notes a member's head for our own run.
    pub(super) fn note_head(&mut self, member: &str, through: u64) {
        if let Some(has_confirmed) = self.check.as_mut().and_then(|it| it.asked.get_mut(member)) {
            *has_confirmed |= through >= self.through;
        }
        self.check.take_if(|check| check.is_confirmed());
    }

    /// Charges a broadcast to its allowances, unless they are used up. Otherwise, a sender would
    /// still owe for a burst long after its receivers have it.
    pub(super) fn charge(
        &mut self,
        len: usize,
        priority: Priority,
        period: Duration,
        now: Instant,
    ) {
        for used in &mut self.used[..=usize::from(priority == Priority::High)] {
            if used.available_at(period, now) <= now {
                used.spend(period.mul_f64(len as f64 / FREE_BYTES), now);
            }
        }
    }
}

impl Membership {
    /// Returns whether a broadcast must wait because most of the members that we asked are behind.
    #[doc(hidden)]
    pub fn awaits_receivers(&self, priority: Priority, now: Instant) -> bool {
        let Pace { used, check, .. } = &self.user.pace;
        let used = &used[usize::from(priority == Priority::High)];
        check.as_ref().is_some_and(|check| check.since + self.config.probe_timeout <= now)
            && used.available_at(self.config.stream_timeout, now) > now
    }

    /// Starts a check if we are a heavy sender, or asks more members about a late one.
    pub(super) fn check_pace(&mut self, now: Instant) {
        let pace = &mut self.user.pace;
        if pace.used[0].available_at(self.config.stream_timeout / 2, now) <= now {
            pace.check = None;
            return;
        }
        let is_running = pace.check.is_some();
        let pause =
            if is_running { self.config.probe_timeout } else { self.config.gossip_interval };
        if pace.asked_at.is_some_and(|at| now < at + pause) {
            return;
        }

        self.settle_log(now);
        let head = self.user.log.head(self.own_run());
        let through = if is_running { self.user.pace.through } else { head.through };
        if !is_running && through <= self.user.pace.through {
            return;
        }
        let mut to = self.round_receivers(false, now);
        to.retain(|peer| self.catches_up(peer));

        let pace = &mut self.user.pace;
        (pace.through, pace.asked_at) = (through, Some(now));
        let check = pace.check.get_or_insert(Check { since: now, asked: BTreeMap::new() });
        check.asked.retain(|member, _| self.members.is_live(member));
        for member in to.iter().filter_map(|peer| peer.name.clone()) {
            check.asked.entry(member).or_default();
        }
        pace.check.take_if(|check| check.is_confirmed());
        self.send_heads(to, &[Head { through, ..head }], CONFIRM);
    }
}
