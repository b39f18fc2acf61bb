//! The members whose digests differ from this node's.
//!
//! A hint is dropped without a pull if the missing changes arrive some other way.

use std::collections::VecDeque;
use std::time::Instant;

use super::store::Digest;
use crate::node::NodeId;
use crate::wire::member_state::ShortDigest;

/// The maximum number of hints. The oldest hint is removed first.
const MAX_HINTS: usize = 8;

/// The reason to compare all maps with a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Comparison {
    /// The member has shown this digest.
    Digest(ShortDigest),
    /// The member has more changes than its answer could hold, or no digest arrives from it.
    Rest,
}

impl Comparison {
    /// Returns whether this node now has the digest that the member has shown.
    pub(super) fn is_reached(self, own: Digest) -> bool {
        matches!(self, Self::Digest(shown) if own.matches(shown))
    }
}

/// A planned comparison.
#[derive(Debug)]
pub(super) struct Hint {
    pub(super) source: NodeId,
    /// The earliest time for the pull.
    pub(super) due: Instant,
    /// When the member last showed a difference.
    pub(super) noted_at: Instant,
    pub(super) comparison: Comparison,
}

/// The hints, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Hints(VecDeque<Hint>);

impl Hints {
    /// Plans a comparison with a member, at the time `due` or earlier.
    pub(super) fn add(
        &mut self,
        source: &NodeId,
        comparison: Comparison,
        due: Instant,
        now: Instant,
    ) {
        let hint = Hint { source: source.clone(), due, noted_at: now, comparison };
        if let Some(earlier) = self.0.iter_mut().find(|hint| hint.source == *source) {
            *earlier = Hint { due: earlier.due.min(due), ..hint };
            return;
        }
        if self.0.len() == MAX_HINTS {
            self.0.pop_front();
        }
        self.0.push_back(hint);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Hint> {
        self.0.iter()
    }

    pub(super) fn take(&mut self, source: &NodeId) -> Option<Comparison> {
        let index = self.0.iter().position(|hint| hint.source == *source)?;
        self.0.remove(index).map(|hint| hint.comparison)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Hint) -> bool) {
        self.0.retain(is_kept);
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
    }
}
