//! View digests from other members.

use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::io::received::Received;
use crate::message::View;
use crate::node::Peer;
use crate::stats::DropReason;

impl Membership {
    /// Processes a view digest. The message names its sender, or another message of the packet has
    /// identified the sender.
    pub(crate) fn handle_view(&mut self, from: &Peer, view: &View<'_>, received: &mut Received) {
        if !view.node.is_empty() {
            // Any sender can give a name, so the address must match too. This node's own digest
            // would always confirm its view.
            let record = self.members.get(view.node);
            let sender = record.filter(|record| record.node.addr == from.addr);
            let Some(record) = sender.filter(|record| !self.is_self(record.node.id.as_str()))
            else {
                self.stats.views_of_strangers += 1;
                return;
            };
            if from.name.as_ref().is_some_and(|verified| *verified != record.node.id) {
                return self.count_drop(DropReason::IdentityMismatch);
            }
            received.sender = Some(record.node.id.clone());
        }

        received.view = Some(view.digest);
        if !view.ask || !self.uses_delta_sync() {
            return;
        }
        // Only members get the digest.
        let Some(name) = received.sender.clone() else { return };
        if self.take_answer(received) {
            let to = Peer::named(from.addr, name);
            self.send_later(Outgoing::View { to, ask: false });
        }
    }
}
