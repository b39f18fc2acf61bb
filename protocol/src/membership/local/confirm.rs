//! View digests from other members, and the confirmation of this node's updates.

use std::time::Instant;

use crate::membership::io::outgoing::Outgoing;
use crate::membership::probe::relay::Answers;
use crate::membership::{Event, Membership};
use crate::message::View;
use crate::node::{NodeId, Peer};
use crate::stats::DropReason;

/// The number of members that must show the same view as this node to confirm its update.
const UPDATE_CONFIRMATIONS: usize = 3;

/// An update of this node that is not confirmed yet. Confirmed means that several members have received it.
#[derive(Debug)]
pub(crate) struct OwnUpdate {
    since: Instant,
    /// The members that have shown an equal view, since a member last showed a different one.
    received_by: Vec<NodeId>,
}

impl Membership {
    /// Processes a view digest. The message names its sender, or another message of the packet has identified the
    /// sender.
    pub(crate) fn handle_view(&mut self, from: &Peer, view: &View<'_>, answers: &mut Answers) {
        if !view.node.is_empty() {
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
            answers.sender = Some(record.node.id.clone());
        }
        answers.view = Some(view.digest);
        let Some(name) = answers.sender.clone().filter(|_| view.ask && self.uses_delta_sync())
        else {
            return;
        };
        if self.take_answer(answers) {
            let to = Peer::named(from.addr, name);
            self.send_later(Outgoing::View { to, ask: false });
        }
    }

    /// Starts to count the members that have received this node's new update.
    ///
    /// [`count_update_confirmation`](Self::count_update_confirmation) counts them by their view digests. Without delta
    /// sync, members show no digests, and the update is not tracked.
    pub(crate) fn track_confirmation(&mut self, now: Instant) {
        let update = OwnUpdate { since: now, received_by: Vec::new() };
        self.own_update = self.uses_delta_sync().then_some(update);
    }

    /// Counts a member's view digest. `is_equal` tells whether the member has the same view as this node, and so has
    /// received its update.
    ///
    /// The update is confirmed when several members in a row show an equal view.
    pub(crate) fn count_update_confirmation(
        &mut self,
        from: &NodeId,
        is_equal: bool,
        now: Instant,
    ) {
        let wanted = UPDATE_CONFIRMATIONS.min(self.members.live().saturating_sub(1)).max(1);
        let Some(update) = self.own_update.as_mut() else {
            return;
        };
        if !is_equal {
            return update.received_by.clear();
        }
        if !update.received_by.contains(from) {
            update.received_by.push(from.clone());
        }
        if update.received_by.len() >= wanted {
            let after = now.saturating_duration_since(update.since);
            self.own_update = None;
            self.events.push_back(Event::Converged { after });
        }
    }

    /// Returns the member that this node pinged at this address with that sequence number.
    pub(crate) fn asked_member(&self, from: &Peer, sequence: u32) -> Option<NodeId> {
        let probed = self.probed(sequence);
        let pinged = || self.pending_pings.get(&sequence).map(|pending| pending.target.clone());
        let asked = probed.or_else(pinged).filter(|asked| asked.addr == from.addr)?;
        let name = asked.name?;
        from.name.as_ref().is_none_or(|verified| *verified == name).then_some(name)
    }
}
