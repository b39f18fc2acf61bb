//! The one list of known bugs. A violation that one of them explains is counted, but does not fail the search.
//!
//! An entry names the promises that its bug breaks, and the narrowest circumstances in which it does so. When a bug is
//! fixed, delete its entry. `shrink SEED --known NAME` prints a short scenario that shows it.

use std::time::Duration;

use super::Promise::*;
use super::calls::{CONCURRENT_CALLS, Call};
use super::limits::MINUTE;
use super::{Parties, Promise};
use crate::run::{Process, World};
use crate::scenario::{CallKind, Handler, Period, Reach, Step};

pub(crate) struct KnownBug {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    breaks: &'static [Promise],
    when: fn(&Case<'_>) -> bool,
}

pub(crate) const KNOWN_BUGS: &[KnownBug] = &[
    // ---- requests and member state under load ----
    KnownBug {
        name: "fan-in",
        description: "A receiver at its limit of streams fails calls that could wait.",
        breaks: &[CallSucceeds],
        when: |case| {
            (case.says("busy") || case.says("too many exchanges")) && case.fills_receiver()
        },
    },
    KnownBug {
        name: "nested-requests",
        description: "Requests that wait for nested ones hold all streams to a member.",
        breaks: &[CallSucceeds, CallEndsInTime],
        when: |case| case.has_many_requests(|handler| handler == Handler::Nested),
    },
    KnownBug {
        name: "head-of-line",
        description: "Slow requests hold all streams to a member, and block other calls.",
        breaks: &[CallSucceeds, CallEndsInTime],
        when: |case| {
            case.has_many_requests(
                |handler| matches!(handler, Handler::Works(time) if !time.is_zero()),
            )
        },
    },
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

    /// Returns whether requests with such a handler have taken all streams between the two processes.
    fn has_many_requests(&self, fits: impl Fn(Handler) -> bool) -> bool {
        let Some((one, other)) = self.parties else { return false };
        let counts = |call: &Call| {
            let ends = [call.from.id, call.to.id];
            let has_handler =
                matches!(call.kind, CallKind::Request { handler, .. } if fits(handler));
            has_handler && ends.contains(&one.id) && ends.contains(&other.id)
        };
        self.world.checks.calls.count_open(&self.period(Duration::ZERO), counts) >= CONCURRENT_CALLS
    }

    /// Returns whether the receiver has had as many calls as it accepts streams.
    fn fills_receiver(&self) -> bool {
        let Some((_, receiver)) = self.parties else { return false };
        let limit = self.world.scenario.settings.config(0, "any").max_inbound_streams;
        // A call holds its stream at the receiver after its end, while the stream is kept or the handler works.
        let period = self.period(MINUTE / 2);
        self.world.checks.calls.count_open(&period, |call| call.to.id == receiver.id) >= limit
    }

    fn has_heavy_writer(&self) -> bool {
        self.has_step(MINUTE / 4, Step::is_heavy_write)
    }
}
