//! Pulls the broadcasts that this node has missed, and those that are too large for a packet.
//!
//! A node that is behind a peer's [heads](super::heads) pulls the rest from that peer's
//! [log](super::log), and then announces its new heads. Only news is announced, so this ends by
//! itself. Pulled broadcasts aren't forwarded, since they would look new, and so reach joiners.
//!
//! The peer's application state covers what its log can't supply: broadcasts that have expired, or
//! that are older than our join or the peer's. Before we fetch it, we ask a second member, whose
//! log may reach further. The first time, that's the seed, which alone can tell what its state had.

use std::collections::{BTreeSet, VecDeque};
use std::mem::replace;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::UserBroadcasts;
use super::log::{Gap, MAX_AGE, run_key};
use crate::membership::io::exchange::Purpose;
use crate::membership::rate::Doubling;
use crate::membership::table::members::Record;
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
/// After this many failures in a row, we leave a gap to the periodic exchanges. The peer's state
/// may be too large to ever arrive.
const MAX_COVER_FAILURES: u32 = 3;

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
pub(super) struct CatchUp {
    /// When we started, or when our join began. We take no broadcasts from before.
    joined_at: Option<Instant>,
    has_joined: bool,
    /// The member whose application state we got at our join.
    seed: Option<NodeId>,
    has_asked_seed: bool,
    /// Whether we have asked a second member about the current gap.
    has_asked_other: bool,
    /// Newest first.
    wants: VecDeque<Want>,
    running: Vec<(OperationId, Want)>,
    /// When the last pull counts as stalled, so that another may start.
    stalls_at: Option<Instant>,
    /// Pulls in a row that brought nothing.
    failures: u32,
    retry_at: Option<Instant>,
    timer: Option<TimerKey>,
    /// The ends of the gaps for which we are fetching an application state.
    cover: Vec<Head>,
    cover_failures: u32,
    /// How many heads our last ping or ack had room for.
    pub(super) heads_per_ping: usize,
    /// The peers that wait for our reply until we have their head, newest first.
    pub(super) owed_confirmations: Vec<(Peer, Head)>,
    /// When we last announced heads because they didn't all fit in pings.
    pub(super) announced_at: Option<Instant>,
    /// When we last saw a broadcast that catch-up doesn't cover.
    pub(super) unlogged_at: Option<Instant>,
    /// When a member that was unreachable last returned.
    pub(super) returned_at: Option<Instant>,
    /// Until when members may need us for the pulled broadcasts that we have announced.
    pub(super) offered_until: Option<Instant>,
}

impl CatchUp {
    /// Returns `false` while our pulls keep failing. If streams are blocked, other members' do too.
    pub(super) fn is_working(&self) -> bool {
        self.failures < 2
    }

    fn may_pull(&self) -> bool {
        !self.wants.is_empty() && self.running.len() < MAX_PULLS
    }

    /// Returns until when the backoff, or an exchange that hasn't stalled, delays the next pull.
    fn next_pull_at(&self) -> Option<Instant> {
        self.retry_at.max(self.stalls_at.filter(|_| self.running.len() + self.cover.len() > 0))
    }

    fn time_since_join(&self, now: Instant) -> Duration {
        self.joined_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }
}

impl UserBroadcasts {
    pub(crate) fn note_join_attempt(&mut self, now: Instant) {
        if !self.catch_up.has_joined {
            self.catch_up.joined_at = Some(now);
        }
    }

    /// Notes an exchange of states with another node. Only the first one since our start or our
    /// leave is our join.
    pub(crate) fn note_merge(&mut self, with: Option<&NodeId>) {
        if !replace(&mut self.catch_up.has_joined, true) {
            self.catch_up.seed = with.cloned();
            self.catch_up.has_asked_seed = false;
        }
    }

    pub(crate) fn note_leave(&mut self) {
        self.catch_up.has_joined = false;
    }

    /// Returns whether a head is beyond what we have.
    pub(super) fn lacks(&self, head: &Head) -> bool {
        head.through > self.log.through(head.run)
    }

    /// Returns the numbers between ours and each head, with their origin if we know it.
    fn behind(&self, heads: &[Head]) -> Vec<(Option<&NodeId>, RangeInclusive<u64>)> {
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
        let catch_up = &mut self.user.catch_up;
        // If we forget a peer's heads, ask for all runs instead.
        let is_sample = is_sample || catch_up.wants.len() >= MAX_WANTS;
        catch_up.wants.truncate(MAX_WANTS - 1);
        catch_up.wants.push_front(Want { peer, heads, is_sample, since: self.clock });
    }

