//! Records why this node is alone, for health reports and metrics.

use memberlist_protocol::Finding;

/// The failures of the latest joins. The arrival of another member clears them.
#[derive(Debug, Default)]
pub(crate) struct JoinFailure {
    /// The rejection of the latest join, also of one that the application has started.
    pub(crate) rejection: Option<Finding>,
    /// Another lasting problem of the configured seeds.
    pub(crate) of_seeds: Option<Finding>,
}

impl JoinFailure {
    pub(crate) fn finding(&self) -> Option<Finding> {
        self.rejection.as_ref().or(self.of_seeds.as_ref()).cloned()
    }
}
