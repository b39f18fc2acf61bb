//! Pulls: this node lists its versions on a stream, and a member answers with the later changes.
//!
//! Let `w` be the time that gossip may take: 300 ms with the defaults for a LAN. A notice causes a pull at once, and a
//! different digest after `w`. After a burst, pulls start `w`/3 apart. While they bring nothing, this time doubles.
//!
//! One pull runs at a time, so that large maps are not loaded twice. A pull that takes longer than `w` may be behind a
//! partition, so another one can start beside it.

use std::time::{Duration, Instant};

use super::hints::{Comparison, Hint, Hints, Wanted};
use super::store::Digest;
use super::{Effect, MAX_RETIRED, shares_state};
use crate::error::ExchangeError;
use crate::membership::io::exchange::Purpose;
use crate::membership::rate::{Budget, Doubling};
use crate::membership::scale::gossip_time;
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::{Event, Membership, OperationId, StreamRequestKind, StreamResponse};
use crate::node::{NodeId, Peer};
use crate::wire::member_state::{self, Compare, Head, Pull, ShortDigest};

/// The maximum number of running pulls.
const MAX_RUNNING: usize = 4;
/// The number of pulls that may follow each other at once, after a quiet time.
const BURST: u32 = 8;
/// The number of pulls in a row without effect before the backoff starts. A few are normal while changes spread.
const FREE_ATTEMPTS: u32 = 3;
const BACKOFF: Doubling = Doubling(6);
/// How long a hint waits for the records of its members, in multiples of `w`.
const HINT_GOSSIP_TIMES: u32 = 4;
/// After a join, this many comparisons start without a delay. Afterwards the node counts as up to date even if digests
/// differ, since members may write all the time.
const FIRST_COMPARISONS: u32 = 3;

#[derive(Debug)]
struct Running {
    id: OperationId,
    source: NodeId,
    began: Instant,
    comparison: Option<Comparison>,
}

/// The running pulls, and the reasons for further ones.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    hints: Hints,
    running: Vec<Running>,
    timer: Option<TimerKey>,
    budget: Budget,
    /// No pull starts before this time, because the last ones had no effect.
    backoff_until: Option<Instant>,
    /// The number of pulls in a row without effect.
    ineffective: u32,
    /// Whether the last answer exceeded a limit of this node. An equal digest then does not end the backoff.
    is_full: bool,
    /// The number of finished comparisons since the last join, up to [`FIRST_COMPARISONS`].
    comparisons: u32,
}

impl Pulls {
    pub(super) fn note_digest(&mut self, own: Digest) {
        self.hints.note_digest(own);
    }

    /// Returns the earliest start of the next pull, or `None` if a running one must end first.
    fn next_start(&self, gossip_time: Duration, now: Instant) -> Option<Instant> {
        let paid = Some(self.budget.available_at(gossip_time / 3 * BURST, now));
        let beside = self.running.last().map(|running| running.began + gossip_time);
        let start = paid.max(beside).max(self.backoff_until);
        (self.running.len() < MAX_RUNNING).then(|| start.unwrap_or(now))
    }

    fn end_backoff(&mut self) {
        self.ineffective = 0;
        self.backoff_until = None;
    }

    /// Counts a pull that has ended with these effects.
    fn count(&mut self, effects: &[Effect], gossip_time: Duration, now: Instant) {
        self.is_full = effects.contains(&Effect::Rejected);
        if effects.contains(&Effect::Applied) && !self.is_full {
            return self.end_backoff();
        }
        self.ineffective = self.ineffective.saturating_add(1);
        let doublings = self.ineffective.checked_sub(FREE_ATTEMPTS);
        self.backoff_until =
            doublings.map(|doublings| now + BACKOFF.delay(gossip_time / 3, doublings));
    }
}

impl Membership {
    /// Returns whether this node has recently joined, and still loads the maps of the members.
    pub(crate) fn is_loading_maps(&self) -> bool {
        let pulls = &self.maps.pulls;
        let running = pulls.running.iter().map(|running| running.comparison);
        let mut comparisons =
            running.chain(pulls.hints.iter().map(|hint| hint.comparison)).flatten();
        pulls.comparisons < FIRST_COMPARISONS
            && comparisons.any(|comparison| !comparison.is_reached(self.maps.store.digest()))
    }

