//! Pulls the broadcasts that this node has missed, and those that are too large for a packet.
//!
//! A node that is behind a peer's [heads](super::heads) pulls the rest from that peer's
//! [log](super::log), and then announces its new heads. Only news is announced, so this ends by
//! itself. Pulled broadcasts aren't forwarded, since they would look new, and so reach joiners.
//!
//! [`gaps`](super::gaps) deals with what the peer's log can't supply.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Instant;

use super::log::{MAX_AGE, run_key};
use super::{UserBroadcasts, ago};
use crate::membership::io::exchange::Purpose;
use crate::membership::rate::Doubling;
use crate::membership::timer::{Timer, TimerKey};
use crate::membership::{Membership, OperationId, Shown, StreamRequestKind, StreamResponse};
use crate::message::{Broadcast, BroadcastKind};
use crate::node::{NodeId, Peer};
use crate::wire::catch_up::{self, Head, Held, MAX_ITEMS, Pull, PulledRun, Range, RunKey, SAMPLE};

/// The size of a response, unless the application has less room or pulls have failed.
pub(super) const MAX_PULL_BYTES: usize = 1 << 20;
/// Limits the ranges above a gap that a pull lists for each run.
const MAX_RANGES: usize = 64;
pub(super) const MAX_WANTS: usize = 16;
/// How many pulls may run while the earlier ones are stalled.
const MAX_PULLS: usize = 4;
/// Starts at `gossip_interval`. The limit is low, so that a healed link is used within seconds.
const BACKOFF: Doubling = Doubling(3);

/// A peer that was ahead of us.
#[derive(Debug)]
struct Want {
    peer: Peer,
    heads: Vec<Head>,
    /// Whether it may be ahead in other runs too.
    is_sample: bool,
    since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// Newest first.
    wants: VecDeque<Want>,
    running: Vec<(OperationId, Want)>,
    /// When the last pull or state fetch counts as stalled, so that another pull may start.
    pub(super) stalls_at: Option<Instant>,
    /// Pulls in a row that brought nothing.
    failures: u32,
    retry_at: Option<Instant>,
    timer: Option<TimerKey>,
}

impl Pulls {
    /// Returns `false` while our pulls keep failing. If streams are blocked, other members' do too.
    pub(super) fn is_working(&self) -> bool {
        self.failures < 2
    }

    fn may_pull(&self) -> bool {
        !self.wants.is_empty() && self.running.len() < MAX_PULLS
    }

    pub(super) fn end_backoff(&mut self) {
        self.failures = 0;
        self.retry_at = None;
    }
}

impl UserBroadcasts {
    /// Returns until when the backoff, or an exchange that hasn't stalled, delays the next pull.
    fn next_pull_at(&self) -> Option<Instant> {
        let is_running = !self.pulls.running.is_empty() || self.gaps.is_fetching();
        self.pulls.retry_at.max(self.pulls.stalls_at.filter(|_| is_running))
    }

    /// Returns whether a head is beyond what we have.
    pub(super) fn lacks(&self, head: &Head) -> bool {
        head.through > self.log.through(head.run)
    }

    /// Returns the numbers between ours and each head, with their origin if we know it.
    pub(super) fn behind(&self, heads: &[Head]) -> Vec<(Option<&NodeId>, RangeInclusive<u64>)> {
        let origin = |head: &Head| self.log.runs.get(&head.run).map(|run| &run.origin);
        let first = |head: &Head| self.log.through(head.run).saturating_add(1);
        heads.iter().map(|head| (origin(head), first(head)..=head.through)).collect()
    }

    fn held(&self, run: RunKey) -> Held {
        let through = self.log.through(run);
        let mut ranges: Vec<Range> = Vec::new();
        for (sequence, _) in self.log.entries(run, through.saturating_add(1)..=u64::MAX) {
            match ranges.last_mut() {
                Some(range) if range.last + 1 == sequence => range.last = sequence,
                _ => ranges.push(Range { first: sequence, last: sequence }),
            }
        }
        ranges.truncate(MAX_RANGES);
        Held { head: Head { run, through }, ranges }
    }
}

