//! Failure detection: probes, the other pings, and the health of this node.
//!
//! [`Prober`] owns the running probes and their schedule, the pending pings, the health score, and
//! the signs of isolation and overload. Every probe and pending ping has a unique sequence number
//! and an armed timer that ends it.
//!
//! | module | content |
//! |---|---|
//! | `schedule` | when probes start, and how many. `peers/probes.rs` has the order of their targets. |
//! | `running` | one probe: the direct ping, relays, a stream |
//! | `judge`, `failures` | the verdict on a probe without an answer, and the earlier failures that it counts |
//! | `pings` | pings outside of the probes, and all acks and nacks |
//! | `relay` | answers to pings, and pings for other nodes |
//! | `isolation` | no suspicion and no death while no member answers |
//! | `paths` | members that only relays or streams reach |
//! | `awareness`, `load` | the health score, and signs that this host is overloaded |
//!
//! All mechanisms beyond SWIM and Lifeguard serve one rule: *silence counts only if an answer could
//! have arrived*.
//!
//! | mechanism | it exists because |
//! |---|---|
//! | ring probes | the round robin reaches a given member late |
//! | quick probes and witnessed suspicions | a lost host should be suspect at all members within about a second |
//! | repeated probes | a silent relay shows packet loss, and the ring finds every short pause of a member |
//! | direct suspicions in `repeat_suspicions` | the ring skips a suspect that has already failed its probe |
//! | probe extension and `end_gossip_delay` | an overloaded host reads answers late |
//! | isolation and contact checks | an outage fails all probes |
//! | verification (`table::verify`) | a timeout at another member proves nothing here |

mod awareness;
mod failures;
pub(crate) mod isolation;
mod judge;
mod load;
mod paths;
pub(crate) mod pings;
mod relay;
mod running;
mod schedule;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::awareness::Awareness;
use self::isolation::Isolation;
use self::load::Load;
use self::paths::Paths;
use self::pings::PendingPing;
use self::running::Probe;
use self::schedule::Schedule;
use super::{Event, Membership};
use crate::config::Config;
use crate::observe::{HealthCause, HealthChange};

/// The state of failure detection.
#[derive(Debug)]
pub(crate) struct Prober {
    running: Vec<Probe>,
    schedule: Schedule,
    pending_pings: BTreeMap<u32, PendingPing>,
    /// The number of waiting pings that were sent for other nodes.
    relays: usize,
    next_sequence: u32,
    isolation: Isolation,
    awareness: Awareness,
    load: Load,
    paths: Paths,
}

impl Prober {
    pub(crate) fn new(awareness_max_multiplier: u32, first_sequence: u32) -> Self {
        Self {
            running: Vec::new(),
            schedule: Schedule::default(),
            pending_pings: BTreeMap::new(),
            relays: 0,
            next_sequence: first_sequence,
            isolation: Isolation::default(),
            awareness: Awareness::new(awareness_max_multiplier),
            load: Load::default(),
            paths: Paths::default(),
        }
    }

    pub(crate) fn health_score(&self) -> u32 {
        self.awareness.score()
    }

    /// Returns the number of running probes whose direct ping has timed out.
    pub(crate) fn overdue_probes(&self) -> usize {
        self.running.iter().filter(|probe| probe.timeout.is_none()).count()
    }

    /// Returns the interval that this node uses instead of `base`, at its health score.
    pub(crate) fn scaled_interval(&self, base: Duration) -> Duration {
        self.awareness.scale(base)
    }

    /// Sets the health score to 0. Returns whether it was higher.
    pub(crate) fn reset_health(&mut self) -> bool {
        self.awareness.apply(i32::MIN)
    }

    /// Records when a timer was due, and that it has fired now.
    pub(crate) fn note_timer(&mut self, due: Instant, now: Instant) {
        self.load.note(due, now);
    }

    pub(crate) fn is_overloaded(&self, now: Instant) -> bool {
        self.load.is_high(now)
    }

    /// Returns how long gossip waits because this host is overloaded.
    pub(crate) fn overload_delay(&self, now: Instant) -> Duration {
        self.load.delay(now)
    }

    /// Ends the delay of gossip, because an urgent update must be sent. Returns whether there was a
    /// delay.
    pub(crate) fn end_overload(&mut self, now: Instant) -> bool {
        let was_overloaded = self.load.is_high(now);
        if was_overloaded {
            self.load.clear();
        }
        was_overloaded
    }
}

impl Membership {
    /// Returns the health score whose probe interval fits a network with this round trip.
    ///
    /// The network is slow if the answer to a contact check misses the normal interval. The score
    /// then also leaves time for the nacks of relays.
    fn score_for(&self, rtt: Duration) -> u32 {
        let Config { probe_interval, probe_timeout, .. } = self.config;
        if rtt + probe_timeout < probe_interval {
            return 0;
        }
        let intervals = (rtt + probe_timeout * 2).as_nanos() / probe_interval.as_nanos().max(1);
        intervals.min(self.config.awareness_max_multiplier.into()) as u32
    }

    pub(crate) fn change_health(&mut self, delta: i32, cause: HealthCause, now: Instant) {
        // Without health-aware probes, nothing would lower the score again.
        if self.config.lifeguard.health_aware_probe && self.prober.awareness.apply(delta) {
            let score = self.prober.awareness.score();
            self.diagnostics.note_health(HealthChange { at: now, score, cause });
            self.io.push_event(Event::HealthChanged(score));
        }
    }
}
