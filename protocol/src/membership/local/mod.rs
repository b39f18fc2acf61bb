//! This node as a member.

pub(crate) mod confirm;
pub(crate) mod leave;
pub(crate) mod refute;
pub(crate) mod relocate;