impl Membership {
    /// Remembers that a peer is ahead of us.
    pub(super) fn want_broadcasts(&mut self, peer: Peer, heads: Vec<Head>, is_sample: bool) {
        if heads.is_empty() || !self.own_record().catches_up() {
            return;
        }
        let pulls = &mut self.user.pulls;
        // If we forget a peer's heads, ask for all runs instead.
        let is_sample = is_sample || pulls.wants.len() >= MAX_WANTS;
        pulls.wants.truncate(MAX_WANTS - 1);
        pulls.wants.push_front(Want { peer, heads, is_sample, since: self.clock });
    }

    /// Starts a pull if one is wanted, unless another is making progress.
    pub(crate) fn continue_catch_up(&mut self, now: Instant) {
        self.confirm_heads();
        self.timers.clear(&mut self.user.pulls.timer);
        if !self.user.pulls.may_pull() {
            return;
        }
        if let Some(due) = self.user.next_pull_at().filter(|due| now < *due) {
            self.user.pulls.timer = Some(self.timers.arm(due, Timer::CatchUp));
            return;
        }
        // A pulled broadcast that finds the application's queue full would be lost for good.
        // Without our name we stay silent, but after a leave we still pull, to relay large ones.
        let room = self.app.message_room();
        if room == 0 || self.has_lost_name() {
            return;
        }
        let Some(want) = self.next_want() else { return };

        // This peer probably also has what the others have mentioned.
        let pulls = &self.user.pulls;
        let wants = || pulls.wants.iter().chain([&want]);
        let wants_all = wants().any(|want| want.is_sample);
        let mut runs: BTreeSet<_> = wants().flat_map(|it| &it.heads).map(|it| it.run).collect();
        if wants_all {
            runs.extend(self.user.log.runs.keys());
        }
        let pull = Pull {
            client: self.local.id(),
            flags: if wants_all { SAMPLE } else { 0 },
            // Allow for the time until the request arrives.
            max_age: self.user.horizon.age(now) + self.config.probe_timeout,
            // A slow link may have made the earlier pulls time out.
            max_bytes: room.min(MAX_PULL_BYTES >> (2 * pulls.failures.min(3))) as u64,
            runs: runs.into_iter().take(MAX_ITEMS).map(|run| self.user.held(run)).collect(),
        };

        let peer = Shown(&want.peer);
        debug!(self, %peer, behind = ?self.user.behind(&want.heads), "pulling broadcasts");
        let kind = StreamRequestKind::CatchUp { body: catch_up::encode(&pull).into() };
        let id = self.start_exchange(want.peer.clone(), kind, Purpose::CatchUp);
        self.stats.broadcast_pulls += 1;
        self.user.pulls.stalls_at = Some(now + self.config.probe_timeout);
        self.user.pulls.running.push((id, want));
        // Arm the timer for the other wants, in case this pull stalls.
        self.continue_catch_up(now);
    }

    pub(super) fn check_catch_up_invariants(&self, now: Instant) {
        let UserBroadcasts { pulls, gaps, .. } = &self.user;
        assert!(pulls.wants.len() <= MAX_WANTS && pulls.running.len() <= MAX_PULLS);
        assert_eq!(pulls.running.len(), self.io.count_exchanges(Purpose::CatchUp));
        assert_eq!(usize::from(gaps.is_fetching()), self.io.count_exchanges(Purpose::Cover));

        let is_delayed = self.user.next_pull_at().is_some_and(|due| now < due);
        self.timers.assert_armed(pulls.timer, pulls.may_pull() && is_delayed);
    }

    /// Takes the newest want that is still open.
    fn next_want(&mut self) -> Option<Want> {
        let mut want = self.user.pulls.wants.pop_front()?;
        want.heads.retain(|head| self.user.lacks(head));
        if want.heads.is_empty() { self.next_want() } else { Some(want) }
    }

