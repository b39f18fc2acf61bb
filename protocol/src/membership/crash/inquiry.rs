//! An inquiry: this node checks whether a member's process has exited.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{DialResult, shows_crashes};
use crate::membership::Membership;
use crate::membership::event::CrashEvidence;
use crate::membership::timer::Timer;
use crate::message::{CrashStep, Dead};
use crate::node::{Node, NodeId, Peer};

/// The number of witnesses that are asked at a time.
const ASKED: usize = 4;
/// The number of witnesses whose connections must be refused, if the cluster has so many.
const WANTED: usize = 2;
/// The time after which further witnesses are asked, if too few have answered.
const ASK_AGAIN: Duration = Duration::from_millis(150);
/// How long after its window an inquiry waits for witnesses before falling back to a suspicion.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of repeated connection attempts at the start. A process closes its sockets one after
/// the other, so its port may be open for a moment longer than the idle stream.
const REPEATED_DIALS: u32 = 5;
const DIAL_SPACING: Duration = Duration::from_millis(10);

/// The check of one member.
#[derive(Debug)]
pub(super) struct Inquiry {
    node: Arc<Node>,
    incarnation: u32,
    stage: Stage,
    /// The witnesses that were asked.
    asked: Vec<NodeId>,
    /// The witnesses whose connections were refused.
    refused: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The first connection attempt runs. The number counts repeated ones.
    First(u32),
    /// The port has refused a connection. The member has time to answer until the window ends.
    Window(Instant),
    /// The last connection attempt runs. The window ended at this time.
    Last(Instant),
}

impl Inquiry {
    /// Returns whether this member was asked as a witness.
    pub(super) fn has_asked(&self, member: &NodeId) -> bool {
        self.asked.contains(member)
    }
}

impl Membership {
    /// Starts an inquiry about a member, unless one is running.
    pub(super) fn inquire(&mut self, node: Arc<Node>, now: Instant) {
        let Some(record) = self.members.get(node.id.as_str()) else { return };
        if self.crash.inquiries.contains_key(&node.id) || self.is_self(node.id.as_str()) {
            return;
        }
        let name = node.id.clone();
        let incarnation = record.incarnation();
        let stage = Stage::First(0);
        let inquiry = Inquiry { node, incarnation, stage, asked: Vec::new(), refused: Vec::new() };
        self.crash.inquiries.insert(name.clone(), inquiry);
        self.stats.crash_inquiries += 1;
        self.inquiry_due(&name, now);
    }

    /// Continues an inquiry when its timer fires.
    pub(crate) fn inquiry_due(&mut self, name: &NodeId, now: Instant) {
        let Some(inquiry) = self.crash.inquiries.get(name) else { return };
        let incarnation = inquiry.incarnation;
        let stage = inquiry.stage;
        let member = Peer::named(inquiry.node.addr, name.clone());

        // A member that has refuted or is already gone needs no inquiry.
        let is_current = self
            .members
            .get(name.as_str())
            .is_some_and(|record| record.state().is_live() && record.incarnation() == incarnation);
        if !is_current {
            return self.end_inquiry(name.as_str());
        }

        match stage {
            Stage::First(_) => self.dial(member, incarnation, None),
            Stage::Window(end) => self.count_witnesses(name, end, now),
            // The result of the running attempt continues the inquiry.
            Stage::Last(_) => {}
        }
    }

    /// Ends an inquiry without a death, because the member has answered or ordinary probes must
    /// decide.
    pub(super) fn end_inquiry(&mut self, name: &str) {
        if self.crash.inquiries.remove(name).is_some() {
            self.stats.crash_inquiries_ended += 1;
        }
    }

    /// Handles the result of a connection attempt for an inquiry of this node.
    pub(super) fn take_dial_result(&mut self, member: &Peer, result: DialResult, now: Instant) {
        let Some(name) = &member.name else { return };
        // A life sign may have ended the inquiry during the attempt.
        let Some(inquiry) = self.crash.inquiries.get_mut(name) else { return };
        match (inquiry.stage, result) {
            (Stage::First(_), DialResult::Refused) => {
                let end = now + self.config.crash_window;
                inquiry.stage = Stage::Window(end);
                self.ask_witnesses(name);
                self.request_life_sign(member.clone(), None, now);
                self.timers.arm(end.min(now + ASK_AGAIN), Timer::Inquiry(name.clone()));
            }
            // The port may stay open for a moment after the stream has closed.
            (Stage::First(repeated), _) if repeated < REPEATED_DIALS => {
                inquiry.stage = Stage::First(repeated + 1);
                let next = now + DIAL_SPACING * (repeated + 1);
                self.timers.arm(next, Timer::Inquiry(name.clone()));
            }
            (Stage::Last(_), DialResult::Refused) => self.declare_crashed(name, now),
            // The process may have started again while packets are lost, so the attempt is
            // repeated.
            (Stage::Last(end), DialResult::Unclear) => {
                inquiry.stage = Stage::Window(end);
                self.timers.arm(now + ASK_AGAIN, Timer::Inquiry(name.clone()));
            }
            // The port is open, or has never refused a connection.
            _ => self.end_inquiry(name.as_str()),
        }
    }

