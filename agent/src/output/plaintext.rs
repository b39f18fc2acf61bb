//! Whether a node with keys still uses plaintext, as it does while keys are being introduced.

use memberlist::{Memberlist, Transport};
use serde::Serialize;

#[derive(Clone, Copy, Serialize)]
pub(crate) struct Plaintext {
    sends: bool,
    accepts: bool,
}

impl Plaintext {
    /// Returns `None` if the node has no keys, or if its keys or its transport protect all traffic.
    pub(crate) fn of(node: &Memberlist<impl Transport>) -> Option<Self> {
        let keys = node.keys()?;
        let sends = !keys.encrypts_outgoing();
        let accepts = !keys.verifies_incoming();
        ((sends || accepts) && !node.transport().is_encrypted()).then_some(Self { sends, accepts })
    }

    pub(super) fn text(self) -> &'static str {
        match (self.sends, self.accepts) {
            (true, true) => "sends and accepts plaintext",
            (true, false) => "sends plaintext",
            (false, _) => "accepts plaintext",
        }
    }

    /// Returns the flag that the next step removes.
    pub(super) fn next_flag(self) -> &'static str {
        if self.sends { "--no-encrypt-outgoing" } else { "--no-verify-incoming" }
    }
}
