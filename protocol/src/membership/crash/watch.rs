//! Chooses which members to watch for crashes, and keeps idle streams to them.
//!
//! Members form a ring ordered by name hash. Each node opens streams to its three successors and
//! accepts three from its predecessors, so six members see every crash. Until a new member's
//! streams are open, only probes can detect its crash.
//!
//! The ring is recomputed 400 ms after a change. To avoid needless streams, this is deferred while
//! the cluster size is changing quickly, as in a join burst. With a mesh, it also waits for the
//! first partners, because that is when the join's connections are released. The third stream then
//! goes to the next member without one on the mesh's second ring, which is usually a partner.

use std::time::{Duration, Instant};

use super::CrashDetection;
use crate::membership::io::Io;
use crate::membership::io::exchange::StreamEnd;
use crate::membership::rate::Doubling;
use crate::membership::table::digest::ViewDigest;
use crate::membership::timer::{Timer, Timers};
use crate::membership::{Event, Membership, OperationId, StreamRequestKind};
use crate::node::{NodeId, Peer};

/// The time between a change of the members and the new ring.
const RING_DELAY: Duration = Duration::from_millis(400);
/// The change in the number of members that counts as a burst.
const BURST_MEMBERS: usize = 8;
/// The time by which a burst postpones the ring.
const BURST_DELAY: Duration = Duration::from_secs(1);
/// The time after which a burst no longer postpones the ring.
const MAX_BURST: Duration = Duration::from_secs(30);
/// The backoff after a stream has ended. It doubles with each further stream that ends early.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF: Doubling = Doubling(8);
/// A stream that ends sooner has ended early. Proxies close idle streams later, and the backoff
/// must not grow for these.
const STABLE: Duration = Duration::from_secs(5);

/// The idle stream to one member.
#[derive(Debug)]
pub(super) struct Watch {
    /// The request of the stream. `None` during a backoff.
    stream: Option<OperationId>,
    /// When the stream was requested, or when the backoff ends.
    since: Instant,
    /// The number of streams in a row that have ended early.
    failures: u32,
}

/// Changes of the members that the ring does not include yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Changes {
    first_at: Instant,
    ring_due_at: Instant,
}

impl CrashDetection {
    /// Schedules a new ring.
    pub(crate) fn members_changed(&mut self, timers: &mut Timers, now: Instant) {
        self.changes.get_or_insert(Changes { first_at: now, ring_due_at: now + RING_DELAY });
        self.arm_watch_timer(timers, now);
    }

    /// Returns whether the ring must be computed now, or postpones it during a burst.
    ///
    /// The number of members decides, since one push/pull can add hundreds. Churn replaces members,
    /// and is not a burst.
    fn take_due_ring(&mut self, live_members: usize, is_stable: bool, now: Instant) -> bool {
        let Some(changes) = self.changes.take_if(|it| it.ring_due_at <= now) else { return false };
        let before = std::mem::replace(&mut self.live_members, live_members);

        if !is_stable {
            // The mesh has no partners yet.
            self.changes = Some(Changes { ring_due_at: now + RING_DELAY, ..changes });
        } else if before.abs_diff(live_members) >= BURST_MEMBERS
            && now < changes.first_at + MAX_BURST
        {
            self.changes = Some(Changes { ring_due_at: now + BURST_DELAY, ..changes });
        }
        self.changes.is_none()
    }

    /// Sets the timer to the next time at which a stream or the ring is due.
    fn arm_watch_timer(&mut self, timers: &mut Timers, now: Instant) {
        let ring = self.changes.map(|changes| changes.ring_due_at);
        let backoffs = self.watches.values().filter(|watch| watch.stream.is_none());
        let next = backoffs.map(|watch| watch.since).chain(ring).min();
        let timer = self.watch_timer;
        // A timer that is too early does no harm, and costs less than a new one for each change.
        if let Some(next) = next.filter(|next| timer.is_none_or(|timer| timer.at() > *next)) {
            timers.replace(&mut self.watch_timer, next.max(now), Timer::WatchTick);
        }
    }

    /// Closes all idle streams with a goodbye.
    pub(crate) fn stop_watching(&mut self, io: &mut Io) {
        // After a new join, the members differ from this.
        self.view = ViewDigest::default();
        self.changes = None;
        self.live_members = 0;
        self.inquiries.clear();
        let watches = std::mem::take(&mut self.watches);
        let streams = watches.into_values().filter_map(|watch| watch.stream);
        io.push_events(streams.map(Event::StopWatching));
    }

