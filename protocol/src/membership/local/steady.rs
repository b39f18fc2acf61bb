//! The mark of a node that is suspected again and again.
//!
//! A node marks itself in the refutation that it has to send anyway. It is the only writer, and incarnations order its
//! announcements. So all members agree on the mark.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::membership::Membership;
use crate::membership::probe::isolation::SMALL_CLUSTER;
use crate::observe::Finding;

/// This number of refutations within [`PERIOD`] marks a node. So its keys move at most six times in that period.
const REFUTATIONS: usize = 3;
const PERIOD: Duration = Duration::from_secs(600);
/// This time without a refutation clears the mark.
const MARK_TIME: Duration = Duration::from_secs(300);
/// Refutations within this time count once, since the end of one partition can cause several.
const ONE_INCIDENT: Duration = Duration::from_secs(10);
const MAX_COUNTED: usize = 16;

/// The recent refutations of suspicions and deaths.
#[derive(Debug, Default)]
pub(super) struct Steadiness {
    /// The first refutation of each incident, the oldest first.
    incidents: VecDeque<Instant>,
    /// When the mark ends. `None` if this node is steady.
    marked_until: Option<Instant>,
}

impl Steadiness {
    pub(super) fn is_steady(&self) -> bool {
        self.marked_until.is_none()
    }

    fn recent(&self, now: Instant) -> usize {
        self.incidents.iter().filter(|at| now <= **at + PERIOD).count()
    }

    /// Counts a refutation, and returns whether it marks this node.
    pub(super) fn note_refutation(&mut self, now: Instant) -> bool {
        if self.incidents.back().is_none_or(|last| *last + ONE_INCIDENT <= now) {
            if self.incidents.len() == MAX_COUNTED {
                self.incidents.pop_front();
            }
            self.incidents.push_back(now);
        }
        let was_steady = self.is_steady();
        if !was_steady || self.recent(now) >= REFUTATIONS {
            self.marked_until = Some(now + MARK_TIME);
        }
        was_steady && !self.is_steady()
    }
}

impl Membership {
    /// Returns whether a refutation now indicates a problem of this node.
    ///
    /// A small cluster has no isolation, so a member that is cut off suspects all others. Only that member is degraded.
    pub(super) fn counts_refutations(&self) -> bool {
        let has_score = self.config.lifeguard.health_aware_probe;
        self.members.live() > SMALL_CLUSTER || !has_score || self.prober.health_score() > 0
    }

    /// Clears the mark when its time is over.
    pub(crate) fn check_steady(&mut self, now: Instant) {
        if self.local.steadiness.marked_until.take_if(|until| *until <= now).is_some() {
            self.announce_extensions(now);
        }
    }

    /// Returns the reason if this node is not steady.
    pub(crate) fn steady_finding(&self, now: Instant) -> Option<Finding> {
        let steadiness = &self.local.steadiness;
        let times = steadiness.recent(now);
        (!steadiness.is_steady()).then_some(Finding::OftenSuspected { times, within: PERIOD })
    }
}
