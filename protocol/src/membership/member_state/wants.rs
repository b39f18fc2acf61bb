//! Tracks *wants*: map versions that members have advertised and this node lacks.
//!
//! A want lasts until the version arrives by any route or its member is gone. It survives failed
//! pulls, so that `health` can report it.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::membership::OperationId;
use crate::node::NodeId;
use crate::run_id::RunId;

/// The maximum number of members that a want names as sources.
const MAX_SOURCES: usize = 3;

pub(super) type Wants = BTreeMap<(NodeId, RunId), Want>;

/// The size of a missing change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Size {
    /// A notice in a push does not show the size.
    Unknown,
    /// An answer has left the change out.
    Large,
    /// The change has arrived, but exceeds a limit of this node.
    Rejected,
}

/// The missing changes of one map.
#[derive(Debug)]
pub(super) struct Want {
    /// The highest version that a member has shown.
    pub(super) version: u64,
    /// The version without which this node does not settle, or 0.
    pub(super) awaited: u64,
    pub(super) size: Size,
    /// The members that have shown a version since their last pull, with that version. The highest
    /// is last.
    pub(super) sources: Vec<(NodeId, u64)>,
    /// When a member last showed a version.
    pub(super) noted_at: Instant,
    /// Since when no change of the map has arrived.
    pub(super) lacked_since: Instant,
    /// From this time, a pull may use the reserve of the budget.
    pub(super) urgent_at: Instant,
    /// The last pull from one of the sources.
    pub(super) pull: Option<OperationId>,
}

impl Want {
    pub(super) fn new(urgent_at: Instant, now: Instant) -> Self {
        Self {
            version: 0,
            awaited: 0,
            size: Size::Unknown,
            sources: Vec::new(),
            noted_at: now,
            lacked_since: now,
            urgent_at,
            pull: None,
        }
    }

    pub(super) fn add_source(&mut self, source: &NodeId, version: u64) {
        self.remove_source(source);
        let index = self.sources.partition_point(|(_, shown)| *shown <= version);
        self.sources.insert(index, (source.clone(), version));
        if self.sources.len() > MAX_SOURCES {
            self.sources.remove(0);
        }
    }

    /// Returns whether the member was a source.
    pub(super) fn remove_source(&mut self, source: &NodeId) -> bool {
        let Some(index) = self.sources.iter().position(|(member, _)| member == source) else {
            return false;
        };
        self.sources.remove(index);
        true
    }

    /// Records that the copy has advanced to a version below the wanted one.
    pub(super) fn note_progress(&mut self, version: u64, urgent_at: Instant, now: Instant) {
        self.sources.retain(|(_, shown)| *shown > version);
        if self.awaited <= version {
            self.awaited = 0;
        }
        self.size = Size::Unknown;
        self.lacked_since = now;
        self.urgent_at = urgent_at;
    }
}
