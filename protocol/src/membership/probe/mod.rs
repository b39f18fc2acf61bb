//! Failure detection: probes, the other pings, and the health of this node.
//!
//! [`Prober`] owns the running probes and their schedule, the waiting pings, the health score, and the signs of
//! isolation and overload. Invariant: each probe and each waiting ping has a sequence number of its own, and an armed
//! timer that ends it.
//!
//! | module | content |
//! |---|---|
//! | `schedule` | when probes start, and how many. `peers/probes.rs` has the order of their targets. |
//! | `running` | one probe: the direct ping, relays, a stream |
//! | `flapping` | members that pause again and again |
//! | `pings` | pings outside of the probes, and all acks and nacks |
//! | `relay` | answers to pings, and pings for other nodes |
//! | `isolation` | no suspicion and no death while no member answers |
//! | `awareness`, `load` | the health score, and signs that this host is overloaded |

mod awareness;
mod flapping;
mod isolation;
mod load;
pub(crate) mod pings;
mod relay;
mod running;
mod schedule;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::awareness::Awareness;
use self::isolation::Isolation;
use self::load::Load;
use self::pings::PendingPing;
use self::running::Probe;
use self::schedule::Schedule;
use super::{Event, Membership};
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
        }
    }

    pub(crate) fn health_score(&self) -> u32 {
        self.awareness.score()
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

    /// Ends the delay of gossip, because an urgent update must be sent. Returns whether there was a delay.
    pub(crate) fn end_overload(&mut self, now: Instant) -> bool {
        let was_overloaded = self.load.is_high(now);
        if was_overloaded {
            self.load.clear();
        }
        was_overloaded
    }
}

impl Membership {
    pub(crate) fn change_health(&mut self, delta: i32, cause: HealthCause, now: Instant) {
        // Without health-aware probes, nothing would lower the score again.
        if self.config.lifeguard.health_aware_probe && self.prober.awareness.apply(delta) {
            let score = self.prober.awareness.score();
            self.diagnostics.note_health(HealthChange { at: now, score, cause });
            self.io.push_event(Event::HealthChanged(score));
        }
    }
}
