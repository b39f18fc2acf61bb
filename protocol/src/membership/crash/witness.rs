//! Checks suspected crashes for other members, and handles witness reports.

use std::time::Instant;

use super::DialResult;
use crate::membership::Membership;
use crate::membership::io::received::Received;
use crate::message::{CrashCheck, CrashStep};
use crate::node::{NodeId, Peer};
use crate::stats::DropReason;

/// The maximum number of connection attempts at the same time, for this node and for others.
const MAX_DIALS: usize = 64;

impl Membership {
    /// Handles a request to check a member, or the report of a check.
    pub(crate) fn handle_crash_check(
        &mut self,
        from: &Peer,
        check: &CrashCheck<'_>,
        received: &mut Received,
    ) {
        // A check causes connection attempts or decides on a death, so its sender must be known.
        let Some(sender) = self.sender_at(from) else {
            return self.count_drop(DropReason::NotAMember);
        };
        if !self.detects_crashes() {
            return;
        }

        let reports_itself = sender.as_str() == check.node;
        match check.step {
            CrashStep::Request => self.check_for(from, &sender, check, received),
            CrashStep::Refused => self.take_refused_report(&sender, check.node, check.incarnation),
            CrashStep::Alive if reports_itself => self.end_inquiry(check.node),
            CrashStep::Alive => {
                // Only a witness that was asked can vouch for another member.
                let inquiry = self.crash.inquiries.get(check.node);
                if inquiry.is_some_and(|inquiry| inquiry.has_asked(&sender)) {
                    self.end_inquiry(check.node);
                }
            }
        }
    }

    /// Checks a member for another one.
    fn check_for(
        &mut self,
        from: &Peer,
        asker: &NodeId,
        check: &CrashCheck<'_>,
        received: &mut Received,
    ) {
        if !self.take_answer(received) {
            return;
        }
        let asker = Peer::named(from.addr, asker.clone());
        // This node needs no connection attempt to report that it is alive.
        if self.is_self(check.node) {
            let own = self.local.id().clone();
            let incarnation = check.incarnation;
            return self.send_crash_check(asker, CrashStep::Alive, own, incarnation);
        }

        let Some(record) = self.members.get(check.node) else { return };
        // With another state or incarnation, one of the two nodes has missed an update.
        if !record.state().is_live() || record.incarnation() != check.incarnation {
            return;
        }
        if self.crash.dials.len() >= MAX_DIALS {
            return self.count_drop(DropReason::TooManyRelays);
        }

        let member = Peer::of(&record.node);
        self.dial(member, check.incarnation, Some(asker));
    }

    /// Reports the result of a check. After a refused connection, the member gets time to answer
    /// pings. An answer corrects the report.
    pub(super) fn testify(
        &mut self,
        member: &Peer,
        incarnation: u32,
        asker: Peer,
        result: DialResult,
        now: Instant,
    ) {
        let Some(name) = member.name.clone() else { return };
        let step = match result {
            DialResult::Connected => CrashStep::Alive,
            DialResult::Refused => CrashStep::Refused,
            DialResult::Unclear => return,
        };
        self.send_crash_check(asker.clone(), step, name, incarnation);
        if result == DialResult::Refused {
            self.request_life_sign(member.clone(), Some((asker, incarnation)), now);
        }
    }

    /// Handles the answer to a ping that checks whether a member is alive.
    pub(crate) fn life_sign_received(&mut self, member: &Peer, asker: Option<(Peer, u32)>) {
        let Some(name) = member.name.clone() else { return };
        match asker {
            Some((asker, incarnation)) => {
                self.send_crash_check(asker, CrashStep::Alive, name, incarnation);
            }
            None => self.end_inquiry(name.as_str()),
        }
    }
}
