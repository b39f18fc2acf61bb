//! Closes *gaps*: broadcasts that this node lacks, and that a peer's log can't supply.
//!
//! We first ask one other member. That's the origin if it may still have them, since it keeps its
//! own broadcasts longest. For those from before our join it's the seed, which alone can tell what
//! its state had. Otherwise it's any member, whose log may reach further.
//!
//! If that member leaves or dies before it responds, we start over, because others may still have
//! them. If it lacks them too, or is silent for `stream_timeout`, we fetch an application state
//! instead. If they were sent after our join, we then tell the application.

use std::mem::{replace, take};
use std::time::{Duration, Instant};

use super::heads::is_running;
use super::log::{Gap, MAX_AGE, ago};
use super::pulls::Want;
use crate::membership::io::exchange::Purpose;
use crate::membership::table::members::Record;
use crate::membership::timer::Timer;
use crate::membership::{Event, Membership, Shown, StreamRequestKind, StreamResponse};
use crate::node::Peer;
use crate::wire::catch_up::Head;

/// How long we collect losses before we report them in one event.
const REPORT_DELAY: Duration = Duration::from_millis(500);
/// After this many failures in a row, we leave a gap to the periodic exchanges. The peer's state
/// may be too large to ever arrive.
const MAX_FETCH_FAILURES: u32 = 3;

/// The gaps that `peer`'s application state can close.
#[derive(Debug)]
pub(super) struct Gaps {
    pub(super) peer: Peer,
    pub(super) ends: Vec<Head>,
    /// Whether any has a broadcast from after our join.
    is_owed: bool,
}

/// The fetch of an application state. Only one runs at a time.
#[derive(Debug, Default)]
pub(super) struct Fetch {
    pub(super) running: Option<Gaps>,
    failures: u32,
}

impl Membership {
    /// Takes the next step for the gaps in the response to `want`, each with its end and its age.
    pub(super) fn close_gaps(&mut self, want: &Want, gaps: &[(Head, Duration)], now: Instant) {
        let peer = &want.peer;
        let known = [peer.name.clone(), Some(self.local.id().clone())];
        let is_third = |it: &Record| it.catches_up() && !known.contains(&Some(it.id.clone()));
        let mut rest = Gaps { peer: peer.clone(), ends: Vec::new(), is_owed: false };
        for &(end, age) in gaps {
            let run = self.user.log.runs.get(&end.run).filter(|run| is_running(&self.members, run));
            // A peer only tells since when it has had a gap, which may be a little after our join
            // for broadcasts from before it. Allow for that if the origin can't give its own age.
            let doubt = Some(self.config.stream_timeout).filter(|_| run.is_none() && age < MAX_AGE);
            let is_owed = age + doubt.unwrap_or_default() < self.user.horizon.age(now);
            let origin = run.and_then(|run| self.members.get(&run.origin));
            if let Some(origin) = origin.filter(|it| is_third(it) && is_owed && age < MAX_AGE) {
                let gaps = Gaps { peer: peer.clone(), ends: vec![end], is_owed };
                self.ask_about(Peer::of(&origin.node), gaps);
            } else {
                rest.ends.push(end);
                rest.is_owed |= is_owed;
            }
        }
        if rest.ends.is_empty() || self.user.is_fetching() {
            return;
        }

        let seed = self.user.horizon.seed.clone().filter(|_| !rest.is_owed);
        // If `peer` is already the other member, ask nobody else.
        let is_other = |it: &Record| want.gaps.is_none() && is_third(it);
        let is_seed = |it: &Record| is_other(it) && seed.as_ref() == Some(&it.id);
        let seed = self.select(now).any_alive(1, is_seed).pop();
        match seed.or_else(|| self.select(now).any_alive(1, is_other).pop()) {
            Some(at) => self.ask_about(self.peer_at(at), rest),
            None => self.fetch_state(rest, now),
        }
    }

    /// Does nothing while another fetch runs, because further pulls bring up these gaps again.
    pub(super) fn fetch_state(&mut self, mut gaps: Gaps, now: Instant) {
        gaps.ends.retain(|end| self.user.lacks(end));
        if !self.user.is_fetching() && !gaps.ends.is_empty() {
            let (peer, ends) = (gaps.peer.clone(), &gaps.ends);
            debug!(self, peer = %Shown(&peer), gaps = ?self.user.behind(ends), "fetching state");
            self.user.fetch.running = Some(gaps);
            self.user.pulls.stalls_at = Some(now + self.config.probe_timeout);
            self.stats.broadcast_state_fetches += 1;
            self.start_exchange(peer, StreamRequestKind::FetchUserState, Purpose::Cover);
        }
    }

    pub(crate) fn fetch_answered(&mut self, response: StreamResponse, now: Instant) {
        let Fetch { running: Some(gaps), failures } = take(&mut self.user.fetch) else { return };
        if let StreamResponse::Failed(error) = response {
            self.user_state_failed(error);
            if failures + 1 < MAX_FETCH_FAILURES {
                self.user.fetch.failures = failures + 1;
                return self.continue_catch_up(now);
            }
        }

        if gaps.is_owed && gaps.ends.iter().any(|end| self.user.lacks(end)) {
            self.note_missed("no log has them", now);
        }
        let joined_at = ago(self.user.horizon.age(now), now);
        for &end in &gaps.ends {
            // A gap from before our join keeps its age, or other joiners would report it as missed.
            let run = self.user.log.runs.get(&end.run).filter(|_| !gaps.is_owed);
            let since = run.map_or(now, |run| run.news_at.min(joined_at));
            self.user.log.adopt(end, Some(Gap { last: end.through, since }));
        }
        self.announce_heads(&gaps.ends, now);
        // The pulls that found the same gap meanwhile were no failures.
        (self.user.pulls.failures, self.user.pulls.retry_at) = (0, None);
        self.continue_catch_up(now);
    }

    /// Reports whether the application's queue has dropped any of the messages that
    /// [`poll_event`](Self::poll_event) returned since the last call.
    #[doc(hidden)]
    pub fn note_deliveries(&mut self, has_dropped: bool, now: Instant) {
        if replace(&mut self.user.has_delivered, false) && has_dropped {
            self.note_missed("the inbox is full", now);
        }
    }

    pub(super) fn note_missed(&mut self, reason: &str, now: Instant) {
        if !replace(&mut self.user.has_missed, true) {
            debug!(self, reason, "missed broadcasts");
            self.timers.arm(now + REPORT_DELAY, Timer::BroadcastsMissed);
        }
    }

    pub(crate) fn report_missed(&mut self) {
        self.user.has_missed = false;
        self.stats.broadcast_losses += 1;
        self.io.push_event(Event::BroadcastsMissed);
    }

    /// Reports that the host was suspended for this long, while the clock stood still. Otherwise,
    /// this node would hand out old broadcasts as new, and mistake missed ones for older than its
    /// join.
    #[doc(hidden)]
    pub fn note_suspension(&mut self, length: Duration) {
        self.user.log.age(length);
        self.user.horizon.joined_at = self.user.horizon.joined_at.map(|at| ago(length, at));
    }
}
