//! Turns a snapshot into the net changes that the delegate has missed.

use std::collections::BTreeMap;

use memberlist_protocol::{Member, NodeId, NodeState};

use crate::events::Event;

/// The members as the delegate last heard of them.
#[derive(Default)]
pub(super) struct Told {
    members: BTreeMap<NodeId, Member>,
    has_begun: bool,
}

impl Told {
    /// Records `event`, and returns the events to deliver before it.
    ///
    /// They must precede the snapshot, or a delegate that replaces its list there would apply them
    /// twice.
    pub(super) fn missed_before(&mut self, event: &Event) -> Vec<Event> {
        match event {
            Event::Forgotten(id) => _ = self.members.remove(id),
            Event::Snapshot { members, .. } => return self.replace(members),
            _ => self.members.extend(event.member().map(|it| (it.id().clone(), it.clone()))),
        }
        Vec::new()
    }

    fn replace(&mut self, members: &[Member]) -> Vec<Event> {
        let mut events = Vec::new();
        // The first event is always a snapshot, even if the queue overflowed before it was read.
        if !std::mem::replace(&mut self.has_begun, true) && !members.is_empty() {
            events.push(Event::Snapshot { members: [].into(), missed: 0 });
        }
        let current = members.iter().map(|it| (it.id().clone(), it.clone())).collect();
        let before = std::mem::replace(&mut self.members, current);

        for change in net_changes(&before, &self.members, |it| it.state.is_live()) {
            match change {
                NetChange::Departed(member) => events.push(Event::Left(member.clone())),
                NetChange::Vanished(member) => {
                    let mut gone = member.clone();
                    gone.state = NodeState::Dead;
                    events.push(Event::Left(gone));
                }
                NetChange::Forgotten(member) => events.push(Event::Forgotten(member.id().clone())),
                NetChange::Joined(new) => {
                    events.push(Event::Joined(new.clone()));
                    events.extend(suspicion(NodeState::Alive, new));
                }
                NetChange::Kept(old, new) if new.state.is_live() => {
                    events.extend((old.node != new.node).then(|| Event::Updated(new.clone())));
                    events.extend(suspicion(old.state, new));
                }
                NetChange::Kept(..) => {}
            }
        }
        events
    }
}

fn suspicion(old: NodeState, new: &Member) -> Option<Event> {
    match (old, new.state) {
        (NodeState::Alive, NodeState::Suspect) => Some(Event::Suspected(new.clone())),
        (NodeState::Suspect, NodeState::Alive) => Some(Event::Cleared(new.clone())),
        _ => None,
    }
}

/// How one member differs between two lists. Serf's subscriptions use this too.
#[doc(hidden)]
#[derive(Debug)]
pub enum NetChange<'a, M> {
    /// It's no longer live. This is its new record.
    Departed(&'a M),
    /// It was live and has no record now, so we don't know why it went. `Forgotten` follows.
    Vanished(&'a M),
    Forgotten(&'a M),
    Joined(&'a M),
    /// The old and new record of a member that is live in both lists, or in neither.
    Kept(&'a M, &'a M),
}

/// Compares two member lists. Departures come first, because a new member may have taken over an
/// address.
#[doc(hidden)]
pub fn net_changes<'a, K: Ord, M>(
    before: &'a BTreeMap<K, M>,
    after: &'a BTreeMap<K, M>,
    is_live: impl Fn(&M) -> bool,
) -> Vec<NetChange<'a, M>> {
    let mut changes = Vec::new();
    for (name, old) in before {
        match (is_live(old), after.get(name)) {
            (true, Some(new)) if !is_live(new) => changes.push(NetChange::Departed(new)),
            (true, None) => changes.extend([NetChange::Vanished(old), NetChange::Forgotten(old)]),
            (false, None) => changes.push(NetChange::Forgotten(old)),
            _ => {}
        }
    }
    for (name, new) in after {
        match before.get(name).filter(|old| is_live(old) == is_live(new)) {
            Some(old) => changes.push(NetChange::Kept(old, new)),
            None if is_live(new) => changes.push(NetChange::Joined(new)),
            None => {}
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::view::tests::member;

    fn with_state(name: &str, state: NodeState) -> Member {
        let mut member = member(name);
        member.state = state;
        member
    }

    /// Returns the reported events, such as "Joined a".
    fn catch_up(told: &mut Told, members: &[Member]) -> Vec<String> {
        let snapshot = Event::Snapshot { members: members.into(), missed: 9 };
        let describe = |event| match event {
            Event::Joined(it) => format!("Joined {}", it.name()),
            Event::Left(it) => format!("Left {} {}", it.name(), it.state),
            Event::Updated(it) => format!("Updated {}", it.name()),
            Event::Suspected(it) => format!("Suspected {}", it.name()),
            Event::Cleared(it) => format!("Cleared {}", it.name()),
            Event::Forgotten(name) => format!("Forgotten {name}"),
            Event::Snapshot { members, .. } => format!("Snapshot of {}", members.len()),
            other => panic!("{other:?}"),
        };
        told.missed_before(&snapshot).into_iter().map(describe).collect()
    }

    #[test]
    fn the_net_difference_is_reported_with_departures_first() {
        let mut told = Told::default();
        let first = [member("b"), member("c"), with_state("d", NodeState::Suspect)];
        assert_eq!(
            catch_up(&mut told, &first),
            ["Snapshot of 0", "Joined b", "Joined c", "Joined d", "Suspected d"]
        );
        assert!(catch_up(&mut told, &first).is_empty());
        told.missed_before(&Event::Joined(member("e")));

        let mut moved = member("e");
        std::sync::Arc::make_mut(&mut moved.node).meta = "new".into();
        let second = [member("a"), with_state("b", NodeState::Left), member("d"), moved];
        assert_eq!(
            catch_up(&mut told, &second),
            ["Left b left", "Left c dead", "Forgotten c", "Joined a", "Cleared d", "Updated e"]
        );
    }
}
