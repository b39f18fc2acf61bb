//! Combines events that follow each other closely, as a Serf agent does.
//!
//! Changes of members and user events each have a window. It closes after [`QUIET`] without an
//! event, and at the latest after [`LONGEST`].

use std::collections::BTreeMap;
use std::time::Duration;

use memberlist_serf::{Event, Member, Status, Subscription, UserEvent};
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
    /// The newest record of each member that has changed, and whether it was reaped since.
    members: BTreeMap<String, (Member, bool)>,
    member_window: Window,
    /// Each member's record as the handlers know it.
    reported: BTreeMap<String, Member>,
    /// The latest events by name. Several may have the same time.
    events: BTreeMap<String, Vec<UserEvent>>,
    event_window: Window,
}

impl Waiting {
    /// Adds an event. Returns the call if the event does not wait.
    fn add(&mut self, event: Event, now: Instant) -> Option<Call> {
        let (member, is_reaped) = match event {
            Event::Joined(member)
            | Event::Left(member)
            | Event::Failed(member)
            | Event::Updated(member) => (member, false),
            Event::Reaped(member) => (member, true),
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
        self.members.insert(member.name.clone(), (member, is_reaped));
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
        for (name, (member, is_reaped)) in std::mem::take(&mut self.members) {
            if let Some(kind) = change(self.reported.remove(&name), &member) {
                by_kind.entry(kind).or_default().push(member.clone());
            }
            if is_reaped {
                by_kind.entry("member-reap").or_default().push(member);
            } else {
                self.reported.insert(name, member);
            }
        }
        // In alphabetical order, a member's failure or leave precedes its reaping.
        by_kind.iter().map(|(kind, members)| Call::members(kind, members)).collect()
    }
}

/// Returns the type of the call that takes a handler from the reported record to the current one.
fn change(reported: Option<Member>, member: &Member) -> Option<&'static str> {
    match (reported, member.status) {
        (Some(old), status) if old.status.is_live() && status.is_live() => {
            let is_same = (old.addr, &old.tags) == (member.addr, &member.tags);
            (!is_same).then_some("member-update")
        }
        (Some(old), status) if old.status == status => None,
        (_, Status::Alive | Status::Leaving) => Some("member-join"),
        (_, Status::Left) => Some("member-leave"),
        (_, Status::Failed) => Some("member-failed"),
    }
}

fn user_call(event: &UserEvent) -> Call {
    Call::named("user", &event.name, event.time, &event.payload)
}

#[cfg(test)]
mod tests {
    use memberlist::memory::MemoryNetwork;
    use memberlist_serf::{Config, Serf};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_window_reports_the_difference_to_the_last_reported_record() {
        let transport = MemoryNetwork::new(1).bind(([10, 0, 0, 1], 7946).into()).unwrap();
        let serf = Serf::start(transport, Config::new("web")).await.unwrap();
        let record = |host: u8, role: &str, status| {
            let mut member = serf.members().remove(0);
            member.addr = ([10, 0, 0, host], 7946).into();
            member.tags.insert("role".to_owned(), role.to_owned());
            member.status = status;
            member
        };
        let joined = |host, role| Event::Joined(record(host, role, Status::Alive));
        let updated = |host, role| Event::Updated(record(host, role, Status::Alive));
        let left = || Event::Left(record(1, "any", Status::Left));
        let reaped = || Event::Reaped(record(1, "any", Status::Left));

        let mut waiting = Waiting::default();
        for (events, expected) in [
            (vec![joined(1, "blue"), updated(1, "red")], "member-join 10.0.0.1 red"),
            (vec![left(), joined(1, "red")], ""),
            (vec![left(), joined(2, "red")], "member-update 10.0.0.2 red"),
            (vec![left(), joined(2, "green")], "member-update 10.0.0.2 green"),
            (vec![left()], "member-leave 10.0.0.1 any"),
            (vec![reaped()], "member-reap 10.0.0.1 any"),
            (vec![joined(1, "blue")], "member-join 10.0.0.1 blue"),
            (vec![left(), reaped()], "member-leave 10.0.0.1 any, member-reap 10.0.0.1 any"),
        ] {
            for event in events {
                assert!(waiting.add(event, Instant::now()).is_none());
            }
            let describe = |call: &Call| {
                let input = String::from_utf8_lossy(&call.input);
                let columns: Vec<_> = input.split('\t').collect();
                format!("{} {} {}", call.kind, columns[1], columns[2])
            };
            let calls = waiting.take_due(Instant::now() + QUIET);
            assert_eq!(calls.iter().map(describe).collect::<Vec<_>>().join(", "), expected);
        }
    }
}
