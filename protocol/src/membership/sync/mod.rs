//! Exchanges of state.

pub(crate) mod buckets;
pub(crate) mod delta;
pub(crate) mod merge;
pub(crate) mod push_pull;
pub(crate) mod schedule;
