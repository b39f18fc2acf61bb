//! The state of this node's keyring, for operators.

use std::time::Duration;

/// The state of this node's keyring.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
#[cfg_attr(
    not(feature = "encryption"),
    allow(unreachable_pub, reason = "only this feature exports it")
)]
pub struct KeyringStatus {
    /// How long the primary key has been primary. For the key of the start, the time counts from the last change of the
    /// keyring file, or else from the start.
    pub primary_age: Duration,
    /// Whether a restart would undo a change, because the node has no keyring file or cannot write it.
    pub is_unsaved: bool,
    /// Why the last outside change of the keyring file is not in effect.
    pub reload_error: Option<String>,
}
