//! The events of a run, and their digest.

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Journal {
    hasher: DefaultHasher,
    /// Whether lines go to the standard output.
    is_printed: bool,
}

impl Journal {
    pub(super) fn new(is_printed: bool) -> Self {
        Self { is_printed, ..Self::default() }
    }

    pub(super) fn add(&mut self, at: Duration, text: impl Display) {
        let line = format!("{:9.3} {text}", at.as_secs_f64());
        line.hash(&mut self.hasher);
        if self.is_printed {
            crate::print(line);
        }
    }

    /// Returns a hash of all lines, and of the digest of the packets.
    pub(super) fn digest(&self, packets: u64) -> u64 {
        let mut hasher = self.hasher.clone();
        packets.hash(&mut hasher);
        hasher.finish()
    }
}
