//! Publishes events to subscribers.
//!
//! The node's task applies each event to the *view*, the published list of members. Under the same lock, it adds the
//! event to every subscriber's queue. So the events after a snapshot always continue from this snapshot. The lock is
//! never held across a callback or an await.
//!
//! Most calls hold the lock only for the work on one member. The exception is the list of all members. The first reader
//! after a change copies this list (two shared pointers per member), and the node's task waits in the meantime. Further
//! readers share the copy.
//!
//! If the queue of a slow subscriber is full, a new snapshot with the number of missed events replaces its events.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::task::AtomicWaker;
use memberlist_protocol::{Member, MemberState, NodeId};
use memberlist_transport::lock;

use crate::events::follow::{Current, Follower, Followers};
use crate::events::view::View;
use crate::events::{Event, Notice};
use crate::metrics::sample::Counters;
use crate::metrics::{Meter, Stamp};

/// The memory that a queued application state needs in addition to its content, in bytes.
const USER_STATE_OVERHEAD_BYTES: usize = 128;

/// The capacity that an empty queue keeps.
const KEPT_NOTICES: usize = 8;

/// The limits of a subscriber's queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The number of events. If there are more, a snapshot replaces them.
    pub(crate) events: usize,
    /// The limits of other notifications, which no snapshot can replace. Those that arrive while the queue is full are
    /// dropped and counted. `None` if the subscriber does not receive them.
    pub(crate) others: Option<OtherLimits>,
}

/// The limits of notifications that are no events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OtherLimits {
    pub(crate) pings: usize,
    pub(crate) user_state_bytes: usize,
}

/// The published view and its subscribers.
#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Hub {
    state: Mutex<HubState>,
    pub(crate) drops: Arc<Counters>,
    pub(crate) meter: Meter,
}

#[derive(Debug, Default)]
struct HubState {
    view: View,
    subscribers: Vec<Arc<Queue>>,
    followers: Followers,
    /// The member whose state is removed together with the next event.
    leaving: Option<NodeId>,
    closed: bool,
}

/// One subscriber's queue.
#[derive(Debug)]
struct Queue {
    state: Mutex<QueueState>,
    /// The task that waits for the next notification.
    waker: AtomicWaker,
    capacity: Capacity,
}

#[derive(Debug, Default)]
struct QueueState {
    /// The members at the time of the subscription, until they are returned as the first event.
    first: Option<Arc<[Member]>>,
    waiting: VecDeque<(Stamp, Notice)>,
    /// The number or size of each kind in `waiting`.
    events: usize,
    pings: usize,
    user_state_bytes: usize,
    /// Whether the subscriber gets a snapshot next.
    needs_snapshot: bool,
    /// The number of events that the next snapshot replaces because the queue was full.
    missed: u64,
    /// Whether the node has ended.
    closed: bool,
    /// Whether the subscription was dropped.
    abandoned: bool,
}

impl Hub {
    pub(crate) fn new(meter: Meter, drops: Arc<Counters>) -> Self {
        Self { state: Mutex::default(), drops, meter }
    }

    /// Returns the number of events that wait for the slowest subscriber.
    pub(crate) fn waiting_events(&self) -> usize {
        let state = lock(&self.state);
        state.subscribers.iter().map(|queue| lock(&queue.state).events).max().unwrap_or(0)
    }

    /// Returns all known members by name, including dead ones and those that left.
    pub(crate) fn members(&self) -> Arc<[Member]> {
        lock(&self.state).view.list()
    }

    /// Returns the live members by name.
    pub(crate) fn live_members(&self) -> Vec<Member> {
        self.members().iter().filter(|member| member.state.is_live()).cloned().collect()
    }

    pub(crate) fn member(&self, name: &str) -> Option<Member> {
        lock(&self.state).view.get(name).cloned()
    }

    pub(crate) fn live_count(&self) -> usize {
        lock(&self.state).view.live()
    }

    /// Applies an event to the view and queues the notification for all subscribers. Returns whether all
    /// queues had room.
    pub(crate) fn publish(&self, notice: Notice) -> bool {
        let mut state = lock(&self.state);
        if let Notice::Event(event) = &notice {
            if let Some(member) = state.leaving.take() {
                state.view.set_state(&member, MemberState::default());
            }
            if let Some(name) = state.view.apply(event) {
                state.followers.mark(name);
            }
        }
        let mut has_abandoned = false;
        let mut all_had_room = true;
        for queue in &state.subscribers {
            match queue.push(&notice, &self.drops) {
                Pushed::Taken => {}
                Pushed::Dropped => all_had_room = false,
                Pushed::Abandoned => has_abandoned = true,
            }
        }
        if has_abandoned {
            state.subscribers.retain(|queue| !lock(&queue.state).abandoned);
        }
        all_had_room
    }

