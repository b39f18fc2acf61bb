//! Brings back a crashed process that restarts at the same address without joining.
//!
//! Such a process normally finds the cluster when a member pings it (see `rediscover`), but crash
//! detection declares it dead before those pings are sent. The member that declared the death
//! therefore keeps pinging it for a while.

use std::time::{Duration, Instant};

use crate::membership::Membership;
use crate::membership::correct::DisputedRecord;
use crate::membership::probe::pings::Purpose;
use crate::membership::timer::Timer;
use crate::node::{NodeId, NodeState, Peer};

const RETURN_INTERVAL: Duration = Duration::from_secs(2);

impl Membership {
    pub(super) fn watch_for_return(&mut self, name: NodeId, now: Instant) {
        self.timers.arm(now + RETURN_INTERVAL, Timer::CheckReturn(name));
    }

    /// Keeps pinging a crashed member until it comes back or is due to be reaped.
    pub(crate) fn check_return(&mut self, name: &NodeId, now: Instant) {
        if self.local.has_left() {
            return;
        }
        let Some(record) = self.members.known(name.as_str()) else { return };
        let is_listed_as_dead = record.state == NodeState::Dead && !record.is_reaped;
        if !is_listed_as_dead || record.is_abandoned {
            return;
        }
        if now.saturating_duration_since(record.since) > self.config.gossip_to_the_dead_time {
            return;
        }

        let member = Peer::named(record.node.addr, name.clone());
        let incarnation = record.incarnation;
        let purpose = Purpose::Reconnect { member: name.clone() };
        self.show_record(member, DisputedRecord::Dead(incarnation, purpose), now);
        self.watch_for_return(name.clone(), now);
    }
}
