//! Handles view digests from other members.

use crate::membership::Membership;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::io::received::Received;
use crate::message::View;
use crate::node::Peer;
use crate::stats::DropReason;

impl Membership {
    /// Handles a view digest. The sender is identified either here or by another message in the
    /// packet.
    pub(crate) fn handle_view(&mut self, from: &Peer, view: &View<'_>, received: &mut Received) {
        if !view.node.is_empty() {
            // Anyone can claim a name, so the address must match too. Ignore our own digest, which
            // would always confirm our view.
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
        // An answer would vouch for our member state, so a joiner gives none until it has loaded.
        if !view.ask || !self.uses_delta_sync() || self.is_loading_member_states(self.clock) {
            return;
        }
        let Some(name) = received.sender.clone() else { return };
        if self.take_answer(received) {
            let to = Peer::named(from.addr, name);
            self.send_later(to, Outgoing::View { ask: false });
        }
    }
}