    /// Raises a member's incarnation. This causes no event.
    pub(crate) fn renew(&self, name: &str, incarnation: u32) {
        lock(&self.state).view.renew(name, incarnation);
    }

    /// Replaces a member's record. This causes no event.
    pub(crate) fn replace(&self, member: Member) {
        let mut state = lock(&self.state);
        state.followers.mark(member.id());
        state.view.put(member);
    }

    pub(crate) fn member_state(&self, name: &str) -> MemberState {
        lock(&self.state).view.state(name)
    }

    pub(crate) fn set_member_state(&self, member: &NodeId, new: MemberState) {
        let mut state = lock(&self.state);
        state.followers.mark(member);
        state.view.set_state(member, new);
    }

    /// Removes a member's state with the next event, which must be its leave or death. So no reader sees the member live
    /// without its state.
    pub(crate) fn remove_state_with(&self, member: NodeId) {
        lock(&self.state).leaving = Some(member);
    }

    /// Returns the records and states of these names, all from one moment.
    pub(super) fn current(&self, names: BTreeSet<NodeId>) -> Vec<Current> {
        let view = &lock(&self.state).view;
        let read = |name: NodeId| Current {
            member: view.get(&name).cloned(),
            state: view.state(&name),
            name,
        };
        names.into_iter().map(read).collect()
    }

    pub(crate) fn follow(self: &Arc<Self>) -> Follower {
        let mut state = lock(&self.state);
        let is_closed = state.closed;
        state.followers.add(Arc::clone(self), is_closed)
    }

    pub(crate) fn subscribe(self: &Arc<Self>, capacity: Capacity) -> NoticeStream {
        let mut state = lock(&self.state);
        let first = Some(state.view.list());
        let queue = Arc::new(Queue {
            state: Mutex::new(QueueState { first, closed: state.closed, ..QueueState::default() }),
            waker: AtomicWaker::new(),
            capacity,
        });
        state.subscribers.push(Arc::clone(&queue));
        NoticeStream { hub: Arc::clone(self), queue }
    }

    /// Ends every subscription after its queued notifications.
    pub(crate) fn close(&self) {
        let mut state = lock(&self.state);
        state.closed = true;
        state.followers.close();
        for queue in state.subscribers.drain(..) {
            lock(&queue.state).closed = true;
            queue.waker.wake();
        }
    }
}

/// The result of queueing a notification for one subscriber.
enum Pushed {
    /// The notification is queued, a snapshot will replace it, or the subscriber does not receive its kind.
    Taken,
    /// The queue was full.
    Dropped,
    /// The subscriber was dropped.
    Abandoned,
}

impl Queue {
    fn push(&self, notice: &Notice, dropped: &Counters) -> Pushed {
        let mut state = lock(&self.state);
        if state.abandoned {
            return Pushed::Abandoned;
        }
        match (notice, self.capacity.others) {
            (Notice::Event(_), _) => state.push_event(notice, self.capacity.events),
            (_, None) => return Pushed::Taken,
            (_, Some(capacity)) => {
                if !state.push_other(notice, capacity, dropped) {
                    return Pushed::Dropped;
                }
            }
        }
        drop(state);
        self.waker.wake();
        Pushed::Taken
    }
}

impl QueueState {
    /// Queues an event. If the queue is full, a snapshot replaces all queued events. If a snapshot is due, the event is
    /// not queued, since the snapshot contains its effect.
    fn push_event(&mut self, event: &Notice, capacity: usize) {
        if self.needs_snapshot && self.missed > 0 {
            self.missed += 1;
        } else if self.events >= capacity {
            // A subscriber that has not requested its first snapshot has missed nothing: it gets a newer one.
            if self.first.take().is_none() {
                self.missed += self.events as u64 + 1;
            }
            self.drop_events();
            self.needs_snapshot = true;
        } else if !self.needs_snapshot {
            self.events += 1;
            self.waiting.push_back((Stamp::now(), event.clone()));
        }
    }

    /// Queues a notification that is no event. Returns whether there was room.
    fn push_other(&mut self, other: &Notice, capacity: OtherLimits, dropped: &Counters) -> bool {
        match other {
            Notice::UserState { state, .. } => {
                let bytes = self.user_state_bytes + waiting_bytes(state);
                if bytes > capacity.user_state_bytes {
                    dropped.user_states.add_one();
                    return false;
                }
                self.user_state_bytes = bytes;
            }
            Notice::PingCompleted { .. } if self.pings >= capacity.pings => {
                dropped.ping_results.add_one();
                return false;
            }
            Notice::PingCompleted { .. } => self.pings += 1,
            Notice::Fence(_) => {}
            Notice::Event(_) => return false,
        }
        self.waiting.push_back((Stamp::now(), other.clone()));
        true
    }

