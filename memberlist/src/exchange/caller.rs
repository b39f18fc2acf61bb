//! The sender of calls. `reliable::send` and `request::send` have its methods for the two kinds.

use std::sync::Arc;

use memberlist_protocol::Node;

use super::multiplex::pool::CallStreams;
use super::shared::Shared;
use super::turns::Turns;
use crate::dyn_transport::DynTransport;

/// The parts of a node that send calls.
pub(crate) struct Caller<'a> {
    pub(crate) transport: &'a Arc<dyn DynTransport>,
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) streams: &'a CallStreams,
    pub(crate) turns: &'a Turns,
}

impl Caller<'_> {
    /// Returns the record of a live member.
    pub(super) fn live_member(&self, name: &str) -> Option<Arc<Node>> {
        let member = self.shared.hub.member(name)?;
        member.state.is_live().then_some(member.node)
    }
}
