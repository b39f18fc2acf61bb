//! Marks a flapping node: one that is suspected repeatedly.
//!
//! A node marks itself, usually in a refutation that it has to send anyway. All members agree on
//! the mark, because it has a single writer and is ordered by incarnation.
//!
//! After a partition both sides refute, but only the minority has a problem. A node works out which
//! side it was on at the *reunion*, by comparing how many members returned with how many stayed.
//!
//! In an even split, both sides count their refutations. After a partition of a few seconds, too
//! few members return to tell the sides apart, so it may mark members on both or neither. With two
//! or three live members, one that is cut off suspects all the others, so only a degraded member
//! counts its refutations.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::membership::Membership;
use crate::membership::probe::isolation::SMALL_CLUSTER;
use crate::membership::table::members::Record;
use crate::membership::table::transition::is_other_run;
use crate::node::{Node, NodeState};
use crate::observe::Finding;

/// A node is marked after this many refutations within [`PERIOD`], so its keys move at most six
/// times in that period.
const REFUTATIONS: usize = 3;
const PERIOD: Duration = Duration::from_secs(600);
/// This time without a refutation clears the mark.
const MARK_TIME: Duration = Duration::from_secs(300);
/// Refutations within this time count once, since the end of one partition can cause several.
const ONE_INCIDENT: Duration = Duration::from_secs(10);
/// How many probe intervals a reunion lasts after its last return, if only streams get through.
const REUNION_PROBES_WITHOUT_PACKETS: u32 = 10;
const MAX_COUNTED: usize = 16;

/// The side of a partition on which this node was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Side {
    Majority,
    Minority,
}

/// The refutations within [`ONE_INCIDENT`].
#[derive(Debug)]
struct Incident {
    first_at: Instant,
    last_at: Instant,
    /// Whether the incident counts if no partition explains it.
    counts_by_default: bool,
    side: Option<Side>,
    /// The number of members of the reunion that has decided the side.
    reunion_members: usize,
}

impl Incident {
    fn counts(&self) -> bool {
        self.side.map_or(self.counts_by_default, |side| side == Side::Minority)
    }
}

/// The return of members that were suspect or dead at the same time.
#[derive(Debug)]
struct Reunion {
    /// When the first of these members went missing.
    missing_since: Instant,
    first_return: Instant,
    last_return: Instant,
    members: usize,
}

impl Reunion {
    /// Returns this node's side, if it had one. `reached` and `missing` are the current numbers of
    /// members, and `isolation` is how long a member that is cut off alone suspects nobody.
    fn side(&self, reached: usize, missing: usize, isolation: Duration) -> Option<Side> {
        // A member that was still isolated can't have caused this node's refutations.
        let missed_for = self.last_return - self.missing_since + ONE_INCIDENT;
        if self.members == 1 && missed_for < isolation {
            return None;
        }
        let own_side = reached.saturating_sub(self.members);
        match own_side.cmp(&(self.members + missing)) {
            std::cmp::Ordering::Greater => Some(Side::Majority),
            std::cmp::Ordering::Less => Some(Side::Minority),
            std::cmp::Ordering::Equal => None,
        }
    }
}

/// The recent refutations of suspicions and deaths.
#[derive(Debug, Default)]
pub(super) struct Steadiness {
    /// The oldest incident comes first.
    incidents: VecDeque<Incident>,
    reunion: Option<Reunion>,
    /// When the mark ends. `None` if this node is steady.
    marked_until: Option<Instant>,
}

impl Steadiness {
    pub(super) fn is_steady(&self) -> bool {
        self.marked_until.is_none()
    }

    fn counted(&self, now: Instant) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(move |it| it.counts() && now <= it.first_at + PERIOD)
    }

    /// Returns whether the last refutation is recent, and came after `missing_since`.
    fn has_just_refuted(&self, missing_since: Instant, now: Instant) -> bool {
        let last_at = self.incidents.back().map(|incident| incident.last_at);
        last_at.is_some_and(|at| missing_since <= at && now < at + ONE_INCIDENT)
    }

    fn note_refutation(&mut self, counts_by_default: bool, now: Instant) {
        let running = self.incidents.back_mut().filter(|last| now < last.first_at + ONE_INCIDENT);
        if let Some(incident) = running {
            incident.last_at = now;
            incident.counts_by_default |= counts_by_default;
            return;
        }

        if self.incidents.len() == MAX_COUNTED {
            self.incidents.pop_front();
        }
        let incident = Incident {
            first_at: now,
            last_at: now,
            counts_by_default,
            side: None,
            reunion_members: 0,
        };
        self.incidents.push_back(incident);
    }

    /// Sets, extends or clears the mark. Returns whether this node's steadiness has changed.
    fn update_mark(&mut self, now: Instant) -> bool {
        let was_steady = self.is_steady();
        if !was_steady || self.counted(now).count() >= REFUTATIONS {
            let until = self.counted(now).last().map(|incident| incident.last_at + MARK_TIME);
            self.marked_until = self.marked_until.max(until).filter(|until| now < *until);
        }
        was_steady != self.is_steady()
    }
}

