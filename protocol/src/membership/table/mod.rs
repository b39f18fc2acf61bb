//! The member table, and the rules by which updates change it.

pub(crate) mod digest;
pub(crate) mod early_leaves;
pub(crate) mod extension;
pub(crate) mod members;
pub(crate) mod reap;
pub(crate) mod suspicion;
pub(crate) mod tombstones;
pub(crate) mod transition;
pub(crate) mod verify;
pub(crate) mod zones;
