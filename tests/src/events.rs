//! Records the events of a subscription, and checks their order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use memberlist::transport::lock;
use memberlist::{Event, Memberlist, NodeState, Transport};
use tokio::task::JoinHandle;

use crate::wait::until;

/// The events that a subscription has received so far.
pub struct EventLog {
    events: Arc<Mutex<Vec<Event>>>,
    task: JoinHandle<()>,
}

impl Drop for EventLog {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl EventLog {
    /// Subscribes to a node, and waits for the first snapshot.
    pub async fn of<T: Transport>(node: &Memberlist<T>) -> Self {
        let events = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&events);
        let mut subscription = node.subscribe();
        let task = tokio::spawn(async move {
            while let Some(event) = subscription.next().await {
                lock(&received).push(event);
            }
        });
        let log = Self { events, task };
        until("the first snapshot has arrived", || !log.events().is_empty()).await;
        log
    }

    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        lock(&self.events)
    }

    /// Returns all events so far.
    pub fn all(&self) -> Vec<Event> {
        self.events().clone()
    }

    /// Counts the events that match.
    pub fn count(&self, matches: impl Fn(&Event) -> bool) -> usize {
        self.events().iter().filter(|event| matches(event)).count()
    }

    /// Returns the events as texts, without those about the node's own health. These depend on the
    /// load of the machine.
    pub fn texts(&self) -> Vec<String> {
        self.events().iter().filter_map(text).collect()
    }

    /// Returns the names of the members that left or were declared dead, in order.
    pub fn gone(&self) -> Vec<String> {
        let gone = |event: &Event| match event {
            Event::Left(member) => Some(member.id().to_string()),
            _ => None,
        };
        self.events().iter().filter_map(gone).collect()
    }

    /// Returns whether the subscription has ended.
    pub fn has_ended(&self) -> bool {
        self.task.is_finished()
    }
}

fn text(event: &Event) -> Option<String> {
    Some(match event {
        Event::Snapshot { members, missed } => format!("snapshot of {}, {missed}", members.len()),
        Event::Joined(member) => format!("joined {}", member.id()),
        Event::Left(member) => format!("{} {}", member.state, member.id()),
        Event::Updated(member) => format!("updated {}", member.id()),
        Event::Suspected(member) => format!("suspected {}", member.id()),
        Event::Cleared(member) => format!("cleared {}", member.id()),
        Event::Forgotten(id) => format!("forgotten {id}"),
        Event::Conflict { existing, .. } => format!("conflict over {}", existing.id),
        Event::HealthChanged(_) | Event::Refuted { .. } => return None,
        other => format!("{other:?}"),
    })
}

/// Applies the events in order, and returns the final state of each member. The first event is a
/// snapshot.
///
/// # Panics
/// If an event is impossible in the state that the earlier ones lead to.
pub fn apply_all(events: &[Event]) -> BTreeMap<String, NodeState> {
    assert!(matches!(events.first(), Some(Event::Snapshot { missed: 0, .. })), "{events:?}");
    let mut states = BTreeMap::new();
    for (i, event) in events.iter().enumerate() {
        step(&mut states, event).unwrap_or_else(|known| {
            panic!(
                "event {i}, {event:?}, is impossible in state {known:?}; all events: {events:#?}"
            )
        });
    }
    states
}

/// Applies one event. Returns the member's previous state as an error if the event is impossible in
/// it.
fn step(states: &mut BTreeMap<String, NodeState>, event: &Event) -> Result<(), Option<NodeState>> {
    use NodeState::{Alive, Dead, Left, Suspect};
    let (member, possible_before, after): (_, &[Option<NodeState>], _) = match event {
        Event::Snapshot { members, .. } => {
            *states = members.iter().map(|m| (m.id().to_string(), m.state)).collect();
            return Ok(());
        }
        Event::Forgotten(id) => {
            let known = states.remove(id.as_str());
            return if matches!(known, Some(Dead | Left)) { Ok(()) } else { Err(known) };
        }
        Event::Joined(member) => (member, &[None, Some(Dead), Some(Left)], Alive),
        Event::Suspected(member) => (member, &[Some(Alive)], Suspect),
        Event::Cleared(member) => (member, &[Some(Suspect)], Alive),
        Event::Updated(member) => (member, &[Some(Alive)], Alive),
        Event::Left(member) => {
            let died = member.death.as_ref().is_some_and(|death| !death.left);
            (member, &[Some(Alive), Some(Suspect)], if died { Dead } else { Left })
        }
        _ => return Ok(()),
    };
    let known = states.insert(member.id().to_string(), member.state);
    let gone = member.state.is_gone();
    let right = possible_before.contains(&known) && member.state == after;
    if right && gone == member.death.is_some() { Ok(()) } else { Err(known) }
}