    /// Sets the members to watch, and closes the streams to the former ones.
    fn set_watched(&mut self, next: Vec<NodeId>, io: &mut Io, now: Instant) {
        let watches = std::mem::take(&mut self.watches);
        for (name, watch) in watches {
            if next.contains(&name) {
                self.watches.insert(name, watch);
            } else if let Some(stream) = watch.stream {
                io.push_event(Event::StopWatching(stream));
            }
        }
        for name in next {
            let new = Watch { stream: None, since: now, failures: 0 };
            self.watches.get_or_insert(name, new);
        }
    }

    /// Starts the backoff after the end of an idle stream. Returns its member, if the request was
    /// for such a stream.
    fn end_watch(&mut self, id: OperationId, has_begun: bool, now: Instant) -> Option<NodeId> {
        let (name, watch) = self.watches.iter_mut().find(|(_, watch)| watch.stream == Some(id))?;
        let ended_early = !has_begun || now.saturating_duration_since(watch.since) < STABLE;
        watch.failures = if ended_early { watch.failures.saturating_add(1) } else { 0 };
        watch.stream = None;
        watch.since = now + BACKOFF.delay(FIRST_BACKOFF, watch.failures);
        Some(name.clone())
    }
}

impl Membership {
    /// Schedules a new ring if the members have changed.
    pub(crate) fn check_ring(&mut self, now: Instant) {
        if self.crash.view != self.members.view() && self.detects_crashes() {
            self.crash.view = self.members.view();
            self.crash.members_changed(&mut self.timers, now);
        }
    }

    pub(crate) fn watch_tick(&mut self, now: Instant) {
        self.crash.watch_timer = None;
        if !self.detects_crashes() {
            return self.crash.stop_watching(&mut self.io);
        }

        let is_stable = self.select(now).is_stable();
        if self.crash.take_due_ring(self.members.live(), is_stable, now) {
            let watched = self.select(now).watched();
            self.crash.set_watched(watched, &mut self.io, now);
        }

        let due = |watch: &Watch| watch.stream.is_none() && watch.since <= now;
        let names = self.crash.watches.iter().filter(|(_, watch)| due(watch));
        let names: Vec<NodeId> = names.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.open_watch(&name, now);
        }
        self.crash.arm_watch_timer(&mut self.timers, now);
    }

    fn open_watch(&mut self, name: &NodeId, now: Instant) {
        let live = self.members.get(name.as_str()).filter(|record| record.state().is_live());
        let Some(record) = live else {
            // The next ring has another member in its place.
            self.crash.watches.remove(name);
            return;
        };
        let to = Peer::named(record.node.addr, name.clone());
        let timeout = self.config.stream_timeout;
        let id = self.request_stream(to, StreamRequestKind::Watch, timeout);
        if let Some(watch) = self.crash.watches.get_mut(name) {
            watch.stream = Some(id);
            watch.since = now;
        }
    }

    /// Handles the end of an idle stream that this node had opened. `end` is `None` if the stream
    /// never began. Returns whether the request was for such a stream.
    pub(super) fn take_watch_end(
        &mut self,
        id: OperationId,
        end: Option<StreamEnd>,
        now: Instant,
    ) -> bool {
        let Some(name) = self.crash.end_watch(id, end.is_some(), now) else { return false };
        self.crash.arm_watch_timer(&mut self.timers, now);
        if let Some(end) = end {
            self.stream_ended(&name, end, now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::config::Config;

    #[test]
    fn the_backoff_grows_only_while_streams_end_early() {
        let now = Instant::now();
        let name = NodeId::new("b").unwrap();
        let id = OperationId(NonZeroU64::MIN);
        let mut crash = CrashDetection::new(true);
        crash.set_watched(vec![name.clone()], &mut Io::new(&Config::lan(), None), now);
        let backoff_after = |seconds: u64| {
            let ended = now + Duration::from_secs(seconds);
            let watch = crash.watches.get_mut(&name).unwrap();
            watch.stream = Some(id);
            watch.since = now;
            assert_eq!(crash.end_watch(id, true, ended), Some(name.clone()));
            (crash.watches.get(&name).unwrap().since - ended).as_secs()
        };
        assert_eq!([0, 1, 4, 5].map(backoff_after), [2, 4, 8, 1]);
    }
}
