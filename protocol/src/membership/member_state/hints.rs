//! The reasons to pull: versions and digests that members have shown.
//!
//! A hint ends without a pull if the missing changes arrive in another way.

use std::collections::VecDeque;
use std::time::Instant;

use super::store::{Digest, Store};
use crate::node::NodeId;
use crate::run_id::RunId;
use crate::wire::member_state::{Head, ShortDigest};

/// The maximum number of members with a hint. The oldest hint is removed first.
const MAX_HINTS: usize = 8;
/// The maximum number of maps that a hint names. Above that, all maps are compared.
const MAX_WANTED: usize = 256;

/// A version of a map that this node lacks.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) member: NodeId,
    pub(super) run: RunId,
    version: u64,
}

/// The reason to compare all maps with a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Comparison {
    /// The member has shown this digest.
    Digest(ShortDigest),
    /// The member has more changes than a hint or an answer can hold, or no digest arrives from it.
    Rest,
}

impl Comparison {
    /// Returns whether this node now has the digest that the member has shown.
    pub(super) fn is_reached(self, own: Digest) -> bool {
        matches!(self, Self::Digest(shown) if own.matches(shown))
    }
}

/// The changes that one member may have for this node.
#[derive(Debug)]
pub(super) struct Hint {
    pub(super) source: NodeId,
    /// The earliest time for the pull.
    pub(super) due: Instant,
    /// When the member last added to the hint.
    pub(super) noted_at: Instant,
    pub(super) wanted: Vec<Wanted>,
    pub(super) comparison: Option<Comparison>,
}

impl Hint {
    pub(super) fn want(&mut self, head: Head<'_>) {
        let Ok(member) = NodeId::new(head.member) else { return };
        self.wanted.retain(|wanted| wanted.member != member);
        match self.wanted.len() {
            MAX_WANTED => self.comparison = Some(Comparison::Rest),
            _ => self.wanted.push(Wanted { member, run: head.run, version: head.version }),
        }
    }

    /// Returns whether this hint names all maps that another one names.
    pub(super) fn covers(&self, other: &Self) -> bool {
        other.wanted.iter().all(|theirs| self.wanted.iter().any(|own| own.member == theirs.member))
    }
}

/// The hints, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Hints(VecDeque<Hint>);

impl Hints {
    /// Returns the hint of a member, which is due at this time or earlier.
    pub(super) fn of(&mut self, source: &NodeId, due: Instant, now: Instant) -> &mut Hint {
        let index = self.0.iter().position(|hint| hint.source == *source).unwrap_or_else(|| {
            if self.0.len() == MAX_HINTS {
                self.0.pop_front();
            }
            let source = source.clone();
            self.0.push_back(Hint {
                source,
                due,
                noted_at: now,
                wanted: Vec::new(),
                comparison: None,
            });
            self.0.len() - 1
        });
        let hint = &mut self.0[index];
        hint.due = hint.due.min(due);
        hint.noted_at = now;
        hint
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Hint> {
        self.0.iter()
    }

    pub(super) fn take(&mut self, index: usize) -> Option<Hint> {
        self.0.remove(index)
    }

    /// Ends the comparisons with members that have shown this node's new digest.
    pub(super) fn note_digest(&mut self, own: Digest) {
        for hint in &mut self.0 {
            hint.comparison.take_if(|comparison| comparison.is_reached(own));
        }
    }

    /// Removes the versions that have arrived, and then the hints that are empty or that `is_outdated` accepts.
    pub(super) fn prune(&mut self, store: &Store, is_outdated: impl Fn(&Hint) -> bool) {
        self.0.retain_mut(|hint| {
            hint.wanted.retain(|it| it.version > store.last_version(&it.member, it.run));
            (hint.comparison.is_some() || !hint.wanted.is_empty()) && !is_outdated(hint)
        });
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
    }
}