    /// Counts the witnesses, and asks further ones if there are too few. After the window, enough
    /// witnesses lead to the last connection attempt.
    fn count_witnesses(&mut self, name: &NodeId, end: Instant, now: Instant) {
        let wanted = self.wanted_witnesses(name);
        let Some(inquiry) = self.crash.inquiries.get_mut(name) else { return };
        if now >= end + WITNESS_TIMEOUT {
            // The witnesses may have crashed too.
            if let Some(position) = self.members.position(name) {
                self.suspect_on_evidence(position, now);
            }
            return self.end_inquiry(name.as_str());
        }

        let is_over = now >= end;
        if inquiry.refused.len() < wanted {
            self.ask_witnesses(name);
            let next = now + ASK_AGAIN;
            // The last attempt must not wait beyond the window if the reports arrive in time.
            let next = if is_over { next } else { next.min(end) };
            self.timers.arm(next, Timer::Inquiry(name.clone()));
        } else if is_over {
            inquiry.stage = Stage::Last(end);
            let incarnation = inquiry.incarnation;
            let addr = inquiry.node.addr;
            self.dial(Peer::named(addr, name.clone()), incarnation, None);
        } else {
            self.timers.arm(end, Timer::Inquiry(name.clone()));
        }
    }

    /// Returns the number of witnesses that an inquiry needs: two, or fewer if the cluster has not
    /// so many.
    ///
    /// Members that have refused a connection of this node, too, cannot be expected to answer. But
    /// one witness is always needed if there is another member. Otherwise a node that has lost its
    /// own network could declare all members dead.
    fn wanted_witnesses(&self, name: &NodeId) -> usize {
        let others = self.members.iter().filter(|record| {
            let is_third = record.id != *self.local.id() && record.id != *name;
            is_third && record.state().is_live() && shows_crashes(&record.node)
        });
        let mut others = others.peekable();
        let least = usize::from(others.peek().is_some());
        let answering = others.filter(|record| {
            let inquiry = self.crash.inquiries.get(&record.node.id);
            inquiry.is_none_or(|inquiry| matches!(inquiry.stage, Stage::First(_)))
        });
        answering.take(WANTED).count().max(least)
    }

    /// Asks random members to check this member too. Requests and reports can be lost, so a member
    /// may be asked again.
    fn ask_witnesses(&mut self, name: &NodeId) {
        let Some(inquiry) = self.crash.inquiries.get(name) else { return };
        let incarnation = inquiry.incarnation;
        let reported = inquiry.refused.clone();
        for position in self.select(self.clock).witnesses(name, &reported, ASKED) {
            let witness = self.peer_at(position);
            if let (Some(inquiry), Some(id)) = (self.crash.inquiries.get_mut(name), &witness.name) {
                if !inquiry.has_asked(id) {
                    inquiry.asked.push(id.clone());
                }
            }
            self.send_crash_check(witness, CrashStep::Request, name.clone(), incarnation);
        }
    }

    /// Handles the report of a witness that its connection was refused.
    pub(super) fn take_refused_report(&mut self, witness: &NodeId, name: &str, incarnation: u32) {
        let Some(inquiry) = self.crash.inquiries.get_mut(name) else { return };
        let is_new = inquiry.has_asked(witness) && !inquiry.refused.contains(witness);
        if is_new && inquiry.incarnation == incarnation {
            inquiry.refused.push(witness.clone());
        }
    }

    fn declare_crashed(&mut self, name: &NodeId, now: Instant) {
        let Some(inquiry) = self.crash.inquiries.remove(name) else { return };
        // The member may have refuted during the last connection attempt.
        let is_current = self.members.get(name.as_str()).is_some_and(|record| {
            record.state().is_live() && record.incarnation() == inquiry.incarnation
        });
        if !is_current {
            self.stats.crash_inquiries_ended += 1;
            return;
        }

        self.stats.crashes_declared += 1;
        let own = self.local.id().clone();
        let dead =
            Dead { incarnation: inquiry.incarnation, node: name.as_str(), from: own.as_str() };
        let evidence = CrashEvidence { refused: inquiry.refused, window: self.config.crash_window };
        self.proven_dead(&dead, Some(evidence), now);
        self.watch_for_return(name.clone(), now);
    }
}
