//! The one list of known bugs. A violation that one of them explains is counted, but does not fail the search.
//!
//! An entry names the promises that its bug breaks, and the narrowest circumstances in which it does so. When a bug is
//! fixed, delete its entry. `shrink SEED --known NAME` prints a short scenario that shows it.

use std::time::Duration;

use super::Promise::*;
use super::limits::MINUTE;
use super::{Parties, Promise};
use crate::run::{Process, World};
use crate::scenario::{Period, Reach, Step};

pub(crate) struct KnownBug {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    breaks: &'static [Promise],
    when: fn(&Case<'_>) -> bool,
}

pub(crate) const KNOWN_BUGS: &[KnownBug] = &[
    // ---- member state under load ----
    KnownBug {
        name: "missing-map-is-healthy",
        description: "A node that cannot get a member's map stays healthy.",
        breaks: &[WrongViewIsUnhealthy],
        when: |case| case.says("map") && case.is_out_of_reach(&case.period(Duration::ZERO)),
    },
    KnownBug {
        name: "hot-key",
        description: "Frequent or large writes delay the small changes of other members.",
        breaks: &[SmallChangeIsFast],
        when: |case| case.has_heavy_writer(),
    },
    KnownBug {
        name: "lost-hosts-delay-pulls",
        description: "Pulls from hosts that do not answer delay the pulls from all others.",
        breaks: &[MapsAgree, SmallChangeIsFast],
        when: |case| case.misses_some_members(),
    },
];

pub(super) fn explaining(promise: Promise, case: &Case<'_>) -> Option<&'static KnownBug> {
    KNOWN_BUGS.iter().find(|bug| bug.breaks.contains(&promise) && (bug.when)(case))
}

/// The circumstances of a broken promise.
pub(super) struct Case<'a> {
    pub(super) world: &'a World,
    pub(super) since: Duration,
    pub(super) parties: Option<Parties<'a>>,
    pub(super) detail: &'a str,
}

impl Case<'_> {
    fn says(&self, text: &str) -> bool {
        self.detail.contains(text)
    }

    /// Returns the period of the violation, with a margin before it.
    fn period(&self, margin: Duration) -> Period {
        self.since.saturating_sub(margin)..=self.world.now()
    }

    fn has_step(&self, margin: Duration, fits: impl Fn(&Step) -> bool) -> bool {
        self.world.scenario.during(&self.period(margin)).any(fits)
    }

    /// Returns whether the observer does not fully reach some processes, or they have just stopped.
    fn misses_some_members(&self) -> bool {
        let Some((observer, _)) = self.parties else { return false };
        let (scenario, period) = (&self.world.scenario, self.period(MINUTE / 2));
        let is_blocked =
            |it: &Process| scenario.reach(observer.slot, it.slot, &period) < Reach::Full;
        self.world.running().iter().any(|other| is_blocked(other))
            || !self.world.stopped_since(*period.start()).is_empty()
    }

    /// Returns whether the link of the two processes has had a fault that suspends promises.
    fn is_out_of_reach(&self, period: &Period) -> bool {
        self.parties
            .is_some_and(|(a, b)| self.world.scenario.reach(a.slot, b.slot, period) < Reach::Full)
    }

    fn has_heavy_writer(&self) -> bool {
        self.has_step(MINUTE / 4, Step::is_heavy_write)
    }
}
