//! Closes *gaps*: broadcasts that this node lacks, and that a peer's log can't supply.
//!
//! The peer's application state covers them, since they have expired, or are older than our join or
//! the peer's. Before we fetch it, we ask a second member, whose log may reach further. The first
//! time, that's the seed, which alone can tell what its state had.

use std::time::Instant;

use super::log::Gap;
use crate::membership::io::exchange::Purpose;
use crate::membership::table::members::Record;
use crate::membership::{Membership, Shown, StreamRequestKind, StreamResponse};
use crate::node::Peer;
use crate::wire::catch_up::{Head, PulledRun, RunKey};

/// After this many failures in a row, we leave a gap to the periodic exchanges. The peer's state
/// may be too large to ever arrive.
const MAX_FETCH_FAILURES: u32 = 3;

/// The fetch of an application state. Only one runs at a time.
#[derive(Debug, Default)]
pub(super) enum Fetch {
    #[default]
    Idle,
    /// We have asked a second member, and fetch a state if the next response has a gap too.
    AskedOther,
    /// The state will stand for the gaps with these ends.
    Running(Vec<Head>),
}

#[derive(Debug, Default)]
pub(super) struct Gaps {
    fetch: Fetch,
    failures: u32,
}

impl Gaps {
    pub(super) fn is_fetching(&self) -> bool {
        matches!(self.fetch, Fetch::Running(_))
    }

    /// Notes that a response had news and no gap, so that the next gap is a new one.
    pub(super) fn note_none(&mut self) {
        if !self.is_fetching() {
            self.fetch = Fetch::Idle;
        }
    }
}

impl Membership {
    /// Advances a run as far as a response allows. Returns the end of a gap that needs a state.
    pub(super) fn advance_run(
        &mut self,
        peer: &Peer,
        run: RunKey,
        part: &PulledRun<'_>,
        now: Instant,
    ) -> Option<Head> {
        let gap = part.gap.as_ref().filter(|gap| gap.last > self.user.log.through(run));
        if let Some(gap) = gap.filter(|gap| !self.user.horizon.covers(peer, gap.age, now)) {
            return Some(Head { run, through: gap.last });
        }
        let gap = gap.map(|gap| Gap { last: gap.last, since: super::ago(gap.age, now) });
        self.user.log.adopt(Head { run, through: part.through }, gap);
        None
    }

    /// Fetches a peer's state, or first asks a second member whether we need it.
    pub(super) fn close_gaps(&mut self, peer: &Peer, gaps: Vec<Head>, now: Instant) {
        if matches!(self.user.gaps.fetch, Fetch::Idle)
            && let Some(other) = self.second_member(peer, now)
        {
            self.user.gaps.fetch = Fetch::AskedOther;
            return self.want_broadcasts(other, gaps, true);
        }

        debug!(self, peer = %Shown(peer), not_in_logs = ?self.user.behind(&gaps), "fetching state");
        self.user.gaps.fetch = Fetch::Running(gaps);
        self.user.pulls.stalls_at = Some(now + self.config.probe_timeout);
        self.stats.broadcast_state_fetches += 1;
        self.start_exchange(peer.clone(), StreamRequestKind::FetchUserState, Purpose::Cover);
    }

    fn second_member(&mut self, first: &Peer, now: Instant) -> Option<Peer> {
        let seed = self.user.horizon.take_seed();
        let is_other = |it: &Record| it.catches_up() && first.name.as_ref() != Some(&it.id);
        let is_seed = |it: &Record| is_other(it) && seed.as_ref() == Some(&it.id);
        let seed = self.select(now).any_alive(1, is_seed).pop();
        let position = seed.or_else(|| self.select(now).any_alive(1, is_other).pop())?;
        Some(self.peer_at(position))
    }

    pub(crate) fn fetch_answered(&mut self, response: StreamResponse, now: Instant) {
        let Fetch::Running(gaps) = std::mem::take(&mut self.user.gaps.fetch) else { return };
        if let StreamResponse::Failed(error) = response {
            self.user_state_failed(error);
            self.user.gaps.failures += 1;
            if self.user.gaps.failures < MAX_FETCH_FAILURES {
                return self.continue_catch_up(now);
            }
        }

        self.user.gaps.failures = 0;
        for &end in &gaps {
            self.user.log.adopt(end, Some(Gap { last: end.through, since: now }));
        }
        self.announce_heads(&gaps, now);
        // The pulls that found the same gap meanwhile were no failures.
        self.user.pulls.end_backoff();
        self.continue_catch_up(now);
    }
}