    fn pop(&mut self, meter: &Meter) -> Option<Notice> {
        if let Some(members) = self.first.take() {
            return Some(Notice::Event(Event::Snapshot { members, missed: 0 }));
        }
        let (since, notice) = self.waiting.pop_front()?;
        if self.waiting.is_empty() {
            // Frees the memory of a burst.
            self.waiting.shrink_to(KEPT_NOTICES);
        }
        match &notice {
            Notice::Event(_) => {
                self.events -= 1;
                meter.event_taken(since);
            }
            Notice::PingCompleted { .. } => self.pings -= 1,
            Notice::Fence(_) => {}
            Notice::UserState { state, .. } => self.user_state_bytes -= waiting_bytes(state),
        }
        Some(notice)
    }

    /// Drops the events, which a snapshot replaces.
    fn drop_events(&mut self) {
        self.waiting.retain(|(_, notice)| !matches!(notice, Notice::Event(_)));
        self.events = 0;
    }

    fn has_ended(&self) -> bool {
        self.closed && self.first.is_none() && !self.needs_snapshot && self.waiting.is_empty()
    }
}

fn waiting_bytes(user_state: &Bytes) -> usize {
    user_state.len() + USER_STATE_OVERHEAD_BYTES
}

/// The receiving end of a subscription, with all notifications.
#[derive(Debug)]
pub(crate) struct NoticeStream {
    hub: Arc<Hub>,
    queue: Arc<Queue>,
}