    pub(crate) fn catch_up_answered(
        &mut self,
        id: OperationId,
        response: StreamResponse,
        now: Instant,
    ) {
        let running = &mut self.user.pulls.running;
        let Some(at) = running.iter().position(|(pull, _)| *pull == id) else { return };
        let (_, mut want) = running.swap_remove(at);

        let pulled = match &response {
            StreamResponse::CatchUp(body) => {
                catch_up::decode(body).map_err(|it| self.count_drop(it.reason())).ok()
            }
            _ => None,
        };
        self.stats.broadcast_pulls_failed += u64::from(pulled.is_none());
        let has_progress = pulled.is_some_and(|pulled| self.take_pulled(&want.peer, pulled, now));

        // If we missed broadcasts in an outage, the others may have missed ours.
        if let Some(name) = want.peer.name.as_ref().filter(|_| has_progress && want.is_sample) {
            self.show_heads(name, now);
        }

        want.heads.retain(|head| self.user.lacks(head));
        let may_retry = self.is_live(&want.peer) && now < want.since + MAX_AGE;
        let pulls = &mut self.user.pulls;
        if has_progress || want.heads.is_empty() {
            pulls.end_backoff();
        } else {
            // After one failure, try the next peer at once.
            let delay = |doublings| BACKOFF.delay(self.config.gossip_interval, doublings);
            pulls.retry_at = pulls.failures.checked_sub(1).map(|it| now + delay(it));
            pulls.failures = pulls.failures.saturating_add(1);
            if may_retry && pulls.wants.len() < MAX_WANTS {
                pulls.wants.push_back(want);
            }
        }
        self.continue_catch_up(now);
    }

    /// Applies the response to a pull, and returns whether it had anything new.
    fn take_pulled(&mut self, peer: &Peer, pulled: Vec<PulledRun<'_>>, now: Instant) -> bool {
        let mut has_progress = false;
        let mut with_news = Vec::new();
        let mut heads = Vec::new();
        let mut gaps = Vec::new();
        for part in &pulled {
            let Ok(origin) = NodeId::new(part.origin) else { continue };
            let news_at = part.gap.as_ref().map_or(now, |gap| ago(gap.age, now));
            let Some(run) = self.user.log.open(&origin, part.epoch, news_at) else { continue };
            let before = self.user.log.through(run);
            self.take_entries(peer, &origin, part, now);
            gaps.extend(self.advance_run(peer, run, part, now));

            let has_advanced = self.user.log.through(run) > before;
            has_progress |= has_advanced;
            if has_advanced && !part.entries.is_empty() {
                with_news.push(self.user.log.head(run));
            }
            heads.push(Head { run, through: part.head });
        }

        self.announce_heads(&with_news, now);
        // Fetch one state at a time. Further pulls bring up the other gaps again.
        let needs_cover = !gaps.is_empty() && !self.user.gaps.is_fetching();
        // A response without news must not start another pull, or a faulty peer could keep us busy.
        heads.retain(|head| (has_progress || needs_cover) && self.user.lacks(head));
        self.want_broadcasts(peer.clone(), heads, false);
        if needs_cover {
            self.close_gaps(peer, gaps, now);
        } else if has_progress && gaps.is_empty() {
            self.user.gaps.note_none();
        }
        has_progress || needs_cover
    }

    fn take_entries(&mut self, peer: &Peer, origin: &NodeId, part: &PulledRun<'_>, now: Instant) {
        for entry in part.entries.iter().filter(|entry| entry.kind != BroadcastKind::Unlogged) {
            let broadcast = Broadcast {
                origin,
                epoch: part.epoch,
                sequence: entry.sequence,
                hops: 0,
                priority: 0,
                payload: entry.payload,
                kind: entry.kind,
            };
            let sent_at = ago(entry.age, now);
            if self.take_broadcast(peer.addr, origin, &broadcast, sent_at, now) {
                self.stats.broadcasts_pulled += 1;
                // It won't travel in packets from here, so show it to others at once.
                self.user.log.settle((run_key(origin, part.epoch), entry.sequence), now);
                // On average, each member serves one copy. Paying for it limits all senders
                // together.
                self.charge_rounds(entry.payload.len(), sent_at);
            }
        }
    }
}
