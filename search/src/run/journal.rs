//! The events of a run, and their digest.

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// How much of a run goes to the standard output. The digest always covers everything.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Detail {
    #[default]
    Nothing,
    Events,
    /// The events, and the start and the end of each message and request.
    Calls,
}

#[derive(Default)]
pub(super) struct Journal {
    hasher: DefaultHasher,
    printed: Detail,
}

impl Journal {
    pub(super) fn new(printed: Detail) -> Self {
        Self { printed, ..Self::default() }
    }

    pub(super) fn add(&mut self, detail: Detail, at: Duration, text: impl Display) {
        let line = format!("{:9.3} {text}", at.as_secs_f64());
        line.hash(&mut self.hasher);
        if detail <= self.printed {
            crate::print(line);
        }
    }

    /// Returns a hash of all lines, and of the digest of the traffic.
    pub(super) fn digest(&self, traffic: u64) -> u64 {
        let mut hasher = self.hasher.clone();
        traffic.hash(&mut hasher);
        hasher.finish()
    }
}