    /// Records a join, after which this node may lack all maps.
    pub(crate) fn begin_loading_maps(&mut self) {
        self.maps.pulls.comparisons = 0;
    }

    /// Plans a pull of the versions that a member has.
    pub(super) fn want_maps(&mut self, source: &NodeId, heads: &[Head<'_>], now: Instant) {
        if !heads.is_empty() {
            let hint = self.maps.pulls.hints.of(source, now, now);
            heads.iter().for_each(|head| hint.want(*head));
            self.arm_pull(now);
        }
    }

    /// Returns whether a member's digest differs from this node's. If so, plans a pull of all changes.
    pub(super) fn compare_maps(
        &mut self,
        source: &NodeId,
        digest: ShortDigest,
        compare: Compare,
        now: Instant,
    ) -> bool {
        if self.maps.store.digest().matches(digest) {
            if !self.maps.pulls.is_full {
                self.maps.pulls.end_backoff();
            }
            return false;
        }
        let due = match compare == Compare::Now || self.maps.pulls.comparisons < FIRST_COMPARISONS {
            true => now,
            false => now + gossip_time(&self.config, self.members.len()),
        };
        self.maps.pulls.hints.of(source, due, now).comparison = Some(Comparison::Digest(digest));
        self.arm_pull(due);
        true
    }

    /// Plans a pull of all changes from a member whose digest cannot arrive.
    pub(crate) fn compare_maps_blindly(&mut self, source: &NodeId, now: Instant) {
        if self.replicates_maps() && self.members.get(source).is_some_and(shares_state) {
            self.maps.pulls.hints.of(source, now, now).comparison = Some(Comparison::Rest);
            self.arm_pull(now);
        }
    }

    fn arm_pull(&mut self, at: Instant) {
        self.timers.advance(&mut self.maps.pulls.timer, at, Timer::MapsPull);
    }

    /// Returns whether the member table allows a pull for this hint. Pushes can overtake the records of their members.
    fn is_usable(&self, hint: &Hint) -> bool {
        let is_known = |it: &Wanted| self.running_member(&it.member, it.run).is_some();
        self.members.get(&hint.source).is_some_and(|record| record.state().is_live())
            && !self.is_self(&hint.source)
            && (hint.comparison.is_some() || hint.wanted.iter().any(is_known))
    }

    /// Starts a pull if one is due, and schedules the next check.
    pub(crate) fn pull_maps(&mut self, now: Instant) {
        self.timers.clear(&mut self.maps.pulls.timer);
        let gossip_time = gossip_time(&self.config, self.members.len());
        let mut hints = std::mem::take(&mut self.maps.pulls.hints);
        hints.prune(&self.maps.store, |hint| {
            let is_old = hint.noted_at + gossip_time * HINT_GOSSIP_TIMES <= now;
            !self.replicates_maps() || is_old && !self.is_usable(hint)
        });
        if self.maps.pulls.next_start(gossip_time, now).is_some_and(|at| at <= now) {
            let is_running = |source| self.maps.pulls.running.iter().any(|it| it.source == source);
            let ready = hints.iter().position(|hint| {
                hint.due <= now && !is_running(hint.source.clone()) && self.is_usable(hint)
            });
            if let Some(hint) = ready.and_then(|index| hints.take(index)) {
                // If several members have changes, this one may have those of the others too.
                let wants_all =
                    hint.comparison.is_some() || hints.iter().any(|other| !hint.covers(other));
                self.start_pull(hint, wants_all, now);
            }
        }
        let due = hints.iter().map(|hint| hint.due).min();
        self.maps.pulls.hints = hints;
        if let (Some(due), Some(start)) = (due, self.maps.pulls.next_start(gossip_time, now)) {
            // A hint that is due but not ready is checked again soon.
            let soon = now + (gossip_time / 10).max(Duration::from_millis(1));
            self.arm_pull(Some(due.max(start)).filter(|at| *at > now).unwrap_or(soon));
        }
    }

    /// Returns whether the member of a map is not live, or its record names another run.
    fn is_unwanted(&self, head: Head<'_>) -> bool {
        let record = self.members.get(head.member).filter(|record| record.state().is_live());
        record.is_none_or(|record| {
            !record.node.extensions.is_empty() && record.node.run_id() != Some(head.run)
        })
    }

    fn start_pull(&mut self, hint: Hint, wants_all: bool, now: Instant) {
        let Some(position) = self.members.position(&hint.source) else { return };
        let pull = Pull { wants_all, delivers: false, server: &hint.source };
        let store = &self.maps.store;
        let body = match wants_all {
            // The version of a retired copy is listed only to keep the map out of the answer.
            true => pull.encode(store.heads(now).filter(|head| {
                let is_live = store.get(head.member).is_some_and(|copy| copy.run == head.run);
                is_live || self.is_unwanted(*head)
            })),
            false => pull.encode(hint.wanted.iter().filter_map(|wanted| {
                self.running_member(&wanted.member, wanted.run)?;
                let version = self.member_state(&wanted.member).version();
                Some(Head { member: &wanted.member, run: wanted.run, version })
            })),
        };
        let kind = StreamRequestKind::MemberState { body: body.into() };
        let id = self.start_exchange(self.peer_at(position), kind, Purpose::MemberState);
        self.stats.member_state_pulls += 1;
        self.maps.pulls.budget.spend(gossip_time(&self.config, self.members.len()) / 3, now);
        self.maps.pulls.running.push(Running {
            id,
            source: hint.source,
            began: now,
            comparison: hint.comparison,
        });
    }

    /// Processes the result of a pull.
    pub(crate) fn pull_answered(
        &mut self,
        id: OperationId,
        peer: Peer,
        response: StreamResponse,
        now: Instant,
    ) {
        let running = &mut self.maps.pulls.running;
        let Some(index) = running.iter().position(|running| running.id == id) else { return };
        let Running { source, comparison, .. } = running.remove(index);
        let answer = match &response {
            StreamResponse::MemberState(body) => member_state::read_answer(body)
                .inspect_err(|error| self.count_drop(error.reason()))
                .ok(),
            _ => None,
        };
        let effects = self.apply_answer(peer, answer.map_or(&[], |(_, deltas)| deltas), now);
        let pulls = &mut self.maps.pulls;
        pulls.count(&effects, gossip_time(&self.config, self.members.len()), now);
        let is_open = |it: &Comparison| !it.is_reached(self.maps.store.digest());
        let next = match answer {
            Some((true, _)) if effects.contains(&Effect::Applied) => {
                // The parts of one large answer count as one pull.
                pulls.budget = Budget::default();
                Some(Comparison::Rest)
            }
            Some((true, _)) if !pulls.is_full && pulls.ineffective <= FREE_ATTEMPTS + BACKOFF.0 => {
                Some(Comparison::Rest)
            }
            // After the first comparison, the digest in a later ping replaces a failed pull.
            None if pulls.comparisons == 0 => comparison.filter(is_open),
            _ => None,
        };
        if next.is_some() {
            pulls.hints.of(&source, now, now).comparison = next;
        } else if comparison.is_some() {
            pulls.comparisons = FIRST_COMPARISONS.min(pulls.comparisons + 1);
        }
        self.stats.member_state_pulls_failed += u64::from(answer.is_none());
        if let StreamResponse::Failed(error) = response {
            if matches!(error, ExchangeError::Timeout { .. } | ExchangeError::Io { .. }) {
                self.request_delivery(&source);
            }
            self.io.push_event(Event::ExchangeFailed(error));
        }
        self.pull_maps(now);
    }

    /// Applies the deltas of an answer. Returns their effects.
    ///
    /// The peer has a map only if it has the member's run id. If this node's record lacks that, a push/pull brings it.
    fn apply_answer(&mut self, peer: Peer, deltas: &[u8], now: Instant) -> Vec<Effect> {
        let mut effects = Vec::new();
        let mut missing = Vec::new();
        self.apply_deltas(deltas, now, |head, effect| {
            effects.push(effect);
            missing.extend((effect == Effect::Missing).then_some(head));
        });
        let mut is_incomplete = false;
        for head in missing {
            if self.is_unwanted(head) {
                self.show_other_run(head.member, now);
                self.maps.store.skip(head, MAX_RETIRED + self.members.len(), now);
            } else {
                is_incomplete |= self.running_member(head.member, head.run).is_none();
            }
        }
        if is_incomplete && self.replicates_maps() && !self.io.is_exchanging(Purpose::Periodic) {
            self.learn_dialect(peer.name.as_deref().unwrap_or_default(), &peer, true);
            self.start_exchange(
                peer,
                StreamRequestKind::PushPull { join: false },
                Purpose::Periodic,
            );
        }
        effects
    }
}
