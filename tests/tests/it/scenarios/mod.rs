//! Scenarios for clusters over any transport.
//!
//! A scenario is a function that panics if a check fails. `cluster.rs` makes a test of it for each setup.

pub(crate) mod callbacks;
pub(crate) mod certificate_files;
pub(crate) mod certificates;
pub(crate) mod churn;
#[cfg(not(windows))]
pub(crate) mod crashes;
pub(crate) mod decisions;
pub(crate) mod encryption;
pub(crate) mod join;
pub(crate) mod large;
pub(crate) mod leave;
pub(crate) mod lockouts;
pub(crate) mod member_state;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod partition;
pub(crate) mod rejections;
pub(crate) mod removed_keys;
pub(crate) mod replay;
pub(crate) mod requests;
pub(crate) mod restart;
pub(crate) mod shutdown;
pub(crate) mod streams;
pub(crate) mod subscriptions;