impl NoticeStream {
    pub(crate) async fn next(&mut self) -> Option<Notice> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Notice>> {
        // A notification that arrives after the check wakes this task.
        self.queue.waker.register(cx.waker());
        match self.try_next() {
            Some(notice) => Poll::Ready(Some(notice)),
            None if lock(&self.queue.state).has_ended() => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// Returns the next notification, if there is one.
    pub(crate) fn try_next(&mut self) -> Option<Notice> {
        {
            let mut state = lock(&self.queue.state);
            if !state.needs_snapshot {
                return state.pop(&self.hub.meter);
            }
        }
        self.snapshot()
    }

    /// Returns a snapshot, if one is due, and drops the queued events. They are older than the snapshot, because the
    /// view and the queues change under one lock.
    fn snapshot(&self) -> Option<Notice> {
        let mut hub = lock(&self.hub.state);
        let mut state = lock(&self.queue.state);
        if !state.needs_snapshot {
            return None;
        }
        state.needs_snapshot = false;
        state.drop_events();
        let missed = std::mem::take(&mut state.missed);
        Some(Notice::Event(Event::Snapshot { members: hub.view.list(), missed }))
    }
}

impl Drop for NoticeStream {
    fn drop(&mut self) {
        lock(&self.queue.state).abandoned = true;
    }
}

/// A subscription to the events of a node, and a [`Stream`] of them: see
/// [`Memberlist::subscribe`](crate::Memberlist::subscribe).
#[derive(Debug)]
pub struct Subscription(pub(crate) NoticeStream);

impl Subscription {
    /// Returns the next event, or `None` after shutdown when no events are left.
    ///
    /// This method is cancel safe: an event is removed from the queue only when it is returned.
    pub async fn next(&mut self) -> Option<Event> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Subscription {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        loop {
            match ready!(self.0.poll_next(cx)) {
                Some(Notice::Event(event)) => return Poll::Ready(Some(event)),
                // A subscription receives only events.
                Some(_) => {}
                None => return Poll::Ready(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use memberlist_protocol::{NodeId, NodeState};

    use super::*;
    use crate::events::view::tests::member;

    fn events(events: usize) -> Capacity {
        Capacity { events, others: None }
    }

    fn user_state(state: &str) -> Notice {
        Notice::UserState {
            from: None,
            state: state.to_owned().into(),
            source: crate::events::StateSource::Member,
        }
    }

    fn ping() -> Notice {
        let (node, rtt) = (Arc::clone(&member("a").node), Duration::from_millis(1));
        Notice::PingCompleted { node, rtt, payload: Bytes::new() }
    }

    fn join(hub: &Hub, name: &str) {
        hub.publish(Notice::Event(Event::Joined(member(name))));
    }

    #[tokio::test]
    async fn a_subscription_starts_with_a_snapshot_and_has_all_later_events() {
        let hub = Arc::new(Hub::default());
        join(&hub, "a");
        let mut first = Subscription(hub.subscribe(events(8)));
        let mut second = Subscription(hub.subscribe(events(8)));
        join(&hub, "b");
        for events in [&mut first, &mut second] {
            let Some(Event::Snapshot { members, missed: 0 }) = events.next().await else {
                panic!()
            };
            assert_eq!(members.len(), 1);
            let Some(Event::Joined(member)) = events.next().await else { panic!() };
            assert_eq!(member.id().as_str(), "b");
        }
        hub.close();
        assert_eq!(first.next().await, None);
    }

    #[tokio::test]
    async fn a_slow_subscriber_gets_a_new_snapshot_with_the_missed_events() {
        let hub = Arc::new(Hub::default());
        let mut events = Subscription(hub.subscribe(events(2)));
        assert!(matches!(events.next().await, Some(Event::Snapshot { missed: 0, .. })));
        for name in ["a", "b", "c", "d"] {
            join(&hub, name);
        }
        let Some(Event::Snapshot { members, missed }) = events.next().await else { panic!() };
        assert_eq!((members.len(), missed), (4, 4));
        join(&hub, "e");
        assert!(matches!(events.next().await, Some(Event::Joined(_))));
    }

    #[tokio::test]
    async fn events_before_the_first_request_are_never_missed() {
        let hub = Arc::new(Hub::default());
        let mut events = Subscription(hub.subscribe(events(2)));
        for name in ["a", "b", "c", "d"] {
            join(&hub, name);
        }
        let Some(Event::Snapshot { members, missed: 0 }) = events.next().await else { panic!() };
        assert_eq!(members.len(), 4);
        join(&hub, "e");
        assert!(matches!(events.next().await, Some(Event::Joined(_))));
    }

    #[test]
    fn a_snapshot_replaces_events_only() {
        let hub = Arc::new(Hub::default());
        let others = OtherLimits { pings: 1, user_state_bytes: 1000 };
        let mut notices = hub.subscribe(Capacity { events: 2, others: Some(others) });
        hub.publish(user_state("before the first snapshot"));
        for name in ["a", "b", "c", "d"] {
            hub.publish(user_state(name));
            join(&hub, name);
        }
        let mut names = Vec::new();
        while let Some(notice) = notices.try_next() {
            names.push(match notice {
                Notice::Event(Event::Snapshot { members, missed }) => {
                    format!("{} members, {missed} missed", members.len())
                }
                Notice::UserState { state, .. } => String::from_utf8(state.to_vec()).unwrap(),
                other => panic!("{other:?}"),
            });
        }
        let first = "4 members, 0 missed";
        assert_eq!(names, [first, "before the first snapshot", "a", "b", "c", "d"]);
        assert_eq!(hub.drops.snapshot().user_states, 0);
    }

    #[test]
    fn pings_and_states_above_the_limit_are_dropped_and_events_kept() {
        let hub = Arc::new(Hub::default());
        let others =
            OtherLimits { pings: 2, user_state_bytes: 2 * (USER_STATE_OVERHEAD_BYTES + 10) };
        let mut notices = hub.subscribe(Capacity { events: 1, others: Some(others) });
        notices.try_next().unwrap();
        assert_eq!((0..5).filter(|_| hub.publish(ping())).count(), 2);
        assert_eq!((0..5).filter(|_| hub.publish(user_state("ten bytes."))).count(), 2);
        join(&hub, "a");
        let waiting: Vec<_> = std::iter::from_fn(|| notices.try_next()).collect();
        assert_eq!(waiting.len(), 2 + 2 + 1);
        assert!(matches!(waiting.last(), Some(Notice::Event(Event::Joined(_)))));
        let drops = hub.drops.snapshot();
        assert_eq!((drops.ping_results, drops.user_states), (3, 3));
        // The removed notifications have made room.
        hub.publish(ping());
        hub.publish(user_state("ten bytes."));
        assert_eq!(std::iter::from_fn(|| notices.try_next()).count(), 2);
    }

    #[tokio::test]
    async fn the_view_counts_live_members_and_removes_forgotten_ones() {
        let hub = Arc::new(Hub::default());
        join(&hub, "a");
        join(&hub, "b");
        join(&hub, "b");
        assert_eq!((hub.live_count(), hub.members().len()), (2, 2));
        let mut gone = member("b");
        gone.state = NodeState::Dead;
        hub.publish(Notice::Event(Event::Left(gone)));
        assert_eq!((hub.live_count(), hub.members().len()), (1, 2));
        hub.publish(Notice::Event(Event::Forgotten(NodeId::new("b").unwrap())));
        assert_eq!((hub.live_count(), hub.members().len()), (1, 1));
        assert!(hub.member("b").is_none());
    }

    #[tokio::test]
    async fn dropped_subscriptions_are_removed() {
        let hub = Arc::new(Hub::default());
        drop(hub.subscribe(events(2)));
        join(&hub, "a");
        assert!(lock(&hub.state).subscribers.is_empty());
    }
}
