//! Extensions of members' records, including those that were lost on the way.
//!
//! Go nodes and nodes of release 0.1.0 forward an announcement without its extensions, at the same incarnation. The
//! complete announcement may arrive later. Within one incarnation, a record gets its extensions at most once, and never
//! loses them. So the two forms of an announcement do not replace each other for ever.
//!
//! View digests do not cover extensions. So a node sends a doubtful record to the member that it describes:
//!
//! - If the record has no extensions, the member answers with its complete announcement.
//! - If the record has another run id, the member announces a higher incarnation.

use std::sync::Arc;
use std::time::Instant;

use super::members::Record;
use crate::extensions::Extensions;
use crate::membership::application::share;
use crate::membership::io::answers::Answers;
use crate::membership::io::outgoing::Outgoing;
use crate::membership::{Event, Membership};
use crate::message::Alive;
use crate::node::{Node, NodeState, Peer};
use crate::stats::DropReason;
use crate::wire::Dialect;

/// How often a member is asked for the extensions of one incarnation. Release 0.1.0 never sends any.
const MAX_REQUESTS: u8 = 3;

/// Returns whether the announcement equals the record, but has extensions that the record lacks.
pub(crate) fn completes(record: &Record, alive: &Alive<'_>, extensions: &[u8]) -> bool {
    !extensions.is_empty()
        && record.node.extensions.is_empty()
        && record.state() == NodeState::Alive
        && Alive::of(&record.node, record.incarnation()) == *alive
}

/// Returns whether the announcement and the record have the same incarnation, but come from two runs.
pub(crate) fn is_other_run(record: &Record, alive: &Alive<'_>, extensions: &[u8]) -> bool {
    let differs = |known| {
        let announced = Extensions::from_bytes(extensions).ok().and_then(|it| it.run_id());
        announced.is_some_and(|announced| announced != known)
    };
    alive.incarnation == record.incarnation()
        && record.state().is_live()
        && record.node.extensions.as_bytes() != extensions
        && record.node.run_id().is_some_and(differs)
}

/// Returns whether the announcement comes from the same process at a new address. Such an announcement lists the former
/// addresses, and the recorded one is among them.
pub(crate) fn has_moved(record: &Record, incarnation: u32, extensions: &[u8]) -> bool {
    let former = |extensions: Extensions| extensions.lists_former_addr(record.node.addr);
    incarnation > record.incarnation() && Extensions::from_bytes(extensions).is_ok_and(former)
}

/// Returns whether this node's own announcement has come back with these extensions. They may be missing, because older
/// nodes drop them.
///
/// Other extensions come from an earlier run of this node, and need a higher incarnation.
pub(crate) fn are_own(own: &Node, extensions: &[u8]) -> bool {
    extensions.is_empty() || own.extensions.as_bytes() == extensions
}

impl Membership {
    /// Reads the extensions of an announcement. Malformed ones are dropped and counted, and the rest of the
    /// announcement is accepted.
    pub(super) fn read_extensions(&mut self, extensions: &[u8]) -> Extensions {
        Extensions::from_bytes(extensions).unwrap_or_else(|error| {
            self.count_drop(error.reason());
            Extensions::default()
        })
    }

    /// Adds the extensions to the member's record, and forwards the complete announcement.
    pub(crate) fn complete(&mut self, alive: &Alive<'_>, extensions: &[u8], now: Instant) {
        let extensions = self.read_extensions(extensions);
        let Some(position) = self.members.position(alive.node) else { return };
        if extensions.is_empty() {
            return;
        }
        let node = Node { extensions, ..Node::clone(&self.members.at(position).node) };
        if self.app.admit_alive(&node).is_err() {
            return self.count_drop(DropReason::NotAdmitted);
        }
        let node = share(&mut *self.app, node);
        self.members.set_node(position, Arc::clone(&node));
        self.stats.alives_accepted += 1;
        self.queue_announcement(node, alive.incarnation, now);
        self.crash.members_changed(&mut self.timers, now);
        self.topology.extensions_changed();
        self.remove_outdated_map(position, now);
        self.io.push_event(Event::Renewed(self.members.at(position).to_member()));
        self.restore_map(position);
    }

    /// Sends a member the records of both its runs, since this node cannot see which one is the current run.
    pub(super) fn show_both_runs(&mut self, alive: &Alive<'_>, extensions: &[u8], now: Instant) {
        let (Some(record), Some(node)) = (self.members.get(alive.node), alive.to_node()) else {
            return;
        };
        let stored = Arc::clone(&record.node);
        let received = Arc::new(Node { extensions: self.read_extensions(extensions), ..node });
        if !self.local.has_left() && self.allows_answer(now) {
            self.show_record(stored, alive.incarnation);
            self.show_record(received, alive.incarnation);
        }
    }

    /// Asks a member that reads the native format for its extensions, if its record has none.
    pub(crate) fn request_extensions(&mut self, member: &str) {
        let Some(record) = self.members.get_mut(member) else { return };
        let is_incomplete = record.node.extensions.is_empty() && record.state() == NodeState::Alive;
        if is_incomplete && !self.local.has_left() && record.extension_requests < MAX_REQUESTS {
            record.extension_requests += 1;
            let node = Arc::clone(&record.node);
            let incarnation = record.incarnation();
            self.show_record(node, incarnation);
        }
    }

    fn show_record(&mut self, node: Arc<Node>, incarnation: u32) {
        let to = Peer::named(node.addr, node.id.clone());
        self.send_later(Outgoing::Record { to, node, incarnation });
    }

    /// Sends the complete announcement to a peer, if `alive` is this node's current one. It came without extensions.
    pub(crate) fn answer_incomplete_record(
        &mut self,
        from: &Peer,
        alive: &Alive<'_>,
        answers: &mut Answers,
        now: Instant,
    ) {
        let is_current = self.is_self(alive.node)
            && alive.incarnation == self.local.incarnation()
            && !self.local.has_left();
        if is_current
            && answers.dialect == Dialect::Native
            && self.allows_answer_to_packet(answers, now)
        {
            self.send_later(Outgoing::OwnAlive { to: from.clone(), dialect: Dialect::Native });
        }
    }
}