impl Membership {
    /// Counts the refutation of a suspicion or a death. Returns whether this node's steadiness has
    /// changed.
    pub(super) fn count_refutation(&mut self, counts_by_default: bool, now: Instant) -> bool {
        self.local.steadiness.note_refutation(counts_by_default, now);
        self.assign_side(now);
        self.local.steadiness.update_mark(now)
    }

    /// Returns whether a refutation now indicates a problem of this node, unless a partition
    /// explains it.
    ///
    /// A small cluster has no isolation, so a member that is cut off suspects all others. Only that
    /// member is degraded.
    pub(super) fn counts_refutations(&self) -> bool {
        let has_score = self.config.lifeguard.health_aware_probe;
        self.members.live() > SMALL_CLUSTER || !has_score || self.prober.health_score() > 0
    }

    /// Adds a member to the reunion, if its announcement ends a lasting suspicion or a death of the
    /// same process.
    ///
    /// Call it before the member's record changes.
    pub(crate) fn note_return(&mut self, node: &Node, now: Instant) {
        let Some(since) = self.missing_since(node) else { return };
        // The suspicions that the other side spreads at a reunion are refuted at once.
        if now < since + self.config.probe_interval {
            return;
        }

        let is_same_partition = |reunion: &Reunion| since < reunion.first_return;
        if !self.local.steadiness.reunion.as_ref().is_some_and(is_same_partition) {
            self.assign_side(now);
            self.local.steadiness.reunion = None;
            if !self.local.steadiness.has_just_refuted(since, now) {
                self.ask_about_own_death(node, now);
            }
        }

        let first =
            Reunion { missing_since: since, first_return: now, last_return: now, members: 0 };
        let reunion = self.local.steadiness.reunion.get_or_insert(first);
        reunion.missing_since = reunion.missing_since.min(since);
        reunion.last_return = now;
        reunion.members += 1;
    }

    /// Returns whether a reunion is in progress and had already begun at `time`.
    pub(crate) fn is_in_current_reunion(&self, time: Instant, now: Instant) -> bool {
        // Without packets, refutations only spread with the syncs that follow probes.
        let probes = if self.receives_no_packets(now) { REUNION_PROBES_WITHOUT_PACKETS } else { 0 };
        let longest_gap = ONE_INCIDENT.max(self.config.probe_interval * probes);
        let reunion = self.local.steadiness.reunion.as_ref();
        reunion.is_some_and(|it| it.first_return <= time && now < it.last_return + longest_gap)
    }

    /// Returns since when this process is suspect or dead.
    fn missing_since(&self, node: &Node) -> Option<Instant> {
        let (known, state, since, death) = match self.members.get(node.id.as_str()) {
            Some(record) => (&record.node, record.state(), record.since, &record.death),
            None => {
                let reaped = self.members.tombstones().get(node.id.as_str())?;
                (&reaped.node, reaped.state, reaped.since, &reaped.death)
            }
        };
        // In a mixed cluster, either record may have lost its run id.
        let is_same_process = known.addr == node.addr && !is_other_run(known, node.run_id());
        if !is_same_process || !matches!(state, NodeState::Suspect | NodeState::Dead) {
            return None;
        }
        let suspicion = death.as_ref().and_then(|death| death.suspicion.as_ref());
        Some(suspicion.map_or(since, |suspicion| suspicion.began))
    }

    /// Stores this node's side in the incidents of the partition. The side can change while further
    /// members return.
    fn assign_side(&mut self, now: Instant) {
        let Some(reunion) = &self.local.steadiness.reunion else { return };
        let interval = self.config.probe_interval;
        let is_missing = |record: &&Record| {
            record.state() == NodeState::Suspect && record.since + interval <= now
        };
        let missing = self.members.iter().filter(is_missing).count();
        let side = if self.has_suspected_alone_since(reunion.missing_since) {
            // The members that this node had not suspected yet were not on its side either.
            Some(Side::Minority)
        } else {
            // Isolation counts from the last ack packet, so there's none where UDP is blocked.
            let has_packets = !self.receives_no_packets(now);
            let isolation =
                if has_packets { self.config.isolation_timeout } else { Duration::ZERO };
            reunion.side(self.members.live() - missing, missing, isolation)
        };

        // A node that was cut off alone receives the suspicions of others together with its own.
        // They explain nothing.
        let began = reunion.missing_since + interval;
        for incident in &mut self.local.steadiness.incidents {
            // A few members may return long after the others. They show less than the larger
            // reunion did.
            if began <= incident.last_at && incident.reunion_members <= reunion.members {
                incident.side = side;
                incident.reunion_members = reunion.members;
            }
        }
    }

    /// Applies a reunion, and clears the mark when its time is over.
    pub(crate) fn check_steady(&mut self, now: Instant) {
        self.assign_side(now);
        if !self.is_in_current_reunion(now, now) {
            self.local.steadiness.reunion = None;
        }
        if self.local.steadiness.update_mark(now) {
            self.announce_extensions(now);
        }
    }

    /// Returns the reason if this node is not steady.
    pub(crate) fn steady_finding(&self, now: Instant) -> Option<Finding> {
        let steadiness = &self.local.steadiness;
        let times = steadiness.counted(now).count();
        (!steadiness.is_steady()).then_some(Finding::OftenSuspected { times, within: PERIOD })
    }
}
