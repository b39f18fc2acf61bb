//! Tracks missing maps, which keep a joiner from settling and eventually make a node unhealthy.
//!
//! A joiner only waits for the versions found by its first comparisons, so it settles even if
//! members write continuously.

use std::time::{Duration, Instant};

use super::wants::{Size, Want};
use crate::membership::Membership;
use crate::node::{NodeId, NodeState};
use crate::observe::Finding;
use crate::run_id::RunId;
use crate::wire::member_state::{Compare, Head};

/// How many comparisons a joiner waits for, excluding the one with its seed. They start
/// immediately.
const FIRST_COMPARISONS: u32 = 3;
/// After this time without progress, a node settles without the missing maps, and reports them. The
/// time is half of a minute, because a node may find a difference only with a later ping.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// After this number of gossip times, a node shows other members which versions it lacks.
const SHOWN_AFTER: u32 = 10;

/// The progress of the loading after the last join.
#[derive(Debug, Default)]
pub(super) struct Loading {
    /// The seed, until this node has compared its maps with it. Other members may be joiners that
    /// lack the same maps.
    pub(super) seed: Option<NodeId>,
    /// The number of finished comparisons.
    pub(super) comparisons: u32,
    /// The time of the join or of the first difference, or when awaited changes last arrived.
    pub(super) progress_at: Option<Instant>,
}

impl Loading {
    /// Returns whether a joiner waits for a comparison with this member.
    pub(super) fn awaits(&self, member: &NodeId) -> bool {
        self.comparisons < FIRST_COMPARISONS || self.seed.as_ref() == Some(member)
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.progress_at.is_some_and(|at| at + MAX_WAIT <= now)
    }
}

impl Membership {
    /// Records a join, after which this node may lack all maps.
    pub(crate) fn begin_loading_maps(&mut self, seed: Option<NodeId>) {
        self.member_states.loading =
            Loading { seed, comparisons: 0, progress_at: Some(self.clock) };
    }

    /// Returns whether this node has recently joined, and still loads the maps of the members.
    pub(crate) fn is_loading_maps(&self, now: Instant) -> bool {
        let loading = &self.member_states.loading;
        let is_comparing = self.member_states.pulls.comparisons().any(|(member, comparison)| {
            loading.awaits(member) && !comparison.is_reached(self.member_states.store.digest())
        });
        let is_awaited = |want: &Want| want.awaited > 0 && want.size != Size::Rejected;
        !loading.has_expired(now)
            && (is_comparing || self.missing_maps().any(|(_, want)| is_awaited(want)))
    }

    /// Returns the wants for the maps of live members.
    fn missing_maps(&self) -> impl Iterator<Item = (&(NodeId, RunId), &Want)> {
        self.member_states.pulls.wants.iter().filter(|((member, run), want)| {
            self.replicates_maps()
                && self.running_member(member, *run).is_some()
                && want.version > self.member_states.store.last_version(member, *run)
        })
    }

    /// Sends a random member notices of the versions that do not arrive.
    ///
    /// Without these notices, most nodes behind a firewall wouldn't report the map: nodes that lack
    /// the same map have equal digests, and gossip only forwards what has arrived.
    pub(super) fn show_missing_maps(&mut self) {
        if self.member_states.pulls.wants.is_empty() {
            return;
        }

        let wait = self.maps_gossip_time() * SHOWN_AFTER;
        let mut notices = Vec::new();
        for ((member, run), want) in self.missing_maps() {
            if want.size == Size::Unknown && want.lacked_since + wait <= self.clock {
                let notice = Head { member, run: *run, version: want.version }.notice();
                if notices.len() + notice.len() > self.max_push_bytes() {
                    break;
                }
                notices.extend(notice);
            }
        }

        if notices.is_empty() {
            return;
        }
        if let Some(member) = self.any_sharing_member() {
            self.send_push(&member, Compare::No, &notices);
        }
    }

    /// Returns the findings about maps that exceed the limit, and about maps that do not arrive.
    pub(crate) fn map_findings(&self, now: Instant) -> impl Iterator<Item = Finding> {
        let (rejected, mut late): (Vec<_>, Vec<_>) =
            self.missing_maps().partition(|(_, want)| want.size == Size::Rejected);
        late.retain(|((member, _), want)| {
            // A joiner's map may wait behind others. The map of a suspect may be lost with its
            // owner.
            let since =
                if want.awaited > 0 { self.member_states.loading.progress_at } else { None };
            since.unwrap_or(want.lacked_since) + MAX_WAIT <= now
                && self.members.get(member).is_some_and(|it| it.state() == NodeState::Alive)
        });

        let full = rejected.first().map(|((node, _), _)| Finding::MemberStateFull {
            node: NodeId::clone(node),
            count: rejected.len(),
        });
        let missing = late.first().map(|((node, _), want)| Finding::MemberStateMissing {
            node: NodeId::clone(node),
            count: late.len(),
            lasted: now.saturating_duration_since(want.lacked_since),
        });
        full.into_iter().chain(missing)
    }
}
