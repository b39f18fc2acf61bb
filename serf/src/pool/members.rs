//! Tracks member status. Joins and leaves can be reordered, so the later Lamport time wins.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use memberlist::NodeState;
use memberlist::protocol::Node;

use crate::event::Event;
use crate::member::{Member, Status};
use crate::tags;

/// How long we keep a join or leave for an unknown member, in case that member appears later.
const INTENT_LIFETIME: Duration = Duration::from_secs(300);
/// Limits the joins and leaves kept for unknown members. The oldest is dropped first.
const MAX_INTENTS: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReapTimeouts {
    pub(crate) failed: Duration,
    pub(crate) left: Duration,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) member: Member,
    /// The Lamport time of the latest join or leave message.
    pub(crate) status_time: u64,
    gone_at: Option<Instant>,
    /// Remove this record as soon as the member has left or failed.
    prune: bool,
}

/// A join or leave that arrived before memberlist reported its member.
#[derive(Clone, Copy, Debug)]
struct Intent {
    is_leave: bool,
    time: u64,
    at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Members {
    all: BTreeMap<String, Entry>,
    intents: BTreeMap<String, Intent>,
}

impl Members {
    pub(crate) fn get(&self, name: &str) -> Option<&Entry> {
        self.all.get(name)
    }

    /// Returns the Lamport time of the member's latest join or leave, or 0 if we have seen neither.
    pub(crate) fn status_time(&self, name: &str) -> u64 {
        let known = self.all.get(name).map(|entry| entry.status_time);
        known.or(self.intents.get(name).map(|intent| intent.time)).unwrap_or(0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.all.values()
    }

    /// Applies a state change reported by memberlist, and returns the resulting event, if any.
    pub(crate) fn update(&mut self, node: &Node, state: NodeState, now: Instant) -> Option<Event> {
        match state {
            NodeState::Alive | NodeState::Suspect => self.set_live(node),
            NodeState::Dead | NodeState::Left => self.set_gone(node.id.as_str(), now),
        }
    }

    fn set_live(&mut self, node: &Node) -> Option<Event> {
        let mut member = Member {
            name: node.id.to_string(),
            addr: node.addr,
            tags: tags::of_member(&node.meta),
            status: Status::Alive,
            versions: node.versions,
        };
        if let Some(known) = self.all.get_mut(&member.name) {
            let was = known.member.status;
            // Only a later join message can cancel a leave.
            if was == Status::Leaving {
                member.status = Status::Leaving;
            }
            if known.member == member {
                return None;
            }
            known.member = member.clone();
            known.gone_at = None;
            known.prune = false;
            return Some(match was {
                Status::Alive | Status::Leaving => Event::Updated(member),
                Status::Left | Status::Failed => Event::Joined(member),
            });
        }
        let intent = self.intents.remove(&member.name);
        if intent.is_some_and(|intent| intent.is_leave) {
            member.status = Status::Leaving;
        }
        let status_time = intent.map_or(0, |intent| intent.time);
        let entry = Entry { member: member.clone(), status_time, gone_at: None, prune: false };
        self.all.insert(member.name.clone(), entry);
        Some(Event::Joined(member))
    }

    fn set_gone(&mut self, name: &str, now: Instant) -> Option<Event> {
        let entry = self.all.get_mut(name)?;
        let status = match entry.member.status {
            Status::Alive => Status::Failed,
            Status::Leaving => Status::Left,
            Status::Left | Status::Failed => return None,
        };
        entry.member.status = status;
        entry.gone_at = Some(now);
        let member = entry.member.clone();
        Some(if status == Status::Left { Event::Left(member) } else { Event::Failed(member) })
    }

    /// Buffers a join or leave for an unknown member. Returns `false` if it's stale.
    fn keep_intent(&mut self, name: &str, is_leave: bool, time: u64, now: Instant) -> bool {
        if self.intents.get(name).is_some_and(|intent| intent.time >= time) {
            return false;
        }
        if self.intents.len() >= MAX_INTENTS {
            let oldest = self.intents.iter().min_by_key(|(_, intent)| intent.at);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                self.intents.remove(&oldest);
            }
        }
        self.intents.insert(name.to_owned(), Intent { is_leave, time, at: now });
        true
    }

    /// Applies a join message. Returns `false` if it's stale.
    pub(crate) fn join(&mut self, name: &str, time: u64, now: Instant) -> bool {
        let Some(entry) = self.all.get_mut(name) else {
            return self.keep_intent(name, false, time, now);
        };
        if time <= entry.status_time {
            return false;
        }
        entry.status_time = time;
        if entry.member.status == Status::Leaving {
            entry.member.status = Status::Alive;
            entry.prune = false;
        }
        true
    }

    /// Applies a leave message. Returns whether it was new, and any resulting event.
    pub(crate) fn leave(&mut self, name: &str, time: u64, now: Instant) -> (bool, Option<Event>) {
        let Some(entry) = self.all.get_mut(name) else {
            return (self.keep_intent(name, true, time, now), None);
        };
        if time <= entry.status_time {
            return (false, None);
        }
        entry.status_time = time;
        match entry.member.status {
            Status::Alive => entry.member.status = Status::Leaving,
            Status::Failed => {
                // A leave for a failed member means that an operator has removed it.
                entry.member.status = Status::Left;
                return (true, Some(Event::Left(entry.member.clone())));
            }
            Status::Leaving | Status::Left => {}
        }
        (true, None)
    }

    /// Removes a member now if it's already gone, and otherwise marks it for removal.
    pub(crate) fn prune(&mut self, name: &str) -> Option<Event> {
        self.all.get_mut(name)?.prune = true;
        self.remove_pruned(name)
    }

    pub(crate) fn remove_pruned(&mut self, name: &str) -> Option<Event> {
        self.all.get(name).filter(|entry| entry.prune && entry.gone_at.is_some())?;
        self.all.remove(name).map(|entry| Event::Reaped(entry.member))
    }

    /// Removes failed and departed members after their timeouts, and expires buffered joins and
    /// leaves.
    pub(crate) fn reap(&mut self, timeouts: ReapTimeouts, now: Instant) -> Vec<Event> {
        let is_over = |at: Instant, limit| now.saturating_duration_since(at) > limit;
        self.intents.retain(|_, intent| !is_over(intent.at, INTENT_LIFETIME));
        let gone = |entry: &Entry| {
            let has_left = entry.member.status == Status::Left;
            let limit = if has_left { timeouts.left } else { timeouts.failed };
            entry.gone_at.is_some_and(|at| is_over(at, limit))
        };
        let names: Vec<String> = (self.all.iter())
            .filter(|(_, entry)| gone(entry))
            .map(|(name, _)| name.clone())
            .collect();
        names.iter().filter_map(|name| self.prune(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_about_unknown_members_are_limited_and_the_oldest_gives_way() {
        let mut members = Members::default();
        let now = Instant::now();
        members.join("oldest", 1, now);
        for number in 0..MAX_INTENTS {
            members.leave(&number.to_string(), 1, now + Duration::from_secs(1));
        }
        assert_eq!(members.intents.len(), MAX_INTENTS);
        assert_eq!([members.status_time("oldest"), members.status_time("0")], [0, 1]);
    }
}
