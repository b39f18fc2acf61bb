//! Pulls the broadcasts that this node has missed, and those that are too large for a packet.
//!
//! A node that is behind a peer's [heads](super::heads) pulls the rest from that peer's
//! [log](super::log), and then announces its new heads. Only news is announced, so this ends by
//! itself. Pulled broadcasts aren't forwarded, since they would look new, and so reach joiners.
//!
//! [`gaps`](super::gaps) deals with what the peer's log can't supply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::UserBroadcasts;
use super::gaps::Gaps;
use super::heads::is_running;
use super::log::{Gap, MAX_AGE, Run, ago, run_key};
use super::queue::MAX_BROADCAST_BYTES;
use super::serve::{OVERHEAD_BYTES, oldest_first};
use crate::field_error::BodyError;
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
pub(super) struct Want {
    pub(super) peer: Peer,
    heads: Vec<Head>,
    /// Whether it may be ahead in other runs too.
    is_sample: bool,
    /// When we began to want this, or when the peer last told us to wait.
    since: Instant,
    /// Set if we ask because another peer has these gaps.
    pub(super) gaps: Option<Gaps>,
}

#[derive(Debug)]
struct Running {
    want: Want,
    began: Instant,
    max_age: Duration,
    max_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// Newest first.
    wants: VecDeque<Want>,
    running: BTreeMap<OperationId, Running>,
    /// When the last pull or state fetch counts as stalled, so that another pull may start.
    pub(super) stalls_at: Option<Instant>,
    /// Pulls in a row that brought nothing.
    pub(super) failures: u32,
    /// Since when all our pulls have failed, while we kept wanting some.
    failing_since: Option<Instant>,
    pub(super) retry_at: Option<Instant>,
    /// How long the last response took.
    last_took: Duration,
    timer: Option<TimerKey>,
}

impl Pulls {
    fn may_pull(&self) -> bool {
        !self.wants.is_empty() && self.running.len() < MAX_PULLS
    }
}

