//! Which members a node watches, and the idle streams to them.
//!
//! The names of all members form a ring, in the order of their hashes. A node keeps a stream to each of the next three
//! members, so three others keep one to it, and six members see each crash. After changes, the ring is computed once
//! the members have been the same for a second. So a join burst opens few unneeded streams.

use std::time::{Duration, Instant};

use crate::membership::io::exchange::StreamEnd;
use crate::membership::table::digest::ViewDigest;
use crate::membership::timer::Timer;
use crate::membership::{Event, Membership, OperationId, StreamRequestKind};
use crate::node::{NodeId, Peer};

/// How long the members must be the same before the ring is computed.
const SETTLING: Duration = Duration::from_secs(1);
/// The longest delay of the ring, if the members change all the time.
const MAX_SETTLING: Duration = Duration::from_secs(30);
/// The pause after a stream has ended. It doubles with each further stream that ends early.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 8;
/// A stream that ends sooner has ended early. Proxies close idle streams later, and the pause must not grow for these.
const STABLE: Duration = Duration::from_secs(5);

/// The idle stream to one member.
#[derive(Debug)]
pub(super) struct Watch {
    /// The request of the stream. `None` during a pause.
    stream: Option<OperationId>,
    /// When the stream was requested, or when the pause ends.
    since: Instant,
    /// The number of streams in a row that have ended early.
    failures: u32,
}

/// The times of the first and the last change of the members since the ring was computed.
#[derive(Debug)]
pub(super) struct Changes {
    first: Instant,
    last: Instant,
}

impl Changes {
    /// Returns when the ring is due.
    fn settled_at(&self) -> Instant {
        (self.last + SETTLING).min(self.first + MAX_SETTLING)
    }
}

impl Membership {
    /// Schedules a new ring if the members have changed.
    pub(crate) fn check_ring(&mut self, now: Instant) {
        if self.crash.view != self.members.view() && self.detects_crashes() {
            self.crash.view = self.members.view();
            self.members_changed(now);
        }
    }

    /// Schedules a new ring.
    pub(crate) fn members_changed(&mut self, now: Instant) {
        let changes = self.crash.changes.get_or_insert(Changes { first: now, last: now });
        changes.last = now;
        self.arm_watch_timer(now);
    }

    /// Sets the timer to the next time at which a stream or the ring is due.
    fn arm_watch_timer(&mut self, now: Instant) {
        let ring = self.crash.changes.as_ref().map(Changes::settled_at);
        let pauses = self.crash.watches.values().filter(|watch| watch.stream.is_none());
        let next = pauses.map(|watch| watch.since).chain(ring).min();
        let timer = self.crash.watch_timer;
        // A timer that is too early does no harm, and costs less than a new one for each change.
        if let Some(next) = next.filter(|next| timer.is_none_or(|timer| timer.at() > *next)) {
            timer.into_iter().for_each(|key| self.timers.cancel(key));
            self.crash.watch_timer = Some(self.timers.arm(next.max(now), Timer::WatchTick));
        }
    }

    pub(crate) fn watch_tick(&mut self, now: Instant) {
        self.crash.watch_timer = None;
        if !self.detects_crashes() {
            return self.stop_watching();
        }
        if self.crash.changes.take_if(|changes| changes.settled_at() <= now).is_some() {
            self.choose_watched(now);
        }
        let due = |watch: &Watch| watch.stream.is_none() && watch.since <= now;
        let names = self.crash.watches.iter().filter(|(_, watch)| due(watch));
        let names: Vec<NodeId> = names.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.open_watch(&name, now);
        }
        self.arm_watch_timer(now);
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

    /// Chooses the members to watch, and closes the streams to the former ones.
    fn choose_watched(&mut self, now: Instant) {
        let next = self.select(now).watched();
        let watches = std::mem::take(&mut self.crash.watches);
        for (name, watch) in watches {
            match (next.contains(&name), watch.stream) {
                (true, _) => drop(self.crash.watches.insert(name, watch)),
                (false, stream) => self.events.extend(stream.map(Event::StopWatching)),
            }
        }
        for name in next {
            let new = Watch { stream: None, since: now, failures: 0 };
            self.crash.watches.entry(name).or_insert(new);
        }
    }

    /// Closes all idle streams with a goodbye.
    pub(crate) fn stop_watching(&mut self) {
        // After a new join, the members differ from this.
        self.crash.view = ViewDigest::default();
        self.crash.changes = None;
        self.crash.inquiries.clear();
        let watches = std::mem::take(&mut self.crash.watches);
        let streams = watches.into_values().filter_map(|watch| watch.stream);
        self.events.extend(streams.map(Event::StopWatching));
    }

    /// Handles the end of an idle stream that this node had opened. `end` is `None` if the stream never began. Returns
    /// whether the request was for such a stream.
    pub(super) fn take_watch_end(
        &mut self,
        id: OperationId,
        end: Option<StreamEnd>,
        now: Instant,
    ) -> bool {
        let mut watches = self.crash.watches.iter_mut();
        let Some((name, watch)) = watches.find(|(_, watch)| watch.stream == Some(id)) else {
            return false;
        };
        let ended_early = end.is_none() || now.saturating_duration_since(watch.since) < STABLE;
        watch.failures = if ended_early { (watch.failures + 1).min(MAX_DOUBLINGS) } else { 0 };
        watch.stream = None;
        watch.since = now + FIRST_PAUSE * (1 << watch.failures);
        let name = name.clone();
        self.arm_watch_timer(now);
        if let Some(end) = end {
            self.stream_ended(&name, end, now);
        }
        true
    }
}
