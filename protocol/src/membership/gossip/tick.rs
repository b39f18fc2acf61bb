//! Gossip ticks (Go `gossip`).
//!
//! Each tick sends updates to `gossip_nodes` members, in the random order of the member table.
//! There are no ticks while nothing is queued.
//!
//! Go chooses the members of each tick at random. With a round robin, updates miss fewer members.

use std::time::{Duration, Instant};

use crate::membership::io::outgoing::Outgoing;
use crate::membership::timer::{Timer, random_part};
use crate::membership::{Event, Membership};
use crate::node::NodeState;

impl Membership {
    pub(crate) fn can_gossip(&self) -> bool {
        let own = usize::from(self.own_record().state().is_live());
        self.members.live() > own && self.config.gossips()
    }

    pub(crate) fn restart_gossip(&mut self, now: Instant) {
        self.timers.clear(&mut self.gossip.timer);
        self.gossip.phase = now + random_part(self.config.gossip_interval, &mut self.rng);
        // If there's nothing to send, the first tick stops the timer again.
        self.arm_gossip(now);
    }

    pub(crate) fn arm_gossip(&mut self, now: Instant) {
        let interval = self.config.gossip_interval;
        if self.gossip.timer.is_some() || !self.config.gossips() {
            return;
        }
        let next =
            next_in_phase(self.gossip.phase, interval, now + self.prober.overload_delay(now));
        self.gossip.timer = Some(self.timers.arm(next, Timer::GossipTick));
    }

    pub(crate) fn gossip_tick(&mut self, now: Instant) {
        self.gossip.timer = None;
        self.drop_unsendable_broadcasts();
        self.user.drop_repeated(self.config.gossip_interval, now);
        // A broadcast may have been waiting for another member to join.
        self.arm_user_round(now);

        let has_queued = !self.gossip.updates.is_empty() || self.user.len() > 0;
        if !has_queued && !self.app.has_user_broadcasts() {
            // Go idle until the next update or broadcast.
            self.release_memory();
            return;
        }

        // Include recently dead members, so that one declared dead by mistake can refute.
        let window = self.config.gossip_to_the_dead_time;
        let count = self.config.gossip_nodes;
        let chosen = self.select(now).gossip(count, |record| match record.state() {
            NodeState::Alive | NodeState::Suspect => true,
            NodeState::Dead => now.saturating_duration_since(record.since) <= window,
            NodeState::Left => false,
        });

        // Don't keep operations waiting on updates that nobody can receive. When leaving, don't
        // wait for dead members either.
        let has_no_live_member = self.local.has_left() && !self.can_gossip();
        if chosen.is_empty() || has_no_live_member {
            let waiting = self.gossip.updates.tags_mut().filter_map(|update| update.done.take());
            self.io.push_events(waiting.map(Event::BroadcastDone));
            // Go idle until the next update.
            if chosen.is_empty() && !self.app.has_user_broadcasts() {
                return;
            }
        }

        self.gossip_across_zones(chosen.len(), false, now);
        for position in chosen {
            let to = self.peer_at(position);
            self.send_later(to, Outgoing::Gossip { eager: false });
        }
        self.arm_gossip(now);
        self.release_suspicions(now);
    }

    fn release_memory(&mut self) {
        self.gossip.updates.release_memory();
        self.user.release_memory();
        self.io.release_memory();
        self.sync.release_memory();
    }
}

/// Returns the first time after `now` that is a whole number of intervals after `phase`.
fn next_in_phase(phase: Instant, interval: Duration, now: Instant) -> Instant {
    if phase > now {
        return phase;
    }
    let since = now.saturating_duration_since(phase).as_nanos();
    let rest = interval.as_nanos() - since % interval.as_nanos();
    now + Duration::from_nanos(u64::try_from(rest).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_keep_their_phase() {
        let t0 = Instant::now();
        let ms = |n| t0 + Duration::from_millis(n);
        let interval = Duration::from_millis(200);
        assert_eq!(next_in_phase(ms(70), interval, t0), ms(70));
        assert_eq!(next_in_phase(ms(70), interval, ms(70)), ms(270));
        assert_eq!(next_in_phase(ms(70), interval, ms(269)), ms(270));
        assert_eq!(next_in_phase(ms(70), interval, ms(1071)), ms(1270));
    }
}