impl UserBroadcasts {
    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.running.is_some()
    }

    /// Returns until when the backoff, or an exchange that hasn't stalled, delays the next pull.
    fn next_pull_at(&self) -> Option<Instant> {
        let is_running = !self.pulls.running.is_empty() || self.is_fetching();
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
        pulls.wants.push_front(Want { peer, heads, is_sample, since: self.clock, gaps: None });
    }

    /// Pulls from `member` what another peer couldn't supply.
    pub(super) fn ask_about(&mut self, member: Peer, gaps: Gaps) {
        self.want_broadcasts(member, gaps.ends.clone(), false);
        if let Some(want) = self.user.pulls.wants.front_mut() {
            want.gaps = Some(gaps);
        }
    }

    /// Starts a pull if one is wanted, unless another is making progress.
    pub(crate) fn continue_catch_up(&mut self, now: Instant) {
        self.confirm_heads();
        self.timers.clear(&mut self.user.pulls.timer);
        if !self.user.pulls.may_pull() {
            self.user.pulls.failing_since.take_if(|_| self.user.pulls.running.is_empty());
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
        // Allow for the time until the request arrives.
        let max_age = self.user.horizon.age(now) + pulls.last_took.max(self.config.probe_timeout);
        // A slow link may have made the earlier pulls time out.
        let max_bytes = room.min(MAX_PULL_BYTES >> (2 * pulls.failures.min(3)));
        let pull = Pull {
            client: self.local.id(),
            flags: if wants_all { SAMPLE } else { 0 },
            // Round up, since the wire rounds both this and a gap's age down.
            max_age: max_age + Duration::from_millis(1),
            max_bytes: max_bytes as u64,
            runs: runs.into_iter().take(MAX_ITEMS).map(|run| self.user.held(run)).collect(),
        };

        let peer = Shown(&want.peer);
        debug!(self, %peer, behind = ?self.user.behind(&want.heads), "pulling broadcasts");
        let kind = StreamRequestKind::CatchUp { body: catch_up::encode(&pull).into() };
        let id = self.start_exchange(want.peer.clone(), kind, Purpose::CatchUp);
        self.stats.broadcast_pulls += 1;
        self.user.pulls.stalls_at = Some(now + self.config.probe_timeout);
        self.user.pulls.running.insert(id, Running { want, began: now, max_age, max_bytes });
        // Arm the timer for the other wants, in case this pull stalls.
        self.continue_catch_up(now);
    }

    pub(super) fn check_catch_up_invariants(&self, now: Instant) {
        let pulls = &self.user.pulls;
        assert!(pulls.wants.len() <= MAX_WANTS && pulls.running.len() <= MAX_PULLS);
        assert_eq!(pulls.running.len(), self.io.count_exchanges(Purpose::CatchUp));
        assert_eq!(usize::from(self.user.is_fetching()), self.io.count_exchanges(Purpose::Cover));

        let is_delayed = self.user.next_pull_at().is_some_and(|due| now < due);
        self.timers.assert_armed(pulls.timer, pulls.may_pull() && is_delayed);
    }

    /// Takes the newest want that is still open. A second pull from the same peer would only get
    /// the same bytes, and slow the first.
    fn next_want(&mut self) -> Option<Want> {
        let Pulls { wants, running, .. } = &mut self.user.pulls;
        let is_idle = |want: &Want| running.values().all(|pull| pull.want.peer != want.peer);
        let mut want = wants.remove(wants.iter().position(is_idle)?)?;
        want.heads.retain(|head| self.user.lacks(head));
        if want.heads.is_empty() { self.next_want() } else { Some(want) }
    }

    pub(crate) fn pull_ended(&mut self, id: OperationId, response: StreamResponse, now: Instant) {
        let Some(pull) = self.user.pulls.running.remove(&id) else { return };
        let pulled = match &response {
            StreamResponse::CatchUp(body) => {
                read_response(body, pull.max_bytes).map_err(|it| self.count_drop(it.reason())).ok()
            }
            _ => None,
        };
        let must_wait = matches!(response, StreamResponse::Busy(_));
        let has_failed = pulled.is_none() && !must_wait;
        self.stats.broadcast_pulls_failed += u64::from(has_failed);
        let has_progress = pulled.as_ref().is_some_and(|it| self.take_pulled(&pull, it, now));

        // While streams stay blocked, no response can show us that the logs have moved on.
        let failing_since = self.user.pulls.failing_since.take().unwrap_or(pull.began);
        if has_failed && now < failing_since + MAX_AGE {
            self.user.pulls.failing_since = Some(failing_since);
        } else if has_failed {
            self.note_missed("pulls keep failing", now);
        }

        let mut want = pull.want;
        // If we missed broadcasts in an outage, the others may have missed ours.
        if let Some(name) = want.peer.name.as_ref().filter(|_| has_progress && want.is_sample) {
            self.show_heads(name, now);
        }
        let is_live = self.is_live(&want.peer);
        // A member that is gone has told us nothing about the gaps, so start over to pick another.
        // Dropping its heads ends the backoff that its failures have caused.
        if let Some(gaps) = want.gaps.take_if(|_| has_failed && !is_live) {
            self.want_broadcasts(gaps.peer, gaps.ends, false);
            want.heads.clear();
        }
        let is_silent = has_failed && want.since + self.config.stream_timeout <= now;
        if let Some(mut gaps) = want.gaps.take_if(|_| pulled.is_some() || is_silent) {
            // The response has dealt with the runs that it lists.
            let listed = || pulled.iter().flatten().map(|part| run_key(part.origin, part.epoch));
            // An origin only omits its run while the broadcasts are new, so we ask it again.
            let is_origin = |run: &Run| {
                want.peer.name.as_ref() == Some(&run.origin) && is_running(&self.members, run)
            };
            let is_new = |key| !is_silent && self.user.log.runs.get(&key).is_some_and(is_origin);
            gaps.ends.retain(|end| listed().all(|run| run != end.run) && !is_new(end.run));
            self.fetch_state(gaps, now);
        }

        want.heads.retain(|head| self.user.lacks(head));
        let pulls = &mut self.user.pulls;
        if has_progress || want.heads.is_empty() {
            (pulls.failures, pulls.retry_at) = (0, None);
            return self.continue_catch_up(now);
        }
        if must_wait {
            (pulls.retry_at, want.since) = (Some(now + self.config.gossip_interval), now);
        } else {
            // After one failure, try the next peer at once.
            let delay = |doublings| BACKOFF.delay(self.config.gossip_interval, doublings);
            pulls.retry_at = pulls.failures.checked_sub(1).map(|it| now + delay(it));
            pulls.failures = pulls.failures.saturating_add(1);
        }
        if is_live && now < want.since + MAX_AGE && pulls.wants.len() < MAX_WANTS {
            pulls.wants.push_back(want);
        }
        self.continue_catch_up(now);
    }

    /// Applies the response to a pull, and returns whether it had anything new.
    fn take_pulled(&mut self, pull: &Running, pulled: &[PulledRun<'_>], now: Instant) -> bool {
        let peer = &pull.want.peer;
        self.user.pulls.last_took = now - pull.began;
        let through = |it: &PulledRun<'_>| self.user.log.through(run_key(it.origin, it.epoch));
        let before: Vec<u64> = pulled.iter().map(through).collect();
        // One origin after the other would let a write follow another origin's later delete.
        for (run, index) in oldest_first(pulled) {
            self.take_entry(peer, &pulled[run], index, now);
        }

        let mut has_progress = false;
        let mut with_news = Vec::new();
        let mut heads = Vec::new();
        let mut gaps = Vec::new();
        for (part, before) in pulled.iter().zip(before) {
            let UserBroadcasts { log, horizon, .. } = &mut self.user;
            let Ok(origin) = NodeId::new(part.origin) else { continue };
            let since = part.gap.as_ref().map_or(now, |gap| ago(gap.age, now));
            let Some(run) = log.open(&origin, part.epoch, since) else { continue };

            match part.gap.as_ref().filter(|gap| gap.last > log.through(run)) {
                // The pull was so slow that the peer left out what was sent just after our join.
                Some(gap) if (pull.max_age..horizon.age(now).min(MAX_AGE)).contains(&gap.age) => {}
                Some(gap) if !horizon.covers(peer, gap.age, now) => {
                    gaps.push((Head { run, through: gap.last }, gap.age));
                }
                gap => {
                    let gap = gap.map(|gap| Gap { last: gap.last, since });
                    log.adopt(Head { run, through: part.through }, gap);
                }
            }

            let has_advanced = log.through(run) > before;
            has_progress |= has_advanced;
            if has_advanced && !part.entries.is_empty() {
                with_news.push(log.head(run));
            }
            heads.push(Head { run, through: part.head });
        }

        self.announce_heads(&with_news, now);
        // A response without news must not start another pull, or a faulty peer could keep us busy.
        // Only a state fetch needs one, for what follows the gaps.
        let has_new_gaps = !gaps.is_empty() && !self.user.is_fetching();
        let continues = has_progress || (has_new_gaps && pull.want.gaps.is_some());
        heads.retain(|head| continues && self.user.lacks(head));
        self.want_broadcasts(peer.clone(), heads, false);
        self.close_gaps(&pull.want, &gaps, now);
        has_progress || has_new_gaps
    }

    fn take_entry(&mut self, peer: &Peer, part: &PulledRun<'_>, index: usize, now: Instant) {
        let catch_up::PulledEntry { sequence, kind, age, payload } = part.entries[index];
        let origin = NodeId::new(part.origin).ok().filter(|_| kind != BroadcastKind::Unlogged);
        let (Some(origin), epoch) = (&origin, part.epoch) else { return };
        let broadcast =
            Broadcast { origin, epoch, sequence, hops: 0, priority: 0, payload, kind, fanout: 0 };
        if self.take_broadcast(peer.addr, origin, &broadcast, ago(age, now), now) {
            self.stats.broadcasts_pulled += 1;
            // It won't travel in packets from here, so show it to others at once.
            self.user.log.settle((run_key(origin, epoch), sequence), now);
            // On average, each member serves one copy. Paying for it limits all senders together.
            self.charge_rounds(payload.len(), ago(age, now));
        }
    }
}

/// Decodes the response to a pull of `max_bytes`, which only its last broadcast may exceed.
fn read_response(body: &[u8], max_bytes: usize) -> Result<Vec<PulledRun<'_>>, BodyError> {
    let runs: Vec<PulledRun<'_>> = catch_up::decode(body)?;
    let lengths = || runs.iter().flat_map(|run| &run.entries).map(|entry| entry.payload.len());
    let longest = lengths().max().unwrap_or(0);
    let bytes: usize = lengths().map(|len| len + OVERHEAD_BYTES).sum();
    if longest > MAX_BROADCAST_BYTES || bytes > max_bytes + longest + OVERHEAD_BYTES {
        return Err(BodyError::Malformed("a response has more broadcasts than the pull allows"));
    }
    Ok(runs)
}