    /// Starts a pull if one is wanted, unless another is making progress.
    pub(crate) fn continue_catch_up(&mut self, now: Instant) {
        self.confirm_heads();
        let catch_up = &mut self.user.catch_up;
        self.timers.clear(&mut catch_up.timer);
        if !catch_up.may_pull() {
            return;
        }
        if let Some(due) = catch_up.next_pull_at().filter(|due| now < *due) {
            catch_up.timer = Some(self.timers.arm(due, Timer::CatchUp));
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
        let catch_up = &self.user.catch_up;
        let wants = || catch_up.wants.iter().chain([&want]);
        let wants_all = wants().any(|want| want.is_sample);
        let mut runs: BTreeSet<_> = wants().flat_map(|it| &it.heads).map(|it| it.run).collect();
        if wants_all {
            runs.extend(self.user.log.runs.keys());
        }
        let pull = Pull {
            client: self.local.id(),
            flags: if wants_all { SAMPLE } else { 0 },
            // Allow for the time until the request arrives.
            max_age: catch_up.time_since_join(now) + self.config.probe_timeout,
            // A slow link may have made the earlier pulls time out.
            max_bytes: room.min(MAX_PULL_BYTES >> (2 * catch_up.failures.min(3))) as u64,
            runs: runs.into_iter().take(MAX_ITEMS).map(|run| self.user.held(run)).collect(),
        };

        let peer = Shown(&want.peer);
        debug!(self, %peer, behind = ?self.user.behind(&want.heads), "pulling broadcasts");
        let kind = StreamRequestKind::CatchUp { body: catch_up::encode(&pull).into() };
        let id = self.start_exchange(want.peer.clone(), kind, Purpose::CatchUp);
        self.stats.broadcast_pulls += 1;
        self.user.catch_up.stalls_at = Some(now + self.config.probe_timeout);
        self.user.catch_up.running.push((id, want));
        // Arm the timer for the other wants, in case this pull stalls.
        self.continue_catch_up(now);
    }

    pub(super) fn check_catch_up_invariants(&self, now: Instant) {
        let catch_up = &self.user.catch_up;
        let CatchUp { wants, running, cover, owed_confirmations, .. } = catch_up;
        assert!(wants.len().max(owed_confirmations.len()) <= MAX_WANTS);
        assert!(running.len() <= MAX_PULLS);
        assert_eq!(running.len(), self.io.count_exchanges(Purpose::CatchUp));
        assert_eq!(cover.len().min(1), self.io.count_exchanges(Purpose::Cover));

        let is_delayed = catch_up.next_pull_at().is_some_and(|due| now < due);
        self.timers.assert_armed(catch_up.timer, catch_up.may_pull() && is_delayed);
    }

    /// Takes the newest want that is still open.
    fn next_want(&mut self) -> Option<Want> {
        let mut want = self.user.catch_up.wants.pop_front()?;
        want.heads.retain(|head| self.user.lacks(head));
        if want.heads.is_empty() { self.next_want() } else { Some(want) }
    }

    pub(crate) fn catch_up_answered(
        &mut self,
        id: OperationId,
        response: StreamResponse,
        now: Instant,
    ) {
        let running = &mut self.user.catch_up.running;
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
        let catch_up = &mut self.user.catch_up;
        if has_progress || want.heads.is_empty() {
            catch_up.failures = 0;
            catch_up.retry_at = None;
        } else {
            // After one failure, try the next peer at once.
            let delay = |doublings| BACKOFF.delay(self.config.gossip_interval, doublings);
            catch_up.retry_at = catch_up.failures.checked_sub(1).map(|it| now + delay(it));
            catch_up.failures = catch_up.failures.saturating_add(1);
            if may_retry && catch_up.wants.len() < MAX_WANTS {
                catch_up.wants.push_back(want);
            }
        }
        self.continue_catch_up(now);
    }

    /// Applies the response to a pull, and returns whether it had anything new.
    fn take_pulled(&mut self, peer: &Peer, pulled: Vec<PulledRun<'_>>, now: Instant) -> bool {
        let ago = |age| now.checked_sub(age).unwrap_or(now);
        let catch_up = &self.user.catch_up;
        // The state from our join has what the seed had by then. The seed may have been cut off
        // from another peer, for as long as logs reach back.
        let margin = if peer.name == catch_up.seed { Duration::ZERO } else { MAX_AGE };
        let covered_age = catch_up.time_since_join(now) + margin;

        let mut has_progress = false;
        let mut with_news = Vec::new();
        let mut heads = Vec::new();
        let mut gaps = Vec::new();
        for part in &pulled {
            let Ok(origin) = NodeId::new(part.origin) else { continue };
            let news_at = part.gap.as_ref().map_or(now, |gap| ago(gap.age));
            let Some(run) = self.user.log.open(&origin, part.epoch, news_at) else { continue };
            let before = self.user.log.through(run);
            self.take_entries(peer, &origin, part, now);

            match part.gap.as_ref().filter(|gap| gap.last > self.user.log.through(run)) {
                Some(gap) if gap.age < covered_age => gaps.push(Head { run, through: gap.last }),
                gap => {
                    let gap = gap.map(|gap| Gap { last: gap.last, since: news_at });
                    self.user.log.adopt(Head { run, through: part.through }, gap);
                }
            }

            let has_advanced = self.user.log.through(run) > before;
            has_progress |= has_advanced;
            if has_advanced && !part.entries.is_empty() {
                with_news.push(self.user.log.head(run));
            }
            heads.push(Head { run, through: part.head });
        }

        self.announce_heads(&with_news, now);
        // Fetch one state at a time. Further pulls bring up the other gaps again.
        let needs_cover = !gaps.is_empty() && self.user.catch_up.cover.is_empty();
        // A response without news must not start another pull, or a faulty peer could keep us busy.
        heads.retain(|head| (has_progress || needs_cover) && self.user.lacks(head));
        self.want_broadcasts(peer.clone(), heads, false);
        self.user.catch_up.has_asked_other &= !(has_progress && gaps.is_empty());
        if needs_cover {
            self.start_cover(peer, gaps, now);
        }
        has_progress || needs_cover
    }

    /// Fetches a peer's state, or first asks a second member whether we need it.
    fn start_cover(&mut self, peer: &Peer, gaps: Vec<Head>, now: Instant) {
        if !replace(&mut self.user.catch_up.has_asked_other, true) {
            let is_first = !replace(&mut self.user.catch_up.has_asked_seed, true);
            let seed = self.user.catch_up.seed.clone().filter(|_| is_first);
            let is_other = |it: &Record| it.catches_up() && peer.name.as_ref() != Some(&it.id);
            let is_seed = |it: &Record| is_other(it) && seed.as_ref() == Some(&it.id);
            let seed = self.select(now).any_alive(1, is_seed).pop();
            if let Some(at) = seed.or_else(|| self.select(now).any_alive(1, is_other).pop()) {
                return self.want_broadcasts(self.peer_at(at), gaps, true);
            }
        }

        debug!(self, peer = %Shown(peer), not_in_logs = ?self.user.behind(&gaps), "fetching state");
        let catch_up = &mut self.user.catch_up;
        catch_up.has_asked_other = false;
        catch_up.cover = gaps;
        catch_up.stalls_at = Some(now + self.config.probe_timeout);
        self.stats.broadcast_state_fetches += 1;
        self.start_exchange(peer.clone(), StreamRequestKind::FetchUserState, Purpose::Cover);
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
            let sent_at = now.checked_sub(entry.age).unwrap_or(now);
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

    pub(crate) fn cover_answered(&mut self, response: StreamResponse, now: Instant) {
        let gaps = std::mem::take(&mut self.user.catch_up.cover);
        if let StreamResponse::Failed(error) = response {
            self.user_state_failed(error);
            self.user.catch_up.cover_failures += 1;
            if self.user.catch_up.cover_failures < MAX_COVER_FAILURES {
                return self.continue_catch_up(now);
            }
        }

        self.user.catch_up.cover_failures = 0;
        for &end in &gaps {
            self.user.log.adopt(end, Some(Gap { last: end.through, since: now }));
        }
        self.announce_heads(&gaps, now);
        // The pulls that found the same gap meanwhile were no failures.
        (self.user.catch_up.failures, self.user.catch_up.retry_at) = (0, None);
        self.continue_catch_up(now);
    }
}
