//! Combines events that follow each other closely, as a Serf agent does.
//!
//! Changes of members and user events each have a window. It closes after [`QUIET`] without an
//! event, and at the latest after [`LONGEST`].

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_serf::{Event, Member, Subscription, UserEvent};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::call::Call;

const QUIET: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(3);

/// Passes the calls for all events to `queue`, until the member stops. Open windows are then closed
/// at once.
pub(super) async fn run(mut events: Subscription, queue: impl Fn(Call)) {
    let mut waiting = Waiting::default();
    loop {
        let next = match waiting.due_at() {
            Some(due_at) => timeout_at(due_at, events.next()).await,
            None => Ok(events.next().await),
        };
        let now = Instant::now();
        waiting.take_due(now).into_iter().for_each(&queue);
        match next {
            Ok(None) => return waiting.take_due(now + LONGEST).into_iter().for_each(&queue),
            Ok(Some(Event::Missed(missed))) => warn!(missed, "the handlers have missed events"),
            Ok(Some(event)) => waiting.add(event, now).into_iter().for_each(&queue),
            Err(_) => {}
        }
    }
}

/// The times of the first and of the last event of an open window.
#[derive(Default)]
struct Window(Option<(Instant, Instant)>);

impl Window {
    fn extend(&mut self, now: Instant) {
        self.0 = Some((self.0.map_or(now, |(first, _)| first), now));
    }

    fn due_at(&self) -> Option<Instant> {
        self.0.map(|(first, last)| (last + QUIET).min(first + LONGEST))
    }

    fn close_if_due(&mut self, now: Instant) -> bool {
        self.due_at().is_some_and(|due_at| due_at <= now) && self.0.take().is_some()
    }
}

/// Events that wait for others, so that one call reports all of them.
#[derive(Default)]
struct Waiting {
    members: BTreeMap<String, (&'static str, Member)>,
    member_window: Window,
    /// The last reported change of each member.
    reported: BTreeMap<String, &'static str>,
    /// The latest events by name. Several may have the same time.
    events: BTreeMap<String, Vec<UserEvent>>,
    event_window: Window,
}

impl Waiting {
    /// Adds an event. Returns the call if the event does not wait.
    fn add(&mut self, event: Event, now: Instant) -> Option<Call> {
        let (kind, member) = match event {
            Event::Joined(member) => ("member-join", member),
            Event::Left(member) => ("member-leave", member),
            Event::Failed(member) => ("member-failed", member),
            Event::Updated(member) => ("member-update", member),
            Event::Reaped(member) => ("member-reap", member),
            Event::User(event) if event.coalesce => {
                self.add_user_event(event, now);
                return None;
            }
            Event::User(event) => return Some(user_call(&event)),
            Event::Query(query) => {
                let call = Call::named("query", &query.name, query.time, &query.payload);
                return Some(Call { query: Some(query), ..call });
            }
            _ => return None,
        };
        self.members.insert(member.name.clone(), (kind, member));
        self.member_window.extend(now);
        None
    }

    fn add_user_event(&mut self, event: UserEvent, now: Instant) {
        let latest = self.events.entry(event.name.clone()).or_default();
        let time = latest.first().map_or(0, |latest| latest.time);
        if event.time > time {
            latest.clear();
        }
        if event.time >= time {
            latest.push(event);
        }
        self.event_window.extend(now);
    }

    fn due_at(&self) -> Option<Instant> {
        [&self.member_window, &self.event_window].into_iter().filter_map(Window::due_at).min()
    }

    /// Takes the calls of the windows that are due.
    fn take_due(&mut self, now: Instant) -> Vec<Call> {
        let mut calls = Vec::new();
        if self.event_window.close_if_due(now) {
            let mut events: Vec<_> =
                std::mem::take(&mut self.events).into_values().flatten().collect();
            events.sort_by_key(|event| event.time);
            calls.extend(events.iter().map(user_call));
        }
        if self.member_window.close_if_due(now) {
            calls.extend(self.take_members());
        }
        calls
    }

    fn take_members(&mut self) -> Vec<Call> {
        let mut by_kind = BTreeMap::<_, Vec<Member>>::new();
        for (name, (kind, member)) in std::mem::take(&mut self.members) {
            let before = match kind {
                "member-reap" => self.reported.remove(&name),
                _ => self.reported.insert(name, kind),
            };
            // A member that failed and returned meanwhile has not changed.
            if before != Some(kind) || kind == "member-update" {
                by_kind.entry(kind).or_default().push(member);
            }
        }
        by_kind.iter().map(|(kind, members)| Call::members(kind, members)).collect()
    }
}

fn user_call(event: &UserEvent) -> Call {
    Call::named("user", &event.name, event.time, &event.payload)
}
