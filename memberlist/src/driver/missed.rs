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
            Event::Joined(member)
            | Event::Left(member)
            | Event::Updated(member)
            | Event::Suspected(member)
            | Event::Cleared(member) => {
                _ = self.members.insert(member.id().clone(), member.clone())
            }
            Event::Forgotten(id) => _ = self.members.remove(id),
            Event::Snapshot { members, .. } => return self.replace(members),
            _ => {}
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

        // Departures go first, because a new member may have taken over an address.
        for (id, old) in &before {
            let new = self.members.get(id);
            if old.state.is_live() && !new.is_some_and(|it| it.state.is_live()) {
                let mut gone = new.unwrap_or(old).clone();
                // If the record has been reaped, we no longer know why the member went.
                if new.is_none() {
                    gone.state = NodeState::Dead;
                }
                events.push(Event::Left(gone));
            }
            if new.is_none() {
                events.push(Event::Forgotten(id.clone()));
            }
        }
        for new in members.iter().filter(|it| it.state.is_live()) {
            let old = before.get(new.id()).filter(|it| it.state.is_live());
            match old {
                None => events.push(Event::Joined(new.clone())),
                Some(old) if old.node != new.node => events.push(Event::Updated(new.clone())),
                Some(_) => {}
            }
            match (old.map_or(NodeState::Alive, |it| it.state), new.state) {
                (NodeState::Alive, NodeState::Suspect) => {
                    events.push(Event::Suspected(new.clone()))
                }
                (NodeState::Suspect, NodeState::Alive) => events.push(Event::Cleared(new.clone())),
                _ => {}
            }
        }
        events
    }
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
