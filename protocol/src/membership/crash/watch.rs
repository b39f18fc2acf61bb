//! Which members a node watches, and the idle streams to them.
//!
//! The names of all members form a ring, in the order of their hashes. A node keeps a stream to each of the next three
//! members, so three others keep one to it, and six members see each crash. The ring is computed 400 ms after a change. In
//! a join burst, it waits until the members have been the same for a second, so that few unneeded streams are opened.

use std::time::{Duration, Instant};

use super::CrashDetection;
use crate::membership::io::Io;
use crate::membership::io::exchange::StreamEnd;
use crate::membership::rate::{Doubling, Quiet};
use crate::membership::table::digest::ViewDigest;
use crate::membership::timer::{Timer, Timers};
use crate::membership::{Event, Membership, OperationId, StreamRequestKind};
use crate::node::{NodeId, Peer};

/// How long the members must be the same before the ring is computed.
const SETTLING: Duration = Duration::from_secs(1);
/// The longest delay of the ring, if the members change all the time.
const MAX_SETTLING: Duration = Duration::from_secs(30);
/// The delay of the ring after a few changes. Under continuous churn, the members are never the same for long.
const SHORT_SETTLING: Duration = Duration::from_millis(400);
/// The number of changes that counts as a join burst.
const BURST_CHANGES: u32 = 8;
/// The backoff after a stream has ended. It doubles with each further stream that ends early.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF: Doubling = Doubling(8);
/// A stream that ends sooner has ended early. Proxies close idle streams later, and the backoff must not grow for these.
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

impl CrashDetection {
    /// Schedules a new ring.
    pub(crate) fn members_changed(&mut self, timers: &mut Timers, now: Instant) {
        let (quiet, count) = self.changes.get_or_insert((Quiet { first: now, last: now }, 0));
        quiet.last = now;
        *count = count.saturating_add(1);
        self.arm_watch_timer(timers, now);
    }

    fn ring_due_at(&self) -> Option<Instant> {
        let (quiet, count) = self.changes?;
        Some(quiet.reached_at(
            SETTLING,
            if count < BURST_CHANGES { SHORT_SETTLING } else { MAX_SETTLING },
        ))
    }

    /// Sets the timer to the next time at which a stream or the ring is due.
    fn arm_watch_timer(&mut self, timers: &mut Timers, now: Instant) {
        let ring = self.ring_due_at();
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
        self.inquiries.clear();
        let watches = std::mem::take(&mut self.watches);
        let streams = watches.into_values().filter_map(|watch| watch.stream);
        io.push_events(streams.map(Event::StopWatching));
    }

    /// Sets the members to watch, and closes the streams to the former ones.
    fn set_watched(&mut self, next: Vec<NodeId>, io: &mut Io, now: Instant) {
        let watches = std::mem::take(&mut self.watches);
        for (name, watch) in watches {
            match (next.contains(&name), watch.stream) {
                (true, _) => drop(self.watches.insert(name, watch)),
                (false, stream) => io.push_events(stream.map(Event::StopWatching)),
            }
        }
        for name in next {
            let new = Watch { stream: None, since: now, failures: 0 };
            self.watches.entry(name).or_insert(new);
        }
    }

    /// Starts the backoff after the end of an idle stream. Returns its member, if the request was for such a stream.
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
        if self.crash.ring_due_at().is_some_and(|due| due <= now) {
            self.crash.changes = None;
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
            (watch.stream, watch.since) = (Some(id), now);
        }
    }

    /// Handles the end of an idle stream that this node had opened. `end` is `None` if the stream never began. Returns
    /// whether the request was for such a stream.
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
            (crash.watches[&name].since - ended).as_secs()
        };
        assert_eq!([0, 1, 4, 5].map(backoff_after), [2, 4, 8, 1]);
    }
}
