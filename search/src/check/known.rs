//! The one list of known bugs. A violation that one of them explains is counted, but does not fail the search.
//!
//! An entry names the promises that its bug breaks, and the narrowest circumstances in which it does so. When a bug is
//! fixed, delete its entry. `shrink SEED --known NAME` prints a short scenario that shows it.

use std::time::Duration;

use memberlist::WireFormat;

use super::Promise::*;
use super::limits::MINUTE;
use super::{Parties, Promise};
use crate::run::{Process, World};
use crate::scenario::{Action, CallKind, Calls, Effect, Handler, Period, Reach, Step};

/// The number of calls to one member that a node has on their way.
const LANES: u32 = 32;

pub(crate) struct KnownBug {
    pub(crate) name: &'static str,
    breaks: &'static [Promise],
    when: fn(&Case<'_>) -> bool,
}

pub(crate) const KNOWN_BUGS: &[KnownBug] = &[
    // ---- networks that half work ----

    // While round trips exceed the probe timeout, a stopped member is never removed.
    KnownBug {
        name: "slow-network",
        breaks: &[StoppedIsRemoved, WrongViewIsUnhealthy],
        when: |case| case.is_slow(),
    },
    // Member state needs both packets and streams, and health does not report that it is missing.
    KnownBug {
        name: "half-blocked-state",
        breaks: &[MapsAgree, WrongViewIsUnhealthy],
        when: |case| case.is_half_blocked() && case.says("map"),
    },
    // A node without packets learns of a change only by a rare push/pull.
    KnownBug {
        name: "half-blocked-updates",
        breaks: &[NewIsListed],
        when: |case| case.is_half_blocked(),
    },
    // A reported death is verified with packets alone.
    KnownBug {
        name: "half-blocked-death",
        breaks: &[NoWrongDeath],
        when: |case| case.is_half_blocked(),
    },
    // The leave message of an earlier run removes a running process.
    KnownBug {
        name: "old-leave-message",
        breaks: &[NoWrongDeath],
        when: |case| {
            case.says("as left") && case.parties.is_some_and(|(_, it)| case.has_left_before(it))
        },
    },
    // Members do not join a seed that has another name than its predecessor at that address.
    KnownBug {
        name: "seed-replaced",
        breaks: &[OneCluster, WrongViewIsUnhealthy],
        when: |case| case.has_renamed_seed() && case.says("does not list"),
    },
    // The last survivor stays isolated although new processes reach it.
    KnownBug {
        name: "survivor",
        breaks: &[StoppedIsRemoved, OneCluster, WrongViewIsUnhealthy, FaultlessIsHealthy],
        when: |case| case.has_survivor(),
    },
    // Two processes with one name both stay healthy members.
    KnownBug { name: "twins", breaks: &[OneProcessPerName], when: |_| true },
    // ---- keys ----

    // A member that was absent during a removal brings the key back.
    KnownBug {
        name: "removed-key-returns",
        breaks: &[RemovedKeyStaysAway],
        when: |case| case.parties.is_some_and(|(_, holder)| case.was_absent(holder)),
    },
    // In the mixed format, key requests fail for members that this node has not probed. With a mesh, it never probes some.
    KnownBug {
        name: "mixed-format-rotation",
        breaks: &[RotationSucceeds],
        when: |case| case.is_mixed() && case.says("HashiCorp's format has no key requests"),
    },
    // A member that leaves or joins during a rotation makes it fail.
    KnownBug {
        name: "rotation-with-churn",
        breaks: &[RotationSucceeds],
        when: |case| case.world.changes(&case.period(Duration::from_secs(1))) > 0,
    },
    // In the mixed format, a member that has missed a rotation never gets the new key.
    KnownBug {
        name: "mixed-format-lockout",
        breaks: &[NoLockout, IdleTraffic, WrongViewIsUnhealthy],
        when: |case| {
            case.is_mixed() && case.world.checks.history.borrow().have_keys_differed(case.since)
        },
    },
    // ---- requests and member state under load ----

    // A receiver at its limit of streams fails calls, instead of letting them wait.
    KnownBug {
        name: "fan-in",
        breaks: &[CallSucceeds],
        when: |case| case.says("busy") || case.says("too many exchanges"),
    },
    // Requests that wait for their answers hold all lanes, so nested requests wait for each other.
    KnownBug {
        name: "nested-requests",
        breaks: &[CallSucceeds, CallEndsInTime],
        when: |case| case.fills_lanes(|handler| handler == Handler::Nested),
    },
    // Slow requests hold all lanes, and block other calls to the same member.
    KnownBug {
        name: "head-of-line",
        breaks: &[CallSucceeds, CallEndsInTime],
        when: |case| {
            case.fills_lanes(|handler| matches!(handler, Handler::Works(time) if !time.is_zero()))
        },
    },
    // Queued requests for a dead member time out one batch after the other.
    KnownBug { name: "dead-peer", breaks: &[CallEndsAtDeath], when: |case| case.says("Request") },
    // In the mixed format, a request fails if one ping is lost.
    KnownBug {
        name: "mixed-format-requests",
        breaks: &[CallSucceeds],
        when: |case| case.is_mixed() && case.says("did not answer within"),
    },
    // A node that cannot get a member's map stays healthy.
    KnownBug {
        name: "missing-map-is-healthy",
        breaks: &[WrongViewIsUnhealthy],
        when: |case| case.says("map") && case.is_out_of_reach(&case.period(Duration::ZERO)),
    },
    // A busy writer delays the changes of other members.
    KnownBug {
        name: "hot-key",
        breaks: &[SmallChangeIsFast],
        when: |case| case.has_heavy_writer(),
    },
    // Pulls from hosts that do not answer delay the pulls from all others.
    KnownBug {
        name: "lost-hosts-delay-pulls",
        breaks: &[MapsAgree],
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

    fn is_mixed(&self) -> bool {
        self.world.scenario.settings.format == WireFormat::Mixed
    }

    fn is_slow(&self) -> bool {
        let round_trip = self.world.scenario.round_trip(&self.period(Duration::ZERO));
        round_trip > self.world.checks.limits.protocol.probe_timeout
    }

    /// Returns whether only packets or only streams are blocked on a link of the two processes.
    fn is_half_blocked(&self) -> bool {
        let Some((one, other)) = self.parties else { return false };
        self.has_step(Duration::ZERO, |step| match step.action {
            Action::Link(fault)
                if matches!(fault.effect, Effect::NoPackets | Effect::NoStreams) =>
            {
                fault.affects(one.slot, other.slot) || fault.affects(other.slot, one.slot)
            }
            _ => false,
        })
    }

    fn has_renamed_seed(&self) -> bool {
        let processes = self.world.processes();
        processes.iter().any(|seed| seed.is_running() && self.world.is_renamed_seed(seed))
    }

    /// Returns whether one of the two processes has lost all its members at once, and at least three of them.
    fn has_survivor(&self) -> bool {
        let Some((one, other)) = self.parties else { return false };
        let processes = self.world.processes();
        let survives = |survivor: &Process, at: Duration| {
            let others = processes.iter().filter(|it| it.id != survivor.id);
            let members: Vec<_> = others.filter(|it| it.started < at && it.ran_since(at)).collect();
            let are_lost = members.iter().all(|it| !it.ran_since(at + MINUTE / 4));
            survivor.started < at && members.len() >= 3 && are_lost
        };
        let mut stops = processes.iter().filter_map(|it| it.stopped.get());
        stops.any(|(at, _)| survives(one, at) || survives(other, at))
    }

    /// Returns whether the observer does not fully reach some running processes.
    fn misses_some_members(&self) -> bool {
        let Some((observer, _)) = self.parties else { return false };
        let (scenario, period) = (&self.world.scenario, self.period(Duration::ZERO));
        let is_blocked =
            |other: &Process| scenario.reach(observer.slot, other.slot, &period) < Reach::Full;
        self.world.running().iter().any(|other| is_blocked(other))
    }

    /// Returns whether the process has started, or has been out of reach, since the first key command.
    fn was_absent(&self, process: &Process) -> bool {
        let scenario = &self.world.scenario;
        let first = scenario.steps.iter().find(|step| matches!(step.action, Action::Keys { .. }));
        let period = first.map_or(Duration::ZERO, |step| step.at)..=self.world.now();
        period.contains(&process.started) || self.is_out_of_reach(&period)
    }

    fn has_left_before(&self, process: &Process) -> bool {
        self.world.processes().iter().any(|it| it.name == process.name && it.has_left())
    }

    /// Returns whether the link of the two processes has had a fault that suspends promises.
    fn is_out_of_reach(&self, period: &Period) -> bool {
        self.parties
            .is_some_and(|(a, b)| self.world.scenario.reach(a.slot, b.slot, period) < Reach::Full)
    }

    /// Returns whether requests with such a handler can take all lanes between the two processes.
    fn fills_lanes(&self, is_slow: impl Fn(Handler) -> bool) -> bool {
        let Some((one, other)) = self.parties else { return false };
        let connects = |calls: &Calls, a: &Process, b: &Process| {
            calls.from.contains(a.slot) && calls.to.contains(b.slot)
        };
        let period = self.period(3 * MINUTE);
        let requests = self.world.scenario.during(&period).filter_map(|step| match step.action {
            Action::Calls(calls @ Calls { kind: CallKind::Request { handler, .. }, .. })
                if is_slow(handler)
                    && (connects(&calls, one, other) || connects(&calls, other, one)) =>
            {
                Some(calls.times)
            }
            _ => None,
        });
        requests.sum::<u32>() >= LANES
    }

    fn has_heavy_writer(&self) -> bool {
        self.has_step(MINUTE / 4, Step::is_heavy_write)
    }
}
